package client

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/client/dial"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
)

func (w *world) config() Config {
	return Config{Config: config.Config{Data: filepath.Join(w.TempDir(), "data"), Mount: w.TempDir()}.WithDefaults()}
}

func (w *world) enrolled() Config {
	c := w.config()
	w.must(Enroll(w.Context(), w.token(everything).Encode(), c))
	return c
}

func (w *world) saved(c Config) dial.State {
	data, err := dial.Open(w.Context(), c.Data, false)
	w.must(err)
	defer data.Close()
	return data.State
}

// run runs a client that never gets as far as mounting.
func (w *world) run(c Config) error {
	return Run(w.Context(), c, Options{Logger: discard, Ready: func() { w.Error("the client has mounted") }})
}

// CM1: mounting with the same token again, as /etc/fstab does, needs no node. A failed enrolment
// leaves the earlier credentials.
func TestEnroll(t *testing.T) {
	w, n := listen(t)
	c, token := w.config(), w.token(everything).Encode()
	w.must(Enroll(t.Context(), token, c))
	first := w.saved(c)
	if text, _ := os.ReadFile(filepath.Join(c.Data, "client.json")); first.Client != ids.ClientID(1) ||
		strings.Contains(string(text), token) {
		t.Errorf("the state is %s", text)
	}
	w.must(errors.Join(Enroll(t.Context(), token, c), Enroll(t.Context(), "", c)))
	if dials := n.dials.Load(); dials != 1 {
		t.Errorf("the node was dialed %d times", dials)
	}

	spent, forNode := w.token(everything), w.token(everything)
	w.must(Enroll(t.Context(), spent.Encode(), w.config()))
	forNode.Client = false
	for token, want := range map[string]errs.Kind{
		spent.Encode(): errs.AccessDenied, forNode.Encode(): errs.AccessDenied, token[:20]: errs.Invalid,
	} {
		if err := Enroll(t.Context(), token, c); !errors.Is(err, want) || hint.Of(err) == "" {
			t.Errorf("got %v, hint %q; want %v", err, hint.Of(err), want)
		}
		if now := w.saved(c); !reflect.DeepEqual(now, first) {
			t.Errorf("the state has become %+v", now)
		}
	}
	w.must(Enroll(t.Context(), w.token(everything).Encode(), c))
	if now := w.saved(c); now.Client != ids.ClientID(3) {
		t.Errorf("the state after a new token is %+v", now)
	}
}

// CM1: a client that dies before it has saved the node's answer has not wasted its token.
func TestInterruptedEnrolment(t *testing.T) {
	w, _ := listen(t)
	c, token := w.config(), w.token(everything).Encode()
	w.must(Enroll(t.Context(), token, c))
	w.must(os.Remove(filepath.Join(c.Data, "client.json")))
	w.must(Enroll(t.Context(), token, c))
	if s := w.saved(c); s.Client != ids.ClientID(1) {
		t.Errorf("the state is %+v", s)
	}
}

// A damaged directory is reported, and never gets a new key that the cluster would not know.
func TestDamagedCredentials(t *testing.T) {
	w, _ := listen(t)
	for name, damage := range map[string]func(dir string) error{
		"no key":        func(dir string) error { return os.Remove(filepath.Join(dir, "client.key")) },
		"a corrupt key": func(dir string) error { return os.Truncate(filepath.Join(dir, "client.key"), 20) },
		"a short state": func(dir string) error { return os.Truncate(filepath.Join(dir, "client.json"), 20) },
	} {
		c := w.enrolled()
		w.must(damage(c.Data))
		for range 2 { // the first failure must release the lock
			if err := w.run(c); !strings.Contains(hint.Of(err), "mount with a new token") {
				t.Errorf("%s: %v, hint %q", name, err, hint.Of(err))
			}
		}
	}
}

func TestRunRevoked(t *testing.T) {
	w, n := listen(t)
	c := w.enrolled()
	w.must(n.server.Revoke(t.Context(), ids.ClientID(1)))
	if err := w.run(c); !errors.As(err, new(RevokedError)) {
		t.Errorf("got %v", err)
	}
}

// CM2: a client that gives up after it has started an incarnation ends that, so the next mount need
// not wait for a lease.
func TestRunWithWrongClock(t *testing.T) {
	w, n := listen(t)
	c := w.enrolled()
	n.skew.Store(int64(time.Minute))
	if err := w.run(c); err == nil || !strings.Contains(err.Error(), "behind that of node 1") {
		t.Errorf("got %v", err)
	}
	if r, s := w.record(ids.ClientID(1)), w.saved(c); r.State != control.ClientUnmounted || s.Incarnation != 1 {
		t.Errorf("the record is %+v, and the state %+v", r, s)
	}
}

// A client that waits for its cluster says why, and can be stopped or given a limit.
func TestRunWithoutNodes(t *testing.T) {
	w, n := listen(t)
	c := w.enrolled()
	n.set(down)
	ended := make(chan error, 1)
	go func() { ended <- w.run(c) }()
	st := awaitStatus(t, c, func(st *control.Status) bool { return st.Phase == control.Waiting })
	if !strings.Contains(st.Reason, n.address) || st.Client.Number != 1 || st.Client.State != control.ClientUnmounted {
		t.Errorf("the status is %+v, %+v", st, st.Client)
	}
	if _, err := control.ListClients.Call(t.Context(), c.Data, rpc.None{}); !errors.Is(err, errs.NotSupported) ||
		!strings.Contains(err.Error(), "is a client mount") {
		t.Errorf("a command for nodes: %v", err)
	}
	_, err := control.Stop.Call(t.Context(), c.Data, rpc.None{})
	w.must(errors.Join(err, <-ended))

	c.Timeout = time.Millisecond
	if err := w.run(c); !errors.Is(err, errs.Unavailable) {
		t.Errorf("with a timeout: %v", err)
	}
}

// A client that is fenced starts a new incarnation by itself.
func TestRunAfterFencing(t *testing.T) {
	w, n := listen(t)
	c := w.enrolled()
	n.noRoutes.Store(true)
	ended := make(chan error, 1)
	go func() { ended <- w.run(c) }()
	for incarnation := range uint32(2) {
		w.must(n.Fence(t.Context(), ids.ClientID(1), incarnation))
		awaitStatus(t, c, func(st *control.Status) bool { return st.Incarnation > incarnation && st.Client.Home == 1 })
	}
	_, err := control.Stop.Call(t.Context(), c.Data, rpc.None{})
	w.must(errors.Join(err, <-ended))
}

func awaitStatus(t *testing.T, c Config, is func(*control.Status) bool) *control.Status {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for {
		st, err := control.GetStatus(ctx, c.Data)
		if err == nil && is(st) {
			return st
		}
		if !tasks.Sleep(ctx, time.Millisecond) {
			t.Fatalf("the status is %+v, %v", st, err)
		}
	}
}
