package control

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"golang.org/x/sys/unix"
)

func answer(_ context.Context, req Request) (Response, error) {
	if req.Command == CommandStop {
		return Response{}, hint.Add(errs.New(errs.Busy, "cannot stop"), "wait")
	}
	return Response{Status: &Status{Node: 3, Phase: Serving, Started: time.Unix(1, 0).UTC()}}, nil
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
	_, err = Call(t.Context(), dir, Request{Command: CommandStop})
	if errs.KindOf(err) != errs.Busy || hint.Of(err) != "wait" || err.Error() != "cannot stop" {
		t.Errorf("an error came through as %v, hint %q", err, hint.Of(err))
	}
}

// C3: the handler times out before the client, so the client learns the cause.
func TestHandlerTimesOutFirst(t *testing.T) {
	dir := t.TempDir()
	left := make(chan time.Duration, 1)
	s, err := Serve(dir, func(ctx context.Context, _ Request) (Response, error) {
		end, _ := ctx.Deadline()
		left <- time.Until(end)
		return Response{}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for command, timeout := range commands {
		if _, err := Call(t.Context(), dir, Request{Command: command}); err != nil {
			t.Fatal(err)
		}
		if got := <-left; got > timeout*9/10 {
			t.Errorf("C3: %s may take %v, the client waits for %v", command, got, timeout)
		}
	}
}

// The response to a stop request arrives even if the server closes at once.
func TestAnswerWhileClosing(t *testing.T) {
	for range 200 {
		dir, closed := t.TempDir(), make(chan error, 1)
		var s *Server
		serving := make(chan struct{})
		s, err := Serve(dir, func(ctx context.Context, _ Request) (Response, error) {
			<-serving
			go func() { closed <- s.Close() }()
			<-ctx.Done()
			return Response{Token: "stopping"}, nil
		})
		if err != nil {
			t.Fatal(err)
		}
		close(serving)
		if resp, err := Call(t.Context(), dir, Request{Command: CommandStop}); err != nil || resp.Token != "stopping" {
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
	s, err := Serve(dir, func(ctx context.Context, _ Request) (Response, error) {
		cancel()
		<-ctx.Done()
		return Response{}, ctx.Err()
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if _, err := Call(ctx, dir, Request{Command: CommandStatus}); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

// The error for a hung node names the node and has a hint.
func TestNoAnswer(t *testing.T) {
	dir, ended := t.TempDir(), make(chan struct{})
	s, err := Serve(dir, func(context.Context, Request) (Response, error) { <-ended; return Response{}, nil })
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
	_, err := Call(t.Context(), filepath.Join(closed, "data"), Request{Command: CommandStatus})
	if errs.KindOf(err) != errs.AccessDenied || hint.Of(err) != hintOwner {
		t.Errorf("got %v, hint %q", err, hint.Of(err))
	}
}

// C4: only the owner may connect.
func TestSocketMode(t *testing.T) {
	dir := t.TempDir()
	serve(t, dir)
	info, err := os.Stat(filepath.Join(dir, SocketName))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("C4: mode %v, %v", info.Mode(), err)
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

// C1, C2: oversized and malformed requests are rejected.
func TestBadRequests(t *testing.T) {
	for text, want := range map[string]errs.Kind{
		"":                                  errs.Unavailable,
		"\n":                                errs.Unavailable,
		`{"protocol":1,"command":"status"}`: errs.OK,
		`{"protocol":1,"command":"status"}` + "\n{":     errs.OK,
		`{"protocol":2,"command":"status"}`:             errs.NotSupported,
		`{"protocol":1,"command":"format"}`:             errs.NotSupported,
		`{"protocol":1,"command":"status","force":1}`:   errs.Invalid,
		`{"protocol":1,"command":"status"} {}`:          errs.Invalid,
		`{"protocol":1,"command":"status"}}`:            errs.Invalid,
		`[1]`:                                           errs.Invalid,
		`"` + strings.Repeat("x", MaxRequest) + `"`:     errs.TooLarge,
		strings.Repeat("[", MaxRequest):                 errs.Invalid,
		`{"protocol":1e99,"command":"status"}`:          errs.Invalid,
		"\x00\xff" + `{"protocol":1,"command":"status"`: errs.Invalid,
	} {
		if _, err := DecodeRequest(strings.NewReader(text)); errs.KindOf(err) != want {
			t.Errorf("%.40q: %v (%v), want %v", text, err, errs.KindOf(err), want)
		}
	}
}

// C2: an unknown protocol, command or field yields a hint to use the node's binary.
func TestOtherVersion(t *testing.T) {
	for _, text := range []string{
		`{"protocol":2,"command":"status"}`, `{"protocol":1,"command":"format"}`,
		`{"protocol":1,"command":"status","mood":2}`,
	} {
		if _, err := DecodeRequest(strings.NewReader(text)); hint.Of(err) != hintVersion {
			t.Errorf("C2: %s: %v, hint %q", text, err, hint.Of(err))
		}
	}
}

// C1: an endless line costs no more memory than the limit.
func TestEndlessLine(t *testing.T) {
	endless := &counted{}
	if _, err := DecodeRequest(endless); errs.KindOf(err) != errs.TooLarge {
		t.Errorf("got %v", err)
	}
	if endless.n > 2*MaxRequest {
		t.Errorf("C1: read %d bytes of an endless line", endless.n)
	}
}

type counted struct{ n int }

func (c *counted) Read(p []byte) (int, error) {
	c.n += len(p)
	for i := range p {
		p[i] = 'x'
	}
	return len(p), nil
}

// C3: a silent client blocks neither other clients nor Close.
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
		t.Errorf("C3: %v", err)
	}
	began := time.Now()
	s.Close()
	if took := time.Since(began); took > Timeout/2 {
		t.Errorf("C3: Close took %v", took)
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
	if _, err := unix.Write(client, []byte("\n")); err != nil {
		t.Fatal(err)
	}
	if n, err := unix.Poll(answer, int(Timeout.Milliseconds())); n != 1 {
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

// C1, C2: the decoders never panic, and accepted input can be encoded again.
func FuzzDecodeRequest(f *testing.F) {
	f.Add([]byte(`{"protocol":1,"command":"status"}` + "\n"))
	f.Add([]byte(`{"error":{"kind":65535,"text":"\ud800"}}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		req, err := DecodeRequest(bytes.NewReader(text))
		if err == nil {
			var out bytes.Buffer
			if encodeLine(&out, req) != nil {
				t.Fatal("an accepted request cannot be encoded")
			}
			if back, err := DecodeRequest(&out); err != nil || !reflect.DeepEqual(back, req) {
				t.Fatalf("%+v came back as %+v, %v", req, back, err)
			}
		}
		resp, err := DecodeResponse(bytes.NewReader(text))
		if err == nil {
			if err := encodeLine(io.Discard, resp); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// Unknown fields in the response of a newer node are ignored.
func TestNewerNode(t *testing.T) {
	if _, err := DecodeResponse(strings.NewReader(`{"status": {"mood": "good"}, "weather": "fine"}` +
		"\n")); err != nil {
		t.Errorf("answer of a newer node: %v", err)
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
