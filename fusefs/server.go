package fusefs

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/lograte"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/kernel"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
)

// Server serves one mount. Create it with Mount or TakeOver.
type Server struct {
	cfg    Config
	mount  mountpoint.Mount // identity and original path of the mount
	f      *filesystem
	conn   *conn.Conn
	ctx    context.Context // canceled when this Server stops serving
	cancel context.CancelFunc
	done   chan struct{} // closed when the connection has ended and everything is cleaned up
	err    error

	workers     sync.WaitGroup
	stopWorkers context.CancelFunc
	pauseMu     sync.Mutex // serializes pausing and resuming with the start of cleanup

	watchdog *watchdog.Watchdog // or nil
	limits   []kernel.Feature
}

const (
	initTimeout       = 10 * time.Second // for the kernel's INIT request
	disconnectTimeout = time.Second      // for the connection to end after an unmount
	pageOutTimeout    = 2 * time.Second  // for dirty pages, before a lazy unmount
	cleanupTimeout    = 5 * time.Second  // for goroutines that are blocked in remote reads
)

// Mount mounts the filesystem and serves it in the background until it is unmounted, by Unmount or
// externally. It fails with errs.Invalid if cfg is invalid, and with errs.Unavailable if the kernel
// does not complete INIT.
//
// If a dead Server has left its mount on the mount point, Mount continues that mount if it can; see standby.go.
func Mount(cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	if claimed, ok := watchdog.Claim(cfg.MountPoint, cfg.Source); ok {
		s, err := takeOverClaimed(cfg, claimed)
		if err == nil {
			return s, nil
		}
		cfg.Logger.Warn("cannot continue the mount of the previous process; restart the containers that use it",
			"mount", cfg.MountPoint, "reason", err)
	}
	fd, err := conn.Mount(cfg.mountOptions())
	if err != nil {
		return nil, err
	}
	mount, _ := mountpoint.At(cfg.MountPoint)
	s, err := newServer(cfg, fd, mount)
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	s.watch(fd)
	s.f.store.Losses().ResolveMappings(false)
	s.f.subscribe()
	s.conn.Start(withProbes{s.f})
	s.workers.Go(func() { s.f.fs.Start(s.ctx) })
	s.startWorkers()
	defer func() { go s.finish() }() // after offer, which needs the watchdog
	if err := s.awaitInit(); err != nil {
		_ = mountpoint.Detach(cfg.MountPoint)
		return nil, err
	}
	s.offer()
	s.noteLimits()
	s.tune()
	return s, nil
}

// tune prepares a mount that is served for the first time.
func (s *Server) tune() {
	conn.RefusePoll(s.cfg.MountPoint)
	err := conn.RaiseReadAhead(s.cfg.MountPoint, s.cfg.ReadAhead)
	if err != nil && !errors.Is(err, os.ErrPermission) {
		s.cfg.Logger.Info("failed to raise read-ahead; sequential reads will be slower", "error", err)
	}
}

