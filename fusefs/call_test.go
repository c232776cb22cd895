package fusefs

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

var (
	echoCall  = mountcall.Call[[]string, string]{Method: "test-echo"}
	blockCall = mountcall.Call[bool, bool]{Method: "test-block"}
	// blocked receives each run of blockCall, which then waits until it is released or canceled.
	blocked = make(chan blockedCall)
)

type blockedCall struct {
	*command.Call
	release chan struct{}
}

func addTestCalls(mux rpc.Mux, c *command.Call) {
	handleCall(mux, c, echoCall, func(c *command.Call, parts []string) (string, error) {
		for _, part := range parts {
			if part == "fail" {
				return "", hint.Add(errs.New(errs.OverQuota, "full"), "delete files")
			}
			if err := c.Send(part); err != nil {
				return "", err
			}
		}
		return "end", nil
	})
	handleCall(mux, c, blockCall, func(c *command.Call, _ bool) (bool, error) {
		release := make(chan struct{})
		blocked <- blockedCall{c, release}
		select {
		case <-release:
			return true, nil
		case <-c.Ctx.Done():
			return false, c.Ctx.Err()
		}
	})
}

// target resolves a path in the mount.
func (m *testMount) target(t testing.TB, path string) mountcall.Target {
	t.Helper()
	target, err := mountcall.Resolve(m.dir + "/" + path)
	must(t, err)
	return target
}

// A call keeps its bytes and errors, can be canceled, and does not delay an upgrade.
func TestCallTransport(t *testing.T) {
	m := mount(t, func(c *Config) { c.moreCalls = addTestCalls })
	at := m.target(t, "").Mount
	long := strings.Repeat("\xff\x00name", mountcall.PageSize)
	var got []string
	last, err := echoCall.Stream(t.Context(), at, []string{long, "", "b"}, func(part string) error {
		got = append(got, part)
		return nil
	})
	if err != nil || last != "end" || strings.Join(got, ",") != long+",,b" {
		t.Errorf("got %d parts, then %q, %v", len(got), last, err)
	}
	_, err = echoCall.Do(t.Context(), at, []string{"a", "fail"})
	if !errors.Is(err, errs.OverQuota) || err.Error() != "full" || hint.Of(err) != "delete files" {
		t.Errorf("the error is %v with the hint %q", err, hint.Of(err))
	}
	if _, err := (mountcall.Call[int, int]{Method: "none"}).Do(t.Context(), at, 1); !errors.Is(err, errs.NotSupported) {
		t.Errorf("an unknown call: %v", err)
	}

	start := func(ctx context.Context, repeatable bool) chan error {
		done := make(chan error, 1)
		go func() {
			_, err := mountcall.Call[bool, bool]{Method: blockCall.Method, Repeatable: repeatable}.Do(ctx, at, true)
			done <- err
		}()
		return done
	}
	ctx, cancel := context.WithCancel(t.Context())
	done, run := start(ctx, true), <-blocked
	if !run.Creds.Is(uint32(os.Geteuid())) {
		t.Errorf("the credentials are %+v", run.Creds)
	}
	cancel()
	<-run.Ctx.Done()
	if err := <-done; !errors.Is(err, errs.Interrupted) {
		t.Errorf("a canceled call: %v", err)
	}

	done, _ = start(t.Context(), false), <-blocked
	m.upgrade(t)
	if err := <-done; !errors.Is(err, errs.Unavailable) {
		t.Errorf("a call that cannot be repeated after an upgrade: %v", err)
	}
	done, _ = start(t.Context(), true), <-blocked
	m.upgrade(t)
	close((<-blocked).release)
	must(t, <-done)
}

func TestCallLimits(t *testing.T) {
	var calls callTable
	for fh := range uint64(maxCallsPerUser) {
		calls.open(t.Context(), fh, 1000)
	}
	if calls.open(t.Context(), 100, 1000) != nil || calls.open(t.Context(), 101, 1001) == nil {
		t.Error("the limit does not apply to each user")
	}
	calls.close(0)
	eventually(t, "room for another call", func() bool { return calls.open(t.Context(), 100, 1000) != nil })
}

func TestCallPathsAndTimes(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -p a/b @snapshots/s; touch a/f a/real@t=x; ln -s a/b link")
	outside := filepath.Join(t.TempDir(), "in")
	must(t, os.Symlink(m.dir, outside))
	for path, want := range map[string][2]string{
		"": {"."}, "/link": {"link"}, "/link/": {"a/b"}, "/link/../gone/x": {"a/gone/x"},
		"/a/@t=-1m/f": {"a/f", "-1m"}, "/a/f@v=1.2": {"a/f", "v=1.2"}, "/@snapshots/s/a": {"a", "s"},
		"/a/@history/f/T": {"a/f", "T"}, "/a/@t=s/../link": {"link"}, "/a/real@t=x": {"a/real@t=x"},
	} {
		got, err := mountcall.Resolve(outside + path)
		if err != nil || got.Mount.Dir != m.dir || [2]string{got.Path, got.Time} != want {
			t.Errorf("Resolve(%q) = %+v, %v; want %q", path, got, err, want)
		}
	}
	if _, err := mountcall.Resolve(m.dir + "/.."); !errors.Is(err, errs.Invalid) {
		t.Errorf("a path outside dfs: %v", err)
	}
	for text, want := range map[string]errs.Kind{
		"": errs.OK, "s": errs.OK, "-0s": errs.OK, "soon": errs.Invalid, "2001-01-01": errs.BeforeBeginning,
		time.Now().Add(time.Hour).Format(time.RFC3339): errs.Future,
	} {
		_, err := mountcall.ResolveTime(t.Context(), m.target(t, ""), text)
		if errs.KindOf(err) != want || err != nil && hint.Of(err) == "" {
			t.Errorf("ResolveTime(%q): %v, hint %q; want %v", text, err, hint.Of(err), want)
		}
	}
}

// A moment that the namespace has missed is refused by whichever way it is named. Its bounds are not.
func TestMissedMoment(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir d; echo old >d/f")
	now := func() hlc.Timestamp { return m.store.Must(ids.Namespace, locks.NoOp()).Timestamp }
	before, missed := now(), now()
	after := m.store.Must(ids.Namespace, retain.Missed{Since: before}.Encode()).Timestamp
	if _, err := m.events(t, mountcall.LogRequest{Path: "d", Since: before + 1}); err != nil {
		t.Errorf("the log after the last known moment: %v", err)
	}
	for at, known := range map[hlc.Timestamp]bool{before: true, missed: false, after: true} {
		text := history.VersionName(at)
		for _, path := range []string{"@t=" + text, "d/f@t=" + text, "d/@history/f/" + text, "@history/d/" + text} {
			if _, err := os.Stat(filepath.Join(m.dir, path)); known && err != nil ||
				!known && !errors.Is(err, syscall.EIO) {
				t.Errorf("%s (known: %v): %v", path, known, err)
			}
		}
		if _, err := m.events(t, mountcall.LogRequest{Path: "d", Since: at}); known != (err == nil) {
			t.Errorf("the log since %s (known: %v): %v", text, known, err)
		}
		_, err := mountcall.ResolveTime(t.Context(), m.target(t, ""), text)
		if known && err != nil || !known && (errs.KindOf(err) != errs.IO || hint.Of(err) == "") {
			t.Errorf("ResolveTime(%s) (known: %v): %v", text, known, err)
		}
	}
}
