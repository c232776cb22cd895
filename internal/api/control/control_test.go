package control

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/rpc"

	"golang.org/x/sys/unix"
)

func answer(ctx context.Context, req rpc.Request) (any, error) {
	mux := rpc.Mux{}
	Describe.Handle(mux, func(context.Context, rpc.None) (*Status, error) {
		return &Status{Node: 3, Phase: Serving, Started: time.Unix(1, 0).UTC()}, nil
	})
	Stop.Handle(mux, func(context.Context, rpc.None) (rpc.None, error) {
		return rpc.None{}, hint.Add(errs.New(errs.Busy, "cannot stop"), "wait")
	})
	return mux.Serve(ctx, req)
}

func serve(t *testing.T, dir string) {
	t.Helper()
	s, err := Serve(dir, answer)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
}

func TestExchange(t *testing.T) {
	// Longer than the 107 bytes that a socket address has room for.
	dir := filepath.Join(t.TempDir(), strings.Repeat("long-", 30))
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := GetStatus(t.Context(), dir); !errors.Is(err, ErrNotRunning) {
		t.Fatalf("before the start: %v", err)
	}
	serve(t, dir)
	st, err := GetStatus(t.Context(), dir)
	if err != nil || st.Node != 3 || st.Phase != Serving {
		t.Fatalf("status %+v, %v", st, err)
	}
	_, err = Stop.Call(t.Context(), dir, rpc.None{})
	if errs.KindOf(err) != errs.Busy || hint.Of(err) != "wait" || err.Error() != "cannot stop" {
		t.Errorf("an error came through as %v, hint %q", err, hint.Of(err))
	}
}

// The handler times out before the client, so the client learns the cause.
func TestHandlerTimesOutFirst(t *testing.T) {
	dir := t.TempDir()
	left := make(chan time.Duration, 1)
	mux := rpc.Mux{}
	Stop.Handle(mux, func(ctx context.Context, _ rpc.None) (rpc.None, error) {
		end, _ := ctx.Deadline()
		left <- time.Until(end)
		return rpc.None{}, nil
	})
	s, err := Serve(dir, mux.Serve)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if _, err := Stop.Call(t.Context(), dir, rpc.None{}); err != nil {
		t.Fatal(err)
	}
	if got := <-left; got <= 0 || got > Stop.timeout*9/10 {
		t.Errorf("the handler may take %v, the client waits for %v", got, Stop.timeout)
	}
}

// The response to a stop request arrives even if the server closes at once.
func TestAnswerWhileClosing(t *testing.T) {
	for range 200 {
		dir, closed := t.TempDir(), make(chan error, 1)
		var s *Server
		serving := make(chan struct{})
		s, err := Serve(dir, func(ctx context.Context, _ rpc.Request) (any, error) {
			<-serving
			go func() { closed <- s.Close() }()
			<-ctx.Done()
			return NewToken{Token: "stopping"}, nil
		})
		if err != nil {
			t.Fatal(err)
		}
		close(serving)
		if resp, err := CreateToken.Call(t.Context(), dir, TokenRequest{}); err != nil || resp.Token != "stopping" {
			t.Fatalf("%+v, %v", resp, err)
		}
		if err := <-closed; err != nil {
			t.Fatal(err)
		}
	}
}