// Cover puts a disconnected mount on the mount point, so that every access fails until Mount or
// mountpoint.DetachStale replaces it. That keeps applications from writing files that the real
// mount would hide. cfg.Store may be nil.
func Cover(cfg Config) error {
	cfg = cfg.withDefaults()
	cfg.ReadOnly = true // see mountpoint.HasReplaceable
	if mountpoint.HasStale(cfg.MountPoint, cfg.Source) {
		return nil // a killed process has left a disconnected mount
	}
	options := cfg.mountOptions()
	options.LoopControl = "" // there is nothing to sync
	fd, err := conn.Mount(options)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

// newServer returns a Server that owns the FUSE connection fd of a mount, unless it fails.
func newServer(cfg Config, fd int, mount mountpoint.Mount) (*Server, error) {
	c, err := conn.New(fd, conn.Config{
		Options: cfg.options(), StoreErr: cfg.StoreErr, Logger: lograte.Limit(cfg.Logger),
	})
	if err != nil {
		return nil, err
	}
	s := &Server{cfg: cfg, mount: mount, conn: c, done: make(chan struct{}), stopWorkers: func() {}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	mounted, ok := mount.Find()
	cfg.mountDevice = mounted.Device
	own := &ownMount{conn: c, public: mount, apart: cfg.Watchdog}
	s.f = newFilesystem(s.ctx, cfg, c, own.openRoot)
	own.inUse = s.f.cache.UsesRoot
	if !ok {
		s.f.log.Warn("the mount is not in /proc/self/mountinfo, so dfs cannot identify the users of history: "+
			"check that /proc is mounted, and mount again", "path", cfg.MountPoint)
	}
	return s, nil
}

// watch starts the watchdog of the connection fd, unless the mount has one or is to have none.
func (s *Server) watch(fd int) {
	if s.cfg.Watchdog && s.watchdog == nil {
		s.watchdog = watchdog.Watch(fd, s.mount, s.cfg.outlivesProcess(), s.cfg.Logger)
	}
}

// close undoes newServer.
func (s *Server) close() {
	s.cancel()
	s.f.cache.Close()
	s.watchdog.Stop()
	s.conn.Close()
}

// startWorkers starts the background work. It runs until the mount ends or stopWorkers is
// called.
func (s *Server) startWorkers() {
	ctx, cancel := context.WithCancel(s.ctx)
	s.stopWorkers = cancel
	s.f.cache.Start(ctx, &s.workers)
	s.workers.Go(func() { s.f.fs.Run(ctx) })
	s.workers.Go(func() { s.f.purges.run(ctx) })
	s.workers.Go(func() { s.f.history.Pins.Run(ctx) })
	s.workers.Go(func() { s.f.evictSurplus(ctx) })
}

// awaitInit waits for the INIT handshake.
func (s *Server) awaitInit() error {
	select {
	case <-s.conn.Ready():
	case <-time.After(initTimeout):
		return errs.New(errs.Unavailable, "mount %s: timed out waiting for INIT", s.cfg.MountPoint)
	}
	select {
	case <-s.conn.Done():
		return errs.Wrap(errs.Unavailable, s.conn.Err(), "mount %s: connection ended during INIT", s.cfg.MountPoint)
	default:
		return nil
	}
}

// finish waits for the connection to end and cleans up.
func (s *Server) finish() {
	<-s.conn.Done()
	s.pauseMu.Lock()
	s.cancel() // unblocks waiting requests, whose callers are gone
	s.pauseMu.Unlock()
	s.conn.Drain()
	s.err = s.f.fs.FinalFlush()
	s.workers.Wait()
	if s.conn.Err() != nil {
		s.err = errs.Wrap(errs.IO, s.conn.Err(), "the mount at %s ended", s.cfg.MountPoint)
	}
	s.close()
	close(s.done)
}

// Wait blocks until the Server has stopped. It returns nil after an unmount or handover, and an
// errs.IO error if the connection failed or queued changes may be lost.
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
	if lazy {
		s.pageOut()
		// The process may exit while files are still open.
		return errors.Join(s.unmountWith(mountpoint.Detach), s.f.fs.FinalFlush())
	}
	if !s.Mounted() {
		return s.awaitDisconnect()
	}
	if err := s.unmountWith(mountpoint.Unmount); err != nil {
		return err
	}
	return s.awaitDisconnect()
}

// unmountWith calls unmount in such a way that a server which is killed meanwhile can exit. Without root, fusermount3
// makes the call. A process without a watchdog may have files open on the mount, whose copies must not be closed.
func (s *Server) unmountWith(unmount func(path string) error) error {
	path := s.currentPath()
	if !s.cfg.Watchdog || os.Geteuid() != 0 {
		return unmount(path)
	}
	return mountpoint.WithoutDescriptors(func() error { return unmount(path) })
}

// Shutdown removes the mount, or detaches it if it is in use. If the store has failed, it cannot serve the
// requests that an unmount would wait for, so Shutdown aborts the mount instead. Unless the mount is
// standalone, it then stays in place as Cover would leave it.
//
// Shutdown logs its error, and returns it. It fails with errs.IO if queued changes may be lost.
func (s *Server) Shutdown(storeFailed bool) (err error) {
	log := s.cfg.Logger.With("mount", s.cfg.MountPoint)
	s.f.fs.StopQueueing()
	if storeFailed {
		log.Warn("aborting the mount; applications must reopen their files")
	}
	if storeFailed && !s.cfg.Standalone {
		if err = s.disconnect(); err == nil {
			err = s.awaitCleanup()
		}
	} else if storeFailed && os.Geteuid() == 0 {
		err = s.Abort()
	} else if err = s.Unmount(false); errors.Is(err, errs.Busy) || err != nil && !tasks.Closed(s.conn.Done()) {
		log.Warn("cannot unmount; detaching the mount", "reason", err)
		err = s.Unmount(true) // it applies the queue even if it cannot detach
	}
	if err != nil && !errors.Is(err, errs.Fenced) { // a fenced mount has logged what it lost
		log.Error("unmount failed", "err", err)
	}
	return err
}

// Disconnect stops serving those who still use the mount after Shutdown, as the end of the process would.
func (s *Server) Disconnect() {
	if !tasks.Closed(s.conn.Done()) && s.disconnect() == nil {
		_ = s.awaitCleanup() // Shutdown has reported what is lost
	}
}

// disconnect aborts the connection without an unmount. Programs that retry a failed call would otherwise write to
// the directory below the mount, and be told that their files are durable.
func (s *Server) disconnect() error {
	abort, err := s.mount.OpenAbort()
	if err != nil { // without root, the control filesystem may be out of reach
		ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
		defer cancel()
		if err = s.conn.Disconnect(ctx); err == nil {
			s.watchdog.Stop() // the watchdog has the connection too
		}
		return err
	}
	defer abort.Close()
	_, err = abort.WriteString("1")
	return err
}

// pageOut writes out the remaining dirty pages before the mount is detached.
func (s *Server) pageOut() {
	ctx, cancel := context.WithTimeout(s.ctx, pageOutTimeout)
	defer cancel()
	if err := s.f.cache.PageOut(ctx); err != nil {
		s.cfg.Logger.Warn("mapped pages were not written out before the unmount", "error", err)
	}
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
	case <-s.conn.Done():
		return s.awaitCleanup()
	case <-time.After(disconnectTimeout):
		return errs.New(errs.Busy,
			"%s is unmounted but still in use, for example by a container that also mounts it", s.cfg.MountPoint)
	}
}

// Abort unmounts by force; calls on open files fail from then on. It requires root.
func (s *Server) Abort() error {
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
	select {
	case <-s.done:
		return s.err
	case <-time.After(cleanupTimeout):
		if !s.cfg.Store.Leases().IsDrained() {
			return s.f.fs.FinalFlush()
		}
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
	conn.Stats
	Nodes, Past int // live and historical nodes that the kernel knows
	Handles     int
}

// Stats returns the current statistics.
func (s *Server) Stats() Stats {
	st := Stats{Stats: s.conn.Stats(), Handles: s.f.handles.count()}
	st.Nodes, st.Past = s.f.nodes.counts()
	return st
}

// RequestCount is the latency histogram of one type of request.
type RequestCount = conn.RequestCount

// LatencyBuckets are the inclusive upper bounds of RequestCount.Buckets.
var LatencyBuckets = conn.LatencyBuckets

// Requests returns a histogram for each type of request that has been served at least once.
func (s *Server) Requests() []RequestCount { return s.conn.Requests() }

// Failures counts the requests that have failed because of the cluster, by the name of the error.
func (s *Server) Failures() map[string]uint64 { return s.conn.Failures() }
