package watchdog

import (
	"context"
	"encoding/binary"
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

// A Watchdog is a server's handle on the helper that watches one mount. The methods of a nil Watchdog do nothing.
type Watchdog struct {
	role      string
	conn      int // or -1 if the helper has no use for it
	abortFile *os.File
	canAbort  bool
	offerFD   int // a memfd, or -1; see Offer
	mount     mountpoint.Mount
	log       *slog.Logger
	stopped   sync.Once
}

// Watch keeps a helper running that ends the FUSE connection conn of mount m if this process dies. If the
// connection is to survive, through a [Keeper] or an offer, the helper only fails its requests. That needs
// kernel.Resend. Watch returns after the first attempt to start the helper; failures are logged and retried.
//
// All mounts of a process share one helper, which is replaced whenever a mount is added or removed.
func Watch(conn int, m mountpoint.Mount, survive bool, log *slog.Logger) *Watchdog {
	w := &Watchdog{role: roleReject, conn: conn, mount: m, log: log}
	var err error
	w.abortFile, err = m.OpenAbort()
	w.canAbort = err == nil
	if err != nil {
		w.abortFile, _ = os.Open(os.DevNull) // it holds the place, and every write to it fails
	} else if !survive {
		w.role = roleAbort
		w.conn = -1
	}
	w.offerFD, _ = unix.MemfdCreate("offer", unix.MFD_CLOEXEC) // Offer reports a failure
	watched.change(func(all []*Watchdog) []*Watchdog { return append(all, w) })
	return w
}

// CanAbort reports whether the helper has the abort file of the connection. Without that file and without
// kernel.Resend, the helper cannot fail a request that the server has read.
func (w *Watchdog) CanAbort() bool { return w != nil && w.canAbort }

// Stop ends the watch, and may be called again. The server must call Stop before it closes the connection, and before
// execve(2), which looks like death.
func (w *Watchdog) Stop() {
	if w == nil {
		return
	}
	w.stopped.Do(func() {
		watched.change(func(all []*Watchdog) []*Watchdog {
			return slices.DeleteFunc(all, func(other *Watchdog) bool { return other == w })
		})
		w.abortFile.Close()
		unix.Close(w.offerFD)
	})
}

// A supervisor keeps a helper running for as long as it has targets.
type supervisor struct {
	changed chan struct{} // capacity 1

	mu      sync.Mutex
	targets []*Watchdog
	running bool
	waiting []chan struct{} // for the next helper
}

var watched = supervisor{changed: make(chan struct{}, 1)}

// change edits the targets, and waits until no helper has the former ones.
func (s *supervisor) change(edit func([]*Watchdog) []*Watchdog) {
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
func startHelper(targets []*Watchdog) (stop func(), ended <-chan error) {
	if len(targets) == 0 {
		return func() {}, nil
	}
	var roles []string
	var fds []int
	for _, t := range targets {
		roles = append(roles, t.role)
		fds = append(fds, t.conn, int(t.abortFile.Fd()), t.offerFD)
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

// watch is the helper's side of Watch. It fails the requests on the mounts once the server starts to exit. It returns
// when the server's descriptors are closed, and the helper stands by for no mount.
func watch(roles []string) error {
	threadExited := make(chan os.Signal, 1)
	signal.Notify(threadExited, deathSignal)
	// A service manager that sends SIGTERM waits for the helper, which must then not stand by.
	terminated, cancel := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer cancel()
	isolate()
	if err := reportReady(); err != nil {
		return err
	}
	closed := make(chan struct{})
	go func() {
		awaitReadable(serverFD)
		close(closed)
	}()
	awaitDeath(threadExited, closed)
	var all errgroup.Group
	for i, role := range roles {
		conn := targetFD + 3*i
		abortFD := conn + 1
		offerFD := conn + 2
		all.Go(func() error {
			if role == roleAbort {
				return abort(abortFD)
			}
			s := newStandby(conn, offerFD)
			if !resend(conn) { // the requests that the server has read fail only with the connection
				s.cancel()
				s = nil
				_ = abort(abortFD) // without the file, reject does what it can
			}
			if err := reject(conn, closed); err != nil || s == nil {
				unix.Close(conn)
				return err
			}
			// Whoever reads the server's output must see its end. The runtime has opened /dev/null as the input.
			_ = unix.Dup3(unix.Stdin, unix.Stderr, 0)
			s.run(terminated.Done())
			return nil
		})
	}
	return all.Wait()
}

// deathCheckPeriod is how often a helper looks for a death that has sent no deathSignal.
const deathCheckPeriod = time.Second

// awaitDeath returns once the server has started to exit.
//
// Usually the watched thread exits at once. But the last thread of a process closes the files before it exits, and the close
// of a file on the server's own mount may wait for an answer. If the watched thread is the last one, neither channel fires.
// The main thread has given up its memory by then, which shows in its status.
func awaitDeath(threadExited <-chan os.Signal, closed <-chan struct{}) {
	server := statusOf("self")["PPid"] // /proc may belong to another PID namespace than getppid(2)
	check := time.NewTicker(deathCheckPeriod)
	defer check.Stop()
	for {
		select {
		case <-threadExited:
			return
		case <-closed:
			return
		case <-check.C:
			if status := statusOf(server); len(status) > 0 && status["VmSize"] == "" {
				return
			}
		}
	}
}

// abort ends the connection through the FUSE control filesystem.
func abort(fd int) error {
	_, err := unix.Write(fd, []byte("1"))
	return os.NewSyscallError("write", err)
}

const (
	notifyResend = 7       // FUSE_NOTIFY_RESEND
	resentBit    = 1 << 63 // FUSE_UNIQUE_RESEND, in the number of such a request
)

// resend makes the kernel queue again the requests that were read and not answered. It fails without kernel.Resend.
func resend(fd int) (ok bool) { return sendHeader(fd, notifyResend, 0) == nil }

// reject answers all requests with ENOTCONN, until the server has closed its descriptors. It stands in for abort
// when the connection is to survive, or the server is unprivileged and the control filesystem is not mounted.
func reject(fd int, closed <-chan struct{}) error {
	const pollInterval = 5 * time.Millisecond
	if err := unix.SetNonblock(fd, true); err != nil {
		return os.NewSyscallError("fcntl", err)
	}
	buf := make([]byte, maxRequest)
	for !tasks.Closed(closed) {
		resend(fd)
		if hasEnded(rejectQueued(fd, buf)) {
			break
		}
		select {
		case <-closed:
		case <-time.After(pollInterval):
		}
	}
	return nil
}

// hasEnded reports whether an error of rejectQueued means that no further request can be read.
func hasEnded(err error) bool { return err != nil && err != unix.EAGAIN }

// maxRequest is the size of a buffer for requests. It must exceed the connection's max_write.
const maxRequest = 2 << 20

// rejectQueued answers the requests on a non-blocking connection with ENOTCONN, until a read fails. It returns
// the error of that read.
//
// Programs that retry at once could keep the queue filled for ever, so rejectQueued returns nil after some hundred new
// requests. Resent requests do not count. The dead server may have applied them, so none may reach the next server.
func rejectQueued(fd int, buf []byte) error {
	const maxNew = 256
	for count := 0; count < maxNew; {
		_, err := unix.Read(fd, buf)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return err
		}
		unique := binary.NativeEndian.Uint64(buf[8:])
		_ = sendHeader(fd, -int32(unix.ENOTCONN), unique) // fails for requests that take no reply
		if unique&resentBit == 0 {
			count++
		}
	}
	return nil
}

// sendHeader sends a reply or a notification that has no body.
func sendHeader(fd int, code int32, unique uint64) error {
	var out [16]byte // struct fuse_out_header
	binary.NativeEndian.PutUint32(out[0:], uint32(len(out)))
	binary.NativeEndian.PutUint32(out[4:], uint32(code))
	binary.NativeEndian.PutUint64(out[8:], unique)
	_, err := unix.Write(fd, out[:])
	return err
}
