package fusefs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime/debug"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
)

// Server serves one mount. Create it with Mount or TakeOver.
type Server struct {
	cfg    Config
	mount  mountpoint.Mount // identity and original path of the mount
	f      *filesystem
	loop   *loop
	fd     int
	ctx    context.Context // canceled when this Server stops serving
	cancel context.CancelFunc
	done   chan struct{} // closed when the connection has ended and everything is cleaned up
	err    error

	workers     sync.WaitGroup
	stopWorkers context.CancelFunc
	pauseMu     sync.Mutex // serializes pausing and resuming with the start of cleanup

	unreadable []byte // a PROT_NONE page; see extendSize
	unwatch    func() // stops the watchdog

	missedOps bool // see Handover.Suspended
	newOwner  bool // the mount has come from a stand-in, or has gone to one
}

const (
	initTimeout       = 10 * time.Second // for the kernel's INIT request
	disconnectTimeout = time.Second      // for the connection to end after an unmount
	cleanupTimeout    = 5 * time.Second  // for goroutines that are blocked in remote reads
)

// Mount mounts the filesystem and serves it in the background until it is unmounted, by Unmount or
// externally. It fails with errs.Invalid if cfg is invalid, and with errs.Unavailable if the kernel
// does not complete INIT.
func Mount(cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	fd, err := openMount(&cfg)
	if err != nil {
		return nil, err
	}
	s := newServer(cfg, fd)
	s.mount, _ = mountpoint.At(cfg.MountPoint)
	if cfg.serve != nil {
		return s, cfg.serve(s)
	}
	if err := s.connect(); err != nil {
		return nil, err
	}
	s.registerCallbacks()
	s.loop.start()
	s.workers.Go(func() { s.f.locks.run(s.ctx) })
	s.startWorkers()
	go s.finish()
	if err := s.awaitInit(); err != nil {
		_ = mountpoint.Detach(cfg.MountPoint)
		return nil, err
	}
	refusePoll(cfg.MountPoint)
	if err := raiseReadAhead(cfg.MountPoint); err != nil && !errors.Is(err, os.ErrPermission) {
		cfg.Logger.Info("failed to raise read-ahead; sequential reads will be slower", "error", err)
	}
	return s, nil
}

// newServer returns a Server that owns the FUSE connection fd.
func newServer(cfg Config, fd int) *Server {
	s := &Server{cfg: cfg, fd: fd, done: make(chan struct{}), stopWorkers: func() {}, unwatch: func() {}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.f = newFilesystem(s.ctx, cfg)
	return s
}

// connect creates the request loop and wires the filesystem's components to it and to the kernel.
func (s *Server) connect() (err error) {
	s.loop = newLoop(s.fd, fuse.NewProtocolServer(s.f, s.options()))
	s.unreadable, err = unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return errs.Wrap(errs.IO, err, "reserve a page")
	}
	f, l := s.f, s.loop
	if s.cfg.StoreErr != nil {
		l.storeErr = s.cfg.StoreErr
	}
	mounted, ok := s.mount.Find() // a live upgrade does not pass the device on
	if !ok {
		f.log.Warn("the mount is not in /proc/self/mountinfo, so dfs cannot identify the users of history: "+
			"check that /proc is mounted, and mount again", "path", s.cfg.MountPoint)
	}
	f.device = mounted.Device

	// Requests, from the loop to the filesystem.
	l.onInit, l.onRequest, l.onWriteReceived = f.onInit, f.attrLeases.dentries.onRequest, f.onWriteReceived
	l.canServeInline, l.tryWrite, l.begin = f.canServeInline, f.tryWrite, f.begin
	l.publish, l.watch, l.hasOutage = f.store.Publish, f.watch, func() bool { return vfs.HasOutage(f.store) }
	l.onKilled, l.log = func() { f.interrupted.Add(1) }, f.log.Warn

	// Scheduling, from the filesystem to the loop.
	f.willWait, f.follower.willWait, f.attrLeases.dentries.beforeSleep = l.detachAll, l.detachAll, l.detachAll
	f.readBarrier, f.pages.isDetached = l.readBarrier, l.isDetached

	// Notifications and system calls, from the components to the kernel.
	f.pages.notifyInvalidate, f.pages.dropRange, f.pages.extendSize = s.invalidatePages, s.invalidateRange, s.extendSize
	f.pages.invalidateAttr = s.invalidateAttr
	f.pages.revalidator.openRoot = func() (int, error) { return s.mount.OpenRoot() }
	f.attrLeases.invalidate, f.attrLeases.onUnknown = s.invalidateAttr, f.pages.markStale
	f.writeback.openRoot, f.follower.openRoot = s.openRoot, s.openRoot
	f.reaper.prune = s.pruneNodes
	f.invalidateNode = func(id nodeID) error { return s.invalidateNodePages(id, 0) }
	if t := f.notifier; t != nil {
		t.invalidateAttr, t.invalidateEntry, t.onUnknown = s.invalidateAttr, s.invalidateEntry, f.pages.markStale
		f.pages.cache = true
	}

	if s.cfg.Watchdog {
		s.unwatch = watchdog.Watch(s.fd, s.mount, s.cfg.Logger)
	}
	return nil
}

