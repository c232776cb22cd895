package ui

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/tests/testenv"
)

// These tests serve an ordinary directory. tests/browser covers what needs a mount.

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// serve returns a server for a directory with the given files. Beside it lies a file named secret.
func serve(t *testing.T, files map[string]string) *Server {
	top := mountcall.Target{Mount: mountcall.Mount{Dir: t.TempDir()}, Path: "top"}
	must(t, os.Mkdir(top.Abs(), 0o755), os.WriteFile(top.Abs()+"/../secret", []byte("leaked"), 0o644))
	for name, text := range files {
		name = filepath.Join(top.Abs(), name)
		must(t, os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644))
	}
	s, err := New(top)
	must(t, err)
	return s
}

func (s *Server) get(endpoint string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest("GET", "http://127.0.0.1:8/"+s.token+"/api/"+endpoint, nil))
	return w
}

func decode[T any](t *testing.T, w *httptest.ResponseRecorder) (reply T) {
	t.Helper()
	if w.Code != http.StatusOK {
		t.Fatalf("status %d: %s", w.Code, w.Body)
	}
	must(t, json.Unmarshal(w.Body.Bytes(), &reply))
	return reply
}

func TestAdmission(t *testing.T) {
	s := serve(t, nil)
	for _, c := range []struct {
		method, url, origin string
		want                int
	}{
		{"GET", "127.0.0.1:8/TOKEN/", "", 200},
		{"GET", "127.0.0.1:8/TOKEN", "", 302},
		{"GET", "localhost:9/TOKEN/api/files", "http://localhost:9", 200},
		{"GET", "[::1]:9/TOKEN/main.js", "", 200},
		{"GET", "127.0.0.1:8/", "", 403},
		{"GET", "127.0.0.1:8/api/files", "", 403},
		{"GET", "127.0.0.1:8/TOKENx/api/files", "", 403},
		{"GET", "127.0.0.1:8/" + serve(t, nil).token + "/", "", 403},
		{"GET", "evil.example:8/TOKEN/", "", 403},
		{"GET", "localhost.evil.example:8/TOKEN/", "", 403},
		{"GET", "127.0.0.1:8/TOKEN/api/files", "http://evil.example", 403},
		{"POST", "127.0.0.1:8/TOKEN/api/restore", "http://127.0.0.1:9", 403},
		{"POST", "127.0.0.1:8/TOKEN/api/restore", "null", 403},
		{"GET", "127.0.0.1:8/TOKEN/api/restore", "", 404},
	} {
		r := httptest.NewRequest(c.method, "http://"+strings.Replace(c.url, "TOKEN", s.token, 1), nil)
		r.Header.Set("Origin", c.origin)
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		if w.Code != c.want || w.Header().Get("Content-Security-Policy") != contentPolicy {
			t.Errorf("%+v: status %d, headers %v", c, w.Code, w.Header())
		}
	}
}

func TestConfinement(t *testing.T) {
	s := serve(t, map[string]string{"d/f": "", "@t=1/f": ""})
	outside := filepath.Dir(s.top.Dir)
	must(t, os.Symlink("..", outside+"/top/up"), os.Symlink(outside, outside+"/top/@t=1/up"),
		os.Symlink("../secret", outside+"/top/link"), os.Symlink("..", outside+"/top/@t=2"))
	for _, p := range []struct{ path, at string }{
		{"../secret", ""}, {"%2e%2e%2fsecret", ""}, {"d/../../secret", ""}, {outside + "/secret", ""}, {"link", ""},
		{"up/secret", ""}, {"up/secret", "1"}, {"secret", "2"}, {"secret", "1/../.."}, {"d/f%00", ""},
	} {
		for _, endpoint := range []string{
			"download?" + url.Values{"path": {p.path}, "at": {p.at}}.Encode(),
			"contents?" + url.Values{"path": {p.path}, "at": {p.at}}.Encode(),
			"search?" + url.Values{"name": {"secret"}, "at": {p.at}}.Encode(),
			"compare?" + url.Values{"new": {p.path}, "new_at": {p.at}}.Encode(),
			"files?" + url.Values{"path": {path.Dir(p.path)}, "at": {p.at}}.Encode(),
		} {
			if body := s.get(endpoint).Body.String(); strings.Contains(body, "leaked") ||
				strings.Contains(body, `secret","type"`) {
				t.Errorf("%s: %s", endpoint, body)
			}
		}
	}
}

func TestDownload(t *testing.T) {
	const name, html = "\"a\"\r\n\xff%.html", "<script>alert(1)</script>"
	s := serve(t, map[string]string{"@t=1/" + name: html})
	entries := decode[listing[entry]](t, s.get("files?at=1")).Items
	w := s.get("download?at=1&path=" + url.QueryEscape(entries[0].Path))
	h := w.Header()
	if w.Body.String() != html || h.Get("Content-Type") != "application/octet-stream" ||
		h.Get("X-Content-Type-Options") != "nosniff" ||
		h.Get("Content-Disposition") != "attachment; filename*=utf-8''%22a%22%0D%0A_%25.html" {
		t.Errorf("headers %v, body %q", h, w.Body)
	}
	must(t, unix.Mkfifo(s.top.Dir+"/fifo", 0o644))
	if w := s.get("download?path=fifo"); w.Code != http.StatusBadRequest {
		t.Errorf("FIFO: status %d", w.Code)
	}
}

