package store_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/tests/s3proxy"
)

// proxied returns a patient store behind a proxy in front of a scripted server.
func proxied(t *testing.T, handler http.HandlerFunc) (store.Store, *s3proxy.Proxy) {
	setKeys(t)
	proxy := s3proxy.Start(serve(t, handler), 1)
	t.Cleanup(proxy.Close)
	s := open(t, store.Location{Target: "s3://bucket", Endpoint: proxy.Endpoint})
	return store.WithPatience(s, time.Minute), proxy
}

// A fault costs one request, however long the listing.
func TestListingResumes(t *testing.T) {
	const pages = 40
	s, proxy := proxied(t, func(w http.ResponseWriter, r *http.Request) {
		page, _ := strconv.Atoi(r.URL.Query().Get("key-marker"))
		fmt.Fprintf(w, "<ListVersionsResult><IsTruncated>%v</IsTruncated><NextKeyMarker>%d</NextKeyMarker>"+
			"<Version><Key>%d</Key></Version></ListVersionsResult>", page+1 < pages, page+1, page+1)
	})
	proxy.Set(s3proxy.Faults{Throttle: 0.1, Fail: 0.1, Cut: 0.2, Reset: 0.05, Lose: 0.05})
	objects, err := s.List(t.Context(), "")
	if c := proxy.TakeCounts(); err != nil || len(objects) != pages || c.Faults == 0 || c.Requests != pages+c.Faults {
		t.Errorf("%d objects with %+v: %v", len(objects), c, err)
	}
}

// Read returns no part of an object, with or without Content-Length, and with or without a listed size.
func TestCutReplyIsRepeated(t *testing.T) {
	const data = "0123456789"
	s, proxy := proxied(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("prefix") {
			fmt.Fprint(w, "<ListVersionsResult><Version><Key>x</Key><Size>10</Size></Version></ListVersionsResult>")
		} else {
			send(w, data)
		}
	})
	proxy.Set(s3proxy.Faults{Cut: 0.3})
	for i := range 30 {
		// The third size is from a stale listing.
		o := store.Object{Name: "x", Size: []int64{0, 10, 11}[i%3]}
		if got, err := s.Read(t.Context(), o); string(got) != data {
			t.Fatalf("Read(%v) = %q, %v", o, got, err)
		}
	}
}

// An answer that dfs does not know never means that an object is gone or damaged.
func TestMeaningOfAnswers(t *testing.T) {
	setKeys(t)
	for answer, want := range map[string]store.Meaning{
		"404 NoSuchKey":          store.Gone,
		"404 NoSuchBucket":       store.Other,
		"404 ":                   store.Again,
		"403 InvalidObjectState": store.Archived,
		"403 AccessDenied":       store.Denied,
		"403 SlowDown":           store.Again,
		"400 Throttling":         store.Again,
		"429 ":                   store.Again,
		"500 InternalError":      store.Again,
		"500 SlowDown":           store.Again,
		"503 SlowDownRead":       store.Again,
		"502 ":                   store.Again,
		"400 Unheard":            store.Unreadable,
		"410 ":                   store.Unreadable,
	} {
		status, code, _ := strings.Cut(answer, " ")
		_, err := read(t, scripted(t, func(w http.ResponseWriter, _ *http.Request) {
			number, _ := strconv.Atoi(status)
			if code == "" {
				http.Error(w, "<html>no</html>", number)
			} else {
				refuse(w, number, code, "")
			}
		}))
		if got := store.Judge(err); got != want {
			t.Errorf("%s means %v, want %v: %v", answer, got, want, err)
		}
		if want == store.Again && store.MayBePermanent(store.OfOneObject(err)) != (answer == "500 InternalError") {
			t.Errorf("MayBePermanent is wrong for %s", answer)
		}
	}
	for _, body := range []string{"", "<html></html>", "<Error><Code>InternalError</Code></Error>", "<ListVersionsResult>"} {
		s := scripted(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, body) })
		if _, err := s.List(t.Context(), ""); store.Judge(err) != store.Again {
			t.Errorf("the listing %q: %v", body, err)
		}
	}
}

func TestRetryAfter(t *testing.T) {
	setKeys(t)
	var refused atomic.Pointer[time.Time]
	s := scripted(t, func(w http.ResponseWriter, _ *http.Request) {
		if refused.CompareAndSwap(nil, new(time.Now())) {
			w.Header().Set("Retry-After", "1")
			refuse(w, 503, "SlowDown", "")
			return
		}
		if pause := time.Since(*refused.Load()); pause < time.Second {
			t.Errorf("the request was repeated after %v", pause)
		}
		send(w, "x")
	})
	_, err := read(t, store.WithPatience(s, time.Minute))
	check(t, err)
}

// A store that has refused the condition once gets no further upload with it.
func TestWithoutConditionalWrites(t *testing.T) {
	s, proxy := proxied(t, func(http.ResponseWriter, *http.Request) {})
	proxy.Set(s3proxy.Faults{Conditions: s3proxy.Rejected})
	create(t, s, "a", "b", "c")
	if puts := proxy.TakeCounts().Puts; puts != 4 {
		t.Errorf("%d uploads, want 4", puts)
	}
}

// A busyStore refuses all reads, and records their times.
type busyStore struct {
	store.Store
	reads []time.Time
}

func (s *busyStore) Location() store.Location { return store.Location{Target: "/busy"} }

func (s *busyStore) Read(context.Context, store.Object) ([]byte, error) {
	s.reads = append(s.reads, time.Now())
	return nil, errs.Unavailable
}

// The first repetition is quick, the later ones are rare, and the last one follows the end of the patience.
func TestBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy := &busyStore{}
		var notices atomic.Int64
		_, err := read(t, store.WithPolicy(busy, store.Policy{Patience: time.Minute, Waiting: func(error) { notices.Add(1) }}))
		wantKind(t, err, errs.Unavailable)
		first, took := busy.reads[1].Sub(busy.reads[0]), time.Since(busy.reads[0])
		if first > 20*time.Millisecond || len(busy.reads) > 50 || took < time.Minute || took > 65*time.Second || notices.Load() < 19 {
			t.Errorf("%d attempts and %d notices in %v, the second after %v", len(busy.reads), notices.Load(), took, first)
		}
	})
}