// registerCallbacks subscribes to the Store's events.
func (s *Server) registerCallbacks() {
	store := s.cfg.Store
	store.OnAcknowledge(s.f.attrLeases.onAcknowledge) // must precede the first lease
	store.OnApply(s.f.onApply)
	s.f.loadRefusals()
}

// startWorkers starts the components' goroutines. They run until the mount ends or stopWorkers is
// called.
func (s *Server) startWorkers() {
	ctx, cancel := context.WithCancel(s.ctx)
	s.stopWorkers = cancel
	s.f.pages.revalidator.start()
	runs := []func(ctx context.Context){
		s.f.reaper.run, s.f.pages.run, s.f.pages.revalidator.run, s.f.atimes.run, s.f.closes.run, s.f.coalescer.run,
		s.f.writeback.run, s.f.follower.run, s.f.readNewFiles, s.f.watchPurges,
	}
	runs = append(runs, s.f.history.Pins.Run)
	if s.f.notifier != nil {
		runs = append(runs, s.f.notifier.run)
	}
	for _, run := range runs {
		s.workers.Go(func() { run(ctx) })
	}
}

// options returns the settings that go-fuse negotiates in INIT.
func (s *Server) options() *fuse.MountOptions {
	return &fuse.MountOptions{
		MaxWrite: maxIO, MaxBackground: 128, EnableAcl: true, EnableLocks: true, IDMappedMount: true,
		// go-fuse logs only malformed requests, which matter only for debugging.
		Logger: slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
		PanicHandler: func(v any) fuse.Status {
			s.cfg.Logger.Error("request handler panicked; returning EIO", "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
			return fuse.EIO
		},
		DisabledCapabilities: fuse.CAP_PASSTHROUGH | fuse.CAP_NO_OPEN_SUPPORT,
		ExtraCapabilities: fuse.CAP_ATOMIC_O_TRUNC | fuse.CAP_HANDLE_KILLPRIV_V2 | fuse.CAP_DONT_MASK |
			fuse.CAP_SETXATTR_EXT | fuse.CAP_READDIRPLUS_AUTO | fuse.CAP_ASYNC_DIO |
			fuse.CAP_DIRECT_IO_ALLOW_MMAP | fuse.CAP_EXPORT_SUPPORT,
	}
}

// awaitInit waits for the INIT handshake.
func (s *Server) awaitInit() error {
	select {
	case <-s.loop.ready:
	case <-time.After(initTimeout):
		return errs.New(errs.Unavailable, "mount %s: timed out waiting for INIT", s.cfg.MountPoint)
	}
	select {
	case <-s.loop.done:
		return errs.Wrap(errs.Unavailable, s.loop.err, "mount %s: connection ended during INIT", s.cfg.MountPoint)
	default:
		return nil
	}
}

// finish waits for the connection to end and cleans up.
func (s *Server) finish() {
	<-s.loop.done
	s.pauseMu.Lock()
	s.cancel() // unblocks waiting requests, whose callers are gone
	s.pauseMu.Unlock()
	s.loop.drain()
	s.f.coalescer.finalFlush()
	s.workers.Wait()
	s.f.attrLeases.close()
	if s.loop.err != nil {
		s.err = errs.Wrap(errs.IO, s.loop.err, "the mount at %s ended", s.cfg.MountPoint)
	}
	s.unwatch()
	unix.Close(s.fd)
	_ = unix.Munmap(s.unreadable)
	close(s.done)
}

// Wait blocks until the Server has stopped. It returns nil after an unmount or handover, and an
// errs.IO error if the connection failed.
func (s *Server) Wait() error {
	<-s.done
	return s.err
}

// Done returns a channel that is closed when Wait would return.
func (s *Server) Done() <-chan struct{} { return s.done }

// Unmount unmounts the filesystem. It fails with errs.Busy while the mount is in use, unless lazy
// is set: then the mount is detached immediately and keeps serving its current users. A container's
// copy of the mount survives either way.
func (s *Server) Unmount(lazy bool) error {
	s.loop.giveUpRepair()
	if lazy {
		s.f.writeback.finalFlush(s.ctx)
		defer s.f.coalescer.finalFlush() // the process may exit while files are still open
		return mountpoint.Detach(s.currentPath())
	}
	if !s.Mounted() {
		return s.awaitDisconnect()
	}
	if err := mountpoint.Unmount(s.currentPath()); err != nil {
		return err
	}
	return s.awaitDisconnect()
}

// Mounted reports whether the mount is in this process's mount table. It may be false even though
// Unmount returned errs.Busy, if a detached mount is still in use.
func (s *Server) Mounted() bool {
	_, there := s.mount.Find()
	return there
}

// awaitDisconnect waits for the connection of a detached mount to end. That may never happen: files
// can stay open after umount -l, and a container can have its own copy of the mount.
func (s *Server) awaitDisconnect() error {
	select {
	case <-s.loop.done:
		return s.awaitCleanup()
	case <-time.After(disconnectTimeout):
		return errs.New(errs.Busy,
			"%s is unmounted but still in use, for example by a container that also mounts it", s.cfg.MountPoint)
	}
}

// Abort unmounts by force; calls on open files fail from then on. It requires root.
func (s *Server) Abort() error {
	s.loop.giveUpRepair()
	if !s.Mounted() {
		return s.awaitDisconnect()
	}
	if err := mountpoint.Abort(s.currentPath()); err != nil {
		return err
	}
	return s.awaitCleanup()
}

// awaitCleanup is Wait with a timeout, because a remote read may block until the Store is closed.
func (s *Server) awaitCleanup() error {
	if s.cfg.Store.Local() {
		return s.Wait()
	}
	select {
	case <-s.done:
		return s.err
	case <-time.After(cleanupTimeout):
		return nil
	}
}

// currentPath returns the mount's path, which may have changed since Mount.
func (s *Server) currentPath() string {
	if now, ok := s.mount.Find(); ok {
		return now.Path
	}
	return s.cfg.MountPoint
}

// Stats holds the counters and gauges of a mount.
type Stats struct {
	Inline, Detached uint64 // requests served inline; requests served detached or asynchronously
	Interrupted      uint64 // requests that ended with EINTR
	Nodes, Past      int    // live and historical nodes that the kernel knows
	Handles          int
}

// Stats returns the current statistics.
func (s *Server) Stats() Stats {
	st := Stats{Interrupted: s.f.interrupted.Load(), Handles: s.f.handles.count()}
	if s.loop != nil {
		st.Inline, st.Detached = s.loop.inlineCount.Load(), s.loop.detachedCount.Load()
	}
	st.Nodes, st.Past = s.f.nodes.counts()
	return st
}