// The contents decide whether a file is an image, and even then it is a sandboxed attachment.
func TestImage(t *testing.T) {
	for text, want := range map[string]string{
		"\x89PNG\r\n\x1a\n\x00":                                       "image/png",
		"GIF89a\x00<script></script>":                                 "image/gif",
		`<?xml version="1.0" encoding="iso-8859-1"?><!-- c --><svg/>`: "image/svg+xml",

		"<html><svg/></html>": "", "BMW": "", "%PDF-\x00": "", "": "", "Write <svg> to draw.": "",
	} {
		w := serve(t, map[string]string{"f.png": text}).get("image?path=f.png")
		h := w.Header()
		served := h.Get("Content-Type") == want && h.Get("Content-Security-Policy") == filePolicy &&
			strings.HasPrefix(h.Get("Content-Disposition"), "attachment") && w.Body.String() == text
		if refused := w.Code == http.StatusBadRequest; want == "" && !refused || want != "" && !served {
			t.Errorf("%q: status %d, headers %v", text, w.Code, h)
		}
	}
}

// The page names no other host, and has no call that parses HTML.
func TestPageIsSelfContained(t *testing.T) {
	banned := regexp.MustCompile(`https?://|innerHTML|outerHTML|insertAdjacentHTML|document\.write|eval\(`)
	names, err := fs.Glob(page, "page/*.[hjc]*")
	must(t, err)
	for _, name := range names {
		text, err := page.ReadFile(name)
		if found := banned.Find(text); err != nil || found != nil {
			t.Errorf("%s: %s, %v", name, found, err)
		}
	}
}

func TestRepliesAreBounded(t *testing.T) {
	files := map[string]string{
		"z/binary": "a\x00", "z/lines": strings.Repeat("x\n", 2*maxRows), "z/wide": strings.Repeat("x", 1<<20),
		"z/huge": "",
	}
	for i := range pageSize + 10 {
		files[fmt.Sprintf("f%03d", i)] = ""
	}
	s := serve(t, files)
	must(t, os.Truncate(s.top.Dir+"/z/huge", 1<<36))
	for query, want := range map[string]string{
		"": "200 of 211 from z", "offset=200": "11 of 211 from f199", "filter=F20": "10 of 10 from f200",
	} {
		l := decode[listing[entry]](t, s.get("files?"+query))
		if got := fmt.Sprintf("%d of %d from %s", len(l.Items), l.Total, l.Items[0].Path); got != want {
			t.Errorf("%q: %s, want %s", query, got, want)
		}
	}
	for name, want := range map[string]string{"binary": "binary", "lines": "too long", "wide": "", "huge": "too large"} {
		w := s.get("compare?new=z/" + name)
		if c := decode[comparison](t, w); !strings.Contains(c.Note, want) || w.Body.Len() > 100*maxRows {
			t.Errorf("%s: note %q, %d bytes", name, c.Note, w.Body.Len())
		}
		v := decode[preview](t, s.get("contents?path=z/"+name))
		if !strings.Contains(v.Note, want) || len(v.Lines) > maxRows {
			t.Errorf("%s: note %q, %d lines", name, v.Note, len(v.Lines))
		}
	}
	for name, want := range map[string]int{"f": pageSize, "F20": 10, "*i?e": 1, "z/": 4, "[": 0} {
		m := decode[matches[entry]](t, s.get("search?name="+url.QueryEscape(name)))
		if len(m.Items) != want || m.Partial != (want == pageSize) {
			t.Errorf("search for %q: %d matches, partial %v; want %d", name, len(m.Items), m.Partial, want)
		}
	}
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	if m, err := s.search(expired, url.Values{"name": {"none"}}); err != nil || !m.(matches[entry]).Partial {
		t.Errorf("search without time: %+v, %v", m, err)
	}
}

// Each row shows the lines that have its numbers, in order, and everything else is equal.
func TestSideBySide(t *testing.T) {
	rng := testenv.Rand(t)
	for range 500 {
		var sides [2][]string
		for i := range rng.IntN(80) {
			for side := range sides {
				if rng.IntN(15) > 0 {
					sides[side] = append(sides[side], fmt.Sprintln(i/2))
				}
			}
		}
		c, rest := sideBySide(strings.Join(sides[0], ""), strings.Join(sides[1], "")), sides
		for _, r := range c.Rows {
			if !slices.Equal(rest[0][:r.Skipped], rest[1][:r.Skipped]) ||
				r.Skipped == 0 && !r.Changed && r.Old.Text != r.New.Text {
				t.Fatalf("%q: row %+v hides a change", sides, r)
			}
			for side, l := range []*line{r.Old, r.New} {
				rest[side] = rest[side][r.Skipped:]
				if l == nil {
					continue
				}
				if l.Number != len(sides[side])-len(rest[side])+1 || l.Text+"\n" != rest[side][0] {
					t.Fatalf("%q: side %d has %+v before %q", sides, side, l, rest[side])
				}
				rest[side] = rest[side][1:]
			}
		}
		if !slices.Equal(rest[0], rest[1]) {
			t.Fatalf("%q: the rows end before a change", sides)
		}
	}
}

// No accepted path has a component that leads upwards, and encoding loses nothing.
func FuzzParsePlace(f *testing.F) {
	f.Add("a/%ff%2F..", "-1m")
	f.Add("a/b%20c", "")
	f.Fuzz(func(t *testing.T, escaped, at string) {
		p, err := parsePlace(escaped, at)
		if err != nil {
			return
		}
		if again, err := parsePlace(escape(p.path), at); err != nil || again != p || !filepath.IsLocal(p.name()) ||
			slices.Contains(strings.Split(p.path, "/"), "..") {
			t.Errorf("%+v, then %+v, %v", p, again, err)
		}
	})
}
