package watchdog

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/mountpoint"
)

// deathSignal is the helper's PR_SET_PDEATHSIG, a real-time signal with no other use. It arrives
// when one thread of the server exits; a pipe or a pidfd would wait for the blocked thread too.
const deathSignal = unix.Signal(50)

// respawnInterval is the minimum time between two starts of a helper.
const respawnInterval = time.Second

// Watch keeps a helper running that ends the FUSE connection conn of mount m if this process dies. If the
// connection is kept by a [Keeper], the helper only fails its requests, where the kernel allows that. Watch
// returns after the first attempt to start the helper; failures are logged and retried.
// The caller must call stop before it closes conn, and before execve(2), which looks like death.
//
// All mounts of a process share one helper, which is replaced whenever one is added or removed.
func Watch(conn int, m mountpoint.Mount, kept bool, log *slog.Logger) (stop func()) {
	t := &target{roleReject, conn, log}
	var abortFile *os.File
	if !kept || !kernelResends() {
		if f, err := m.OpenAbort(); err == nil {
			abortFile = f
			t.role = roleAbort
			t.fd = int(f.Fd())
		}
	}
	watched.change(func(all []*target) []*target { return append(all, t) })
	return sync.OnceFunc(func() {
		watched.change(func(all []*target) []*target {
			return slices.DeleteFunc(all, func(other *target) bool { return other == t })
		})
		abortFile.Close() // it may be nil
	})
}

// kernelResends reports whether reject can fail the requests that the server has read (Linux 6.9).
func kernelResends() bool {
	var system unix.Utsname
	var major, minor int
	_ = unix.Uname(&system)
	_, _ = fmt.Sscanf(unix.ByteSliceToString(system.Release[:]), "%d.%d", &major, &minor)
	return major > 6 || major == 6 && minor >= 9
}

// A target is a mount that the helper watches.
type target struct {
	role string
	fd   int
	log  *slog.Logger
}

// A supervisor keeps a helper running for as long as it has targets.
type supervisor struct {
	changed chan struct{} // capacity 1

	mu      sync.Mutex
	targets []*target
	running bool
	waiting []chan struct{} // for the next helper
}

var watched = supervisor{changed: make(chan struct{}, 1)}

// change edits the targets, and waits until no helper has the former ones.
func (s *supervisor) change(edit func([]*target) []*target) {
	done := make(chan struct{})
	s.mu.Lock()
	s.targets = edit(slices.Clone(s.targets))
	s.waiting = append(s.waiting, done)
	tasks.Poke(s.changed)
	if !s.running {
		s.running = true
		go s.run()
	}
	s.mu.Unlock()
	<-done
}

func (s *supervisor) run() {
	runtime.LockOSThread() // the helper watches this thread, which must not block in FUSE or exit
	defer runtime.UnlockOSThread()
	for stopOld := func() {}; ; {
		s.mu.Lock()
		targets := s.targets
		waiting := s.waiting
		s.waiting = nil
		s.running = len(targets) > 0
		select {
		case <-s.changed:
		default:
		}
		s.mu.Unlock()
		retry := time.After(respawnInterval)
		stop, ended := startHelper(targets) // first, so that the other mounts stay watched
		stopOld()
		stopOld = stop
		for _, done := range waiting {
			close(done)
		}
		if len(targets) == 0 {
			return
		}
		select {
		case <-s.changed:
		case err := <-ended:
			targets[0].log.Warn("the watchdog of the mount is not running; restarting it", "error", err)
			select {
			case <-s.changed:
			case <-retry:
			}
		}
	}
}

// startHelper starts a helper, unless there are no targets. ended receives why it does not run.
func startHelper(targets []*target) (stop func(), ended <-chan error) {
	if len(targets) == 0 {
		return func() {}, nil
	}
	var roles []string
	var fds []int
	for _, t := range targets {
		roles = append(roles, t.role)
		fds = append(fds, t.fd)
	}
	why := make(chan error, 1)
	h, err := spawn(fds, deathSignal, roles...)
	if err != nil {
		why <- err
		return func() {}, why
	}
	var reaped sync.WaitGroup
	reaped.Go(func() {
		_, err := h.socket.Read(make([]byte, 1)) // returns when the helper exits
		h.stop()
		why <- err
	})
	return func() {
		_ = h.Kill() // it may have exited
		reaped.Wait()
	}, why
}

// disconnectors has what the helper of Watch does with the descriptor of each role.
var disconnectors = map[string]func(fd int) error{roleAbort: abort, roleReject: reject}

// watch is the helper's side of Watch. It disconnects the mounts once the server starts to exit, and
// returns when the server's descriptors are closed.
func watch(roles []string) error {
	dying := make(chan os.Signal, 1)
	signal.Notify(dying, deathSignal)
	isolate()
	if err := reportReady(); err != nil {
		return err
	}
	done := make(chan error, 2)
	go func() {
		<-dying
		var all errgroup.Group
		for i, role := range roles {
			all.Go(func() error { return disconnectors[role](targetFD + i) })
		}
		done <- all.Wait()
	}()
	go func() {
		awaitReadable(serverFD)
		done <- nil
	}()
	return <-done
}

// abort ends the connection through the FUSE control filesystem.
func abort(fd int) error {
	_, err := unix.Write(fd, []byte("1"))
	return os.NewSyscallError("write", err)
}

// reject answers all requests with ENOTCONN. It stands in for abort when the connection is to
// survive, or the server is unprivileged and the control filesystem is not mounted.
func reject(fd int) error {
	const (
		notifyResend = 7 // FUSE_NOTIFY_RESEND, since Linux 6.9
		pollInterval = 5 * time.Millisecond
	)
	if err := unix.SetNonblock(fd, true); err != nil {
		return os.NewSyscallError("fcntl", err)
	}
	for buf := make([]byte, maxRequest); ; {
		switch err := rejectQueued(fd, buf); err {
		case unix.EAGAIN, unix.EINTR:
			sendHeader(fd, notifyResend, 0) // requeue what the server read and did not answer
			time.Sleep(pollInterval)
		case unix.ENODEV, unix.ECONNABORTED:
			return nil
		default:
			return os.NewSyscallError("read", err)
		}
	}
}

// maxRequest is the size of a buffer for requests. It must exceed the connection's max_write.
const maxRequest = 2 << 20

// rejectQueued answers the requests on a non-blocking connection with ENOTCONN, until a read fails. It returns
// the error of that read.
func rejectQueued(fd int, buf []byte) error {
	for {
		if _, err := unix.Read(fd, buf); err != nil {
			return err
		}
		sendHeader(fd, -int32(unix.ENOTCONN), binary.NativeEndian.Uint64(buf[8:]))
	}
}

// sendHeader sends a reply or a notification that has no body.
func sendHeader(fd int, code int32, unique uint64) {
	var out [16]byte // struct fuse_out_header
	binary.NativeEndian.PutUint32(out[0:], uint32(len(out)))
	binary.NativeEndian.PutUint32(out[4:], uint32(code))
	binary.NativeEndian.PutUint64(out[8:], unique)
	_, _ = unix.Write(fd, out[:]) // fails for requests that take no reply
}
