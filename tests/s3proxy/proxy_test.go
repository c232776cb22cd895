package s3proxy_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"dfs/tests/s3proxy"
)

// Each fault changes what a client gets, and a proxy without faults changes nothing.
func TestFaults(t *testing.T) {
	const page = "<Contents><Key>x</Key><StorageClass>STANDARD</StorageClass></Contents>"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("If-None-Match") != "" {
			w.WriteHeader(http.StatusPreconditionFailed)
		}
		io.WriteString(w, page)
	}))
	defer server.Close()
	archived := func(string) s3proxy.Class { return s3proxy.Archived }
	for name, c := range map[string]struct {
		faults  s3proxy.Faults
		request string
	}{
		"throttle": {s3proxy.Faults{Throttle: 1}, "GET /b/x"},
		"fail":     {s3proxy.Faults{Fail: 1}, "GET /b/x"},
		"reset":    {s3proxy.Faults{Reset: 1}, "GET /b/x"},
		"lose":     {s3proxy.Faults{Lose: 1}, "GET /b/x"},
		"cut":      {s3proxy.Faults{Cut: 1}, "GET /b/x"},
		"stale":    {s3proxy.Faults{Stale: 1}, "GET /b/?prefix="},
		"archived": {s3proxy.Faults{Class: archived}, "GET /b/x"},
		"class":    {s3proxy.Faults{Class: archived}, "GET /b/?prefix="},
		"rejected": {s3proxy.Faults{Conditions: s3proxy.Rejected}, "PUT /b/x *"},
		"ignored":  {s3proxy.Faults{Conditions: s3proxy.Ignored}, "PUT /b/x *"},
	} {
		p := s3proxy.Start(server.URL, 1)
		ask := func(endpoint, request string) string {
			words := strings.Fields(request)
			r, _ := http.NewRequest(words[0], endpoint+words[1], nil)
			r.Header["If-None-Match"] = words[2:]
			response, err := http.DefaultClient.Do(r)
			if err != nil {
				return "no reply"
			}
			defer response.Body.Close()
			body, _ := io.ReadAll(response.Body)
			return response.Status + string(body)
		}
		ask(p.Endpoint, "PUT /b/x")
		want := ask(server.URL, c.request)
		if got := ask(p.Endpoint, c.request); got != want || p.TakeCounts().Requests != 2 {
			t.Errorf("%s: without faults got %q, want %q", name, got, want)
		}
		p.Set(c.faults)
		changed := false
		for range 10 {
			changed = changed || ask(p.Endpoint, c.request) != want
		}
		if !changed {
			t.Errorf("%s has no effect", name)
		}
		p.Close()
	}
}