// Cancellation yields context.Canceled, not a connection error. The exit code depends on it.
func TestCancel(t *testing.T) {
	dir := t.TempDir()
	ctx, cancel := context.WithCancel(t.Context())
	s, err := Serve(dir, func(ctx context.Context, _ rpc.Request) (any, error) {
		cancel()
		<-ctx.Done()
		return nil, ctx.Err()
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if _, err := GetStatus(ctx, dir); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

// The error for a hung node names the node and has a hint.
func TestNoAnswer(t *testing.T) {
	dir, ended := t.TempDir(), make(chan struct{})
	s, err := Serve(dir, func(context.Context, rpc.Request) (any, error) { <-ended; return nil, nil })
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	defer close(ended)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err = GetStatus(ctx, dir)
	if want := "the node of " + dir + " does not answer"; err == nil || err.Error() != want ||
		!strings.Contains(hint.Of(err), "ps -o stat -p $(cat "+dir+"/lock)") {
		t.Errorf("%v, hint %q", err, hint.Of(err))
	}
}

// An inaccessible data directory yields a hint about permissions.
func TestClosedDirectory(t *testing.T) {
	closed := filepath.Join(t.TempDir(), "closed")
	if err := os.Mkdir(closed, 0); err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 { // root bypasses permissions, so switch this thread to another user
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		if err := unix.Setfsuid(65534); err != nil {
			t.Fatal(err)
		}
		defer unix.Setfsuid(0)
	}
	_, err := GetStatus(t.Context(), filepath.Join(closed, "data"))
	if errs.KindOf(err) != errs.AccessDenied || hint.Of(err) != hintOwner {
		t.Errorf("got %v, hint %q", err, hint.Of(err))
	}
}

// Only the owner may connect.
func TestSocketMode(t *testing.T) {
	dir := t.TempDir()
	serve(t, dir)
	info, err := os.Stat(filepath.Join(dir, SocketName))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
}

func TestStaleSocketIsReplaced(t *testing.T) {
	dir := t.TempDir()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, SocketName), Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	l.Close()
	if _, err := GetStatus(t.Context(), dir); !errors.Is(err, ErrNotRunning) {
		t.Fatalf("a dead socket: %v", err)
	}
	serve(t, dir)
	if _, err := GetStatus(t.Context(), dir); err != nil {
		t.Error(err)
	}
}

// The node answers an oversized or malformed request with an error.
func TestBadRequests(t *testing.T) {
	dir := t.TempDir()
	serve(t, dir)
	for input, want := range map[string]errs.Kind{
		string(rpc.Frame(make([]byte, MaxRequest+1))[:4]):                  errs.TooLarge,
		string(rpc.Frame(make([]byte, MaxRequest))):                        errs.Invalid,
		string(rpc.Frame(SetRetention.method.Request(RetentionRequest{}))): errs.NotSupported,
	} {
		conn, err := Dial(t.Context(), dir, SocketName)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, input)
		if reply, err := rpc.Read(conn, MaxResponse); err != nil || errs.KindOf(rpc.ParseError(reply)) != want {
			t.Errorf("%.40q: got %q, %v; want %v", input, reply, err, want)
		}
	}
}

// A request or a reply that is too large fails as such, and is not blamed on the peer's version.
func TestSizeLimits(t *testing.T) {
	dir := t.TempDir()
	s, err := Serve(dir, func(context.Context, rpc.Request) (any, error) { return make([]byte, MaxResponse), nil })
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for _, token := range []string{"", strings.Repeat("x", MaxRequest)} {
		if _, err := RevokeToken.Call(t.Context(), dir, token); errs.KindOf(err) != errs.TooLarge || hint.Of(err) != "" {
			t.Errorf("a token of %d bytes: %v, hint %q", len(token), err, hint.Of(err))
		}
	}
}

// A silent client blocks neither other clients nor Close.
func TestSilentClient(t *testing.T) {
	dir := t.TempDir()
	s, err := Serve(dir, answer)
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		silent, err := net.Dial("unix", filepath.Join(dir, SocketName))
		if err != nil {
			t.Fatal(err)
		}
		defer silent.Close()
	}
	if _, err := GetStatus(t.Context(), dir); err != nil {
		t.Errorf("%v", err)
	}
	began := time.Now()
	s.Close()
	if took := time.Since(began); took > Timeout/2 {
		t.Errorf("Close took %v", took)
	}
}

// The server does not spin while the process is out of file descriptors.
func TestNoDescriptors(t *testing.T) {
	dir := t.TempDir()
	serve(t, dir)
	client, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(client)
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 1, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	used := func() time.Duration {
		var u unix.Rusage
		_ = unix.Getrusage(unix.RUSAGE_SELF, &u)
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	before, answer := used(), []unix.PollFd{{Fd: int32(client), Events: unix.POLLIN}}
	err = unix.Connect(client, &unix.SockaddrUnix{Name: filepath.Join(dir, SocketName)})
	_, _ = unix.Poll(answer, 300)
	spent := used() - before
	if err := errors.Join(err, unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)); err != nil {
		t.Fatal(err)
	}
	if spent > 30*time.Millisecond {
		t.Errorf("used %v of CPU in 300ms", spent)
	}
	if _, err := unix.Write(client, rpc.Frame(nil)); err != nil {
		t.Fatal(err)
	}
	n, err := unix.Poll(answer, int(Timeout.Milliseconds()))
	for err == unix.EINTR { // the runtime preempts with signals
		n, err = unix.Poll(answer, int(Timeout.Milliseconds()))
	}
	if n != 1 {
		t.Errorf("no answer when there are descriptors again: %d, %v", n, err)
	}
}

func TestLock(t *testing.T) {
	dir := t.TempDir()
	if pid, err := Holder(dir); pid != 0 || err != nil {
		t.Fatalf("Holder of an unlocked directory = %d, %v", pid, err)
	}
	lock, err := TakeLock(dir)
	if err != nil {
		t.Fatal(err)
	}
	if pid, err := Holder(dir); pid != os.Getpid() || err != nil {
		t.Errorf("holder %d, %v", pid, err)
	}
	if _, err := TakeLock(dir); errs.KindOf(err) != errs.Busy || hint.Of(err) != "dfs status --data "+dir {
		t.Errorf("second lock: %v, hint %q", err, hint.Of(err))
	}
	// Simulate a holder that has not written its PID yet.
	if err := os.Truncate(filepath.Join(dir, LockName), 0); err != nil {
		t.Fatal(err)
	}
	if _, err := TakeLock(dir); errs.KindOf(err) != errs.Busy ||
		err.Error() != "data directory "+dir+" is in use by a running node" {
		t.Errorf("second lock at once: %v", err)
	}
	if err := lock.Release(); err != nil {
		t.Fatal(err)
	}
	if pid, err := Holder(dir); pid != 0 || err != nil {
		t.Errorf("after release: %d, %v", pid, err)
	}
}

// A copy of the descriptor, such as a child process has before its exec, does not keep the lock.
func TestReleaseWithInheritedDescriptor(t *testing.T) {
	data := t.TempDir()
	lock, err := TakeLock(data)
	if err != nil {
		t.Fatal(err)
	}
	inherited, err := syscall.Dup(int(lock.file.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(inherited)
	if err := errors.Join(lock.Release(), CheckFree(data)); err != nil {
		t.Error(err)
	}
}
