package ui

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"embed"
	"encoding/json"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

//go:embed page
var page embed.FS

// contentPolicy lets the page load only its own files, and makes innerHTML and its like throw.
const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

// A Server serves the page for one directory of a mount. It keeps no file open between requests, so
// it does not prevent an unmount.
type Server struct {
	top      mountcall.Mount // calls through a directory name nothing outside it
	mount    mountcall.Mount // usually the mount point, which unlike top opens without a quorum
	readOnly bool
	token    string
	routes   http.Handler

	undos sync.Map // the history.Undo of each restore, by its UndoID
}

// New returns a server with a new token. It fails with errs.Invalid unless top is a directory of
// the present.
func New(top mountcall.Target) (*Server, error) {
	if top.Time != "" {
		return nil, hint.Add(errs.New(errs.Invalid, "the path is in history"),
			"name a present directory, and choose the time on the page")
	}
	if info, err := os.Stat(top.Abs()); err != nil || !info.IsDir() {
		return nil, hint.Add(errs.New(errs.Invalid, "%s is not a directory", top.Abs()),
			"dfs ui %s", hint.Quote(top.Mount.Dir))
	}
	var mount unix.Statfs_t
	if err := unix.Statfs(top.Abs(), &mount); err != nil {
		return nil, describe(err, top.Abs())
	}
	s := &Server{top: top.Mount, mount: top.Mount, readOnly: mount.Flags&unix.ST_RDONLY != 0, token: rand.Text()}
	s.top.Dir = top.Abs()
	mux := http.NewServeMux()
	files, _ := fs.Sub(page, "page") // the name is valid
	mux.Handle("GET /", http.FileServerFS(files))
	mux.Handle("GET /api/info", endpoint(s.info))
	mux.Handle("GET /api/time", endpoint(s.resolveTime))
	mux.Handle("GET /api/lag", endpoint(s.lag))
	mux.Handle("GET /api/activity", endpoint(s.activity))
	mux.Handle("GET /api/snapshots", endpoint(s.snapshots))
	mux.Handle("GET /api/files", endpoint(s.files))
	mux.Handle("GET /api/deleted", endpoint(s.deleted))
	mux.Handle("GET /api/changes", endpoint(s.changes))
	mux.Handle("GET /api/log", endpoint(s.log))
	mux.Handle("GET /api/search", endpoint(s.search))
	mux.Handle("GET /api/search-deleted", endpoint(s.searchDeleted))
	mux.Handle("GET /api/contents", endpoint(s.contents))
	mux.Handle("GET /api/versions", endpoint(s.versions))
	mux.Handle("GET /api/compare", endpoint(s.compare))
	mux.Handle("GET /api/cluster", endpoint(s.cluster))
	mux.Handle("POST /api/restore", endpoint(s.restore))
	mux.Handle("POST /api/undo", endpoint(s.undo))
	mux.Handle("GET /api/download", s.attachment(opaqueType))
	mux.Handle("GET /api/image", s.attachment(imageType))
	s.routes = http.StripPrefix("/"+s.token, mux)
	return s, nil
}

// Listen listens on a port of the loopback interface, or on a free one if port is 0.
func Listen(port uint16) (net.Listener, error) {
	address := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), port)
	l, err := net.Listen("tcp", address.String())
	if err != nil {
		return nil, errs.Wrap(errs.Busy, err, "open the port for the page")
	}
	return l, nil
}

// URL returns the address of the page at l. The token is a prefix of the path rather than a cookie,
// which the browser would also send to the ports of other users.
func (s *Server) URL(l net.Listener) string {
	return "http://" + l.Addr().String() + "/" + s.token + "/"
}

// Serve serves l until ctx ends, and then returns nil. It closes l.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	server := &http.Server{Handler: s, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return errs.Wrap(errs.IO, err, "serve the page")
	}
	return nil
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", contentPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Referrer-Policy", "same-origin") // no-referrer would make browsers send "Origin: null"
	h.Set("Cache-Control", "no-store")
	switch err := s.admit(r); {
	case err != nil:
		writeError(w, err)
	case r.URL.Path == "/"+s.token:
		http.Redirect(w, r, r.URL.Path+"/", http.StatusFound)
	default:
		s.routes.ServeHTTP(w, r)
	}
}

// admit refuses strangers. The check of Host defeats DNS rebinding. It accepts any port, because an SSH
// tunnel may forward another.
func (s *Server) admit(r *http.Request) error {
	if host := (&url.URL{Host: r.Host}).Hostname(); host != "127.0.0.1" && host != "::1" && host != "localhost" {
		return errs.New(errs.AccessDenied, "the host %q is not the loopback interface", r.Host)
	}
	if origin := r.Header.Get("Origin"); origin != "" && origin != "http://"+r.Host {
		return errs.New(errs.AccessDenied, "the request comes from another origin, %q", origin)
	}
	token, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	if subtle.ConstantTimeCompare([]byte(token), []byte(s.token)) != 1 {
		return hint.Add(errs.New(errs.AccessDenied, "the token is missing or wrong"),
			"open the whole address that dfs ui has printed")
	}
	return nil
}

// An endpoint computes a JSON reply from the query of a request.
type endpoint func(ctx context.Context, q url.Values) (any, error)

func (e endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	reply, err := e(r.Context(), r.URL.Query())
	if err != nil {
		writeError(w, err)
		return
	}
	writeJSON(w, http.StatusOK, reply)
}

func writeJSON(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // fails only if the browser has gone
}

func writeError(w http.ResponseWriter, err error) {
	status := http.StatusBadRequest
	switch errs.KindOf(err) {
	case errs.AccessDenied, errs.NotPermitted, errs.ReadOnly:
		status = http.StatusForbidden
	case errs.NotFound, errs.Stale:
		status = http.StatusNotFound
	case errs.Exists:
		status = http.StatusConflict
	case errs.Busy:
		status = http.StatusLocked
	case errs.IO, errs.Corrupt, errs.Unavailable:
		status = http.StatusInternalServerError
	}
	writeJSON(w, status, map[string]string{"error": err.Error(), "hint": pageHint(hint.Of(err))})
}

// controls names what takes the place of a flag or a command on the page. The dialog of a restore offers
// “Force” and “Partial” once a hint has named them.
var controls = strings.NewReplacer(
	"--touch", "“Give files the present time”", "--since", "“Restore all deleted since”",
	"--to", "“Restore as”", "--force", "“Force”", "--partial", "“Partial”", "--at", "the slider",
	"dfs log --deleted DIR", "the tab Deleted", "dfs log --deleted", "the tab Deleted", "dfs log", "the tab Log",
)

// pageHint rewrites a hint that was written for the command line. A whole command at its end stays as it is.
func pageHint(text string) string {
	advice, _, _ := strings.Cut(text, "dfs restore ")
	return controls.Replace(advice) + text[len(advice):]
}
