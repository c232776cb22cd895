package fusefs

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/mountpoint"
	"dfs/internal/retention"
	"dfs/internal/watchdog"
)

// Server is one mount.
type Server struct {
	cfg    Config
	mount  mountpoint.Mount // as it was at first
	f      *filesystem
	loop   *loop
	fd     int
	ctx    context.Context // ends when nobody serves the mount here any more
	cancel context.CancelFunc
	done   chan struct{} // closed when the connection has ended and everything is cleaned up
	err    error

	workers     sync.WaitGroup
	stopWorkers context.CancelFunc
	pauseMu     sync.Mutex // held while the mount begins to pause or goes on: it is not cleaned up meanwhile, and afterwards neither happens

	unreadable []byte // a page, see lengthen
	unwatch    func() // stops the watchdog
}

const (
	initTimeout       = 10 * time.Second // for the kernel to greet us
	disconnectTimeout = time.Second      // for the end of a mount that is not to be seen any more
)

// Mount mounts the filesystem and serves it until it is unmounted, by Unmount or by anyone else.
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
		cfg.Logger.Info("read-ahead stays at the kernel's default; sequential reads are slower", "error", err)
	}
	return s, nil
}

// newServer returns a Server for a connection to the kernel, of which it owns the descriptor.
func newServer(cfg Config, fd int) *Server {
	s := &Server{cfg: cfg, fd: fd, done: make(chan struct{}), stopWorkers: func() {}, unwatch: func() {}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.f = newFilesystem(s.ctx, cfg)
	s.f.pages, s.f.prune = newPageInvalidator(s.f, s.invalidatePages), s.pruneNodes
	return s
}

// connect puts filesystem and loop together.
func (s *Server) connect() (err error) {
	s.loop = newLoop(s.fd, fuse.NewProtocolServer(s.f, s.options()))
	if s.unreadable, err = unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON); err != nil {
		return errs.Wrap(errs.IO, err, "reserve a page")
	}
	s.loop.canServeInline, s.loop.tryWrite, s.loop.onRequest = s.f.canServeInline, s.f.tryWrite, s.f.attrLeases.dentries.onRequest
	s.f.pages.extendSize, s.f.pages.isDetached = s.extendSize, s.loop.isDetached
	s.f.writeback.openRoot, s.f.follower.openRoot = s.openRoot, s.openRoot
	s.f.attrLeases.dentries.beforeSleep, s.f.willWait = s.loop.detachAll, s.loop.detachAll
	s.loop.onWriteReceived, s.f.readBarrier = s.f.onWriteReceived, s.loop.readBarrier
	s.loop.begin, s.loop.onKilled = s.f.begin, func() { s.f.interrupted.Add(1) }
	s.loop.log, s.loop.onInit = s.f.throttled.warn, s.f.onInit
	s.f.attrLeases.invalidate, s.f.attrLeases.onUnknown = s.invalidateAttr, s.f.pages.markStale
	if s.cfg.Cache > 0 {
		t := newNotifier(s.f.nodes, s.cfg.Store.Self())
		t.invalidateAttr, t.onUnknown, t.invalidateEntry = s.invalidateAttr, s.f.pages.markStale, s.invalidateEntry
		s.f.notifier = t
	}
	if s.cfg.Watchdog {
		s.unwatch = watchdog.Watch(s.fd, s.mount, s.cfg.Logger)
	}
	return nil
}

// heed has the Store tell of what happens.
func (s *Server) registerCallbacks() {
	store := s.cfg.Store
	store.OnAcknowledge(s.f.attrLeases.onAcknowledge) // before the kernel is told anything that these take back
	store.OnApply(s.f.onApply)
	store.OnSweep(func(urgent bool) retention.Pins { return s.f.pins.collect(store.Physical(), urgent) })
	s.f.loadRefusals()
}

// help starts what works beside the requests, until the mount is gone or endHelpers is called.
func (s *Server) startWorkers() {
	ctx, cancel := context.WithCancel(s.ctx)
	s.stopWorkers = cancel
	runs := []func(ctx context.Context){
		s.f.reaper.run, s.f.pages.run, s.f.pages.revalidator.run, s.f.atimes.run, s.f.closes.run, s.f.coalescer.run,
		s.f.writeback.run, s.f.follower.run,
	}
	if s.f.notifier != nil {
		runs = append(runs, s.f.notifier.run)
	}
	for _, run := range runs {
		s.workers.Go(func() { run(ctx) })
	}
}

// options are what go-fuse tells the kernel in INIT.
func (s *Server) options() *fuse.MountOptions {
	return &fuse.MountOptions{
		MaxWrite: maxIO, MaxBackground: 128, EnableAcl: true, EnableLocks: true, IDMappedMount: true,
		// go-fuse's own messages are about requests that make no sense; they are for debugging.
		Logger: slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
		PanicHandler: func(v any) fuse.Status {
			s.cfg.Logger.Error("a request failed on a broken invariant", "panic", fmt.Sprint(v), "stack", stack())
			return fuse.EIO
		},
		DisabledCapabilities: fuse.CAP_PASSTHROUGH | fuse.CAP_NO_OPEN_SUPPORT,
		ExtraCapabilities: fuse.CAP_ATOMIC_O_TRUNC | fuse.CAP_HANDLE_KILLPRIV_V2 | fuse.CAP_DONT_MASK | fuse.CAP_SETXATTR_EXT |
			fuse.CAP_READDIRPLUS_AUTO | fuse.CAP_ASYNC_DIO | fuse.CAP_DIRECT_IO_ALLOW_MMAP | fuse.CAP_EXPORT_SUPPORT,
	}
}

// greeted waits until the kernel and we have agreed on the protocol.
func (s *Server) awaitInit() error {
	select {
	case <-s.loop.ready:
	case <-time.After(initTimeout):
		return errs.New(errs.Unavailable, "the kernel does not talk to the mount at %s", s.cfg.MountPoint)
	}
	select {
	case <-s.loop.done:
		return errs.Wrap(errs.Unavailable, s.loop.err, "the mount at %s ended before it began", s.cfg.MountPoint)
	default:
		return nil
	}
}

// finish cleans up when the connection has ended.
func (s *Server) finish() {
	<-s.loop.done
	s.pauseMu.Lock()
	s.cancel() // requests that wait: nobody waits for their answers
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

// Wait returns when the filesystem is not mounted any more. Its error says if that was not by unmounting.
func (s *Server) Wait() error {
	<-s.done
	return s.err
}

// Done is closed when Wait would return.
func (s *Server) Done() <-chan struct{} { return s.done }

// Unmount takes the mount away. It fails with errs.Busy while somebody uses it, unless lazy is set: then it
// disappears from the tree at once, and who uses it keeps it until they let go. A container keeps what it has mounted either way.
func (s *Server) Unmount(lazy bool) error {
	if lazy {
		s.f.writeback.finalFlush()
		defer s.f.coalescer.finalFlush() // the process may end while somebody still has files open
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

// Mounted reports whether the mount is to be seen. After Unmount has failed with errs.Busy it may be gone from here, see detached.
func (s *Server) Mounted() bool {
	_, there := s.mount.Find()
	return there
}

// detached waits for the end of a mount that is not to be seen any more. It may still be in use, for ever: by who had files open at
// an umount -l, or by a container, which has mounts of its own.
func (s *Server) awaitDisconnect() error {
	select {
	case <-s.loop.done:
		return s.Wait()
	case <-time.After(disconnectTimeout):
		return errs.New(errs.Busy, "%s is unmounted, but somebody still uses it, such as a container that has it mounted too", s.cfg.MountPoint)
	}
}

// Abort takes the mount away, from who uses it too: their calls fail from now on. Only root can do that.
func (s *Server) Abort() error {
	if !s.Mounted() {
		return s.awaitDisconnect()
	}
	if err := mountpoint.Abort(s.currentPath()); err != nil {
		return err
	}
	return s.Wait()
}

// place returns where the mount is now.
func (s *Server) currentPath() string {
	if now, ok := s.mount.Find(); ok {
		return now.Path
	}
	return s.cfg.MountPoint
}

// Stats counts what the mount has done.
type Stats struct {
	Inline, Apart uint64 // requests answered at once, and such that might have to wait
	Interrupted   uint64 // callers that gave up
	Nodes, Past   int    // inodes that the kernel knows
	Handles       int
}

// Stats returns the present counts.
func (s *Server) Stats() Stats {
	st := Stats{Interrupted: s.f.interrupted.Load(), Handles: s.f.handles.count()}
	if s.loop != nil {
		st.Inline, st.Apart = s.loop.inlineCount.Load(), s.loop.detachedCount.Load()
	}
	st.Nodes, st.Past = s.f.nodes.counts()
	return st
}

// pruneNodes makes the kernel forget inodes that nobody uses. Kernels before 6.18 do not know how.
func (s *Server) pruneNodes(inos []ids.Ino) {
	numbers := s.f.nodes.nodeIDs(inos)
	msg := make([]byte, outHeaderSize+16, outHeaderSize+16+8*len(numbers))
	binary.NativeEndian.PutUint32(msg[4:], notifyPrune)
	binary.NativeEndian.PutUint32(msg[outHeaderSize:], uint32(len(numbers)))
	for _, n := range numbers {
		msg = binary.NativeEndian.AppendUint64(msg, n)
	}
	binary.NativeEndian.PutUint32(msg[0:], uint32(len(msg)))
	_, _ = unix.Write(s.fd, msg)
}

// lengthen has the kernel take a file to be at least so long. The one message that says so comes with bytes for the kernel's pages, and
// must not: a write may be on its way from there, and would carry these instead of its own. So the last byte is one that cannot be
// read: the kernel notes the length first, and then leaves its pages alone (fuse_notify_store in Linux's fs/fuse/dev.c).
func (s *Server) extendSize(ino ids.Ino, size int64) error {
	var msg [outHeaderSize + 24]byte
	binary.NativeEndian.PutUint32(msg[0:], uint32(len(msg)+1))
	binary.NativeEndian.PutUint32(msg[4:], notifyStore)
	binary.NativeEndian.PutUint64(msg[outHeaderSize:], uint64(ino))
	binary.NativeEndian.PutUint64(msg[outHeaderSize+8:], uint64(size-1))
	binary.NativeEndian.PutUint32(msg[outHeaderSize+16:], 1)
	_, err := unix.Writev(s.fd, [][]byte{msg[:], s.unreadable[:1]})
	if err == unix.EFAULT {
		return nil
	}
	return err
}

// invalidate makes the kernel forget a file's attributes, and its pages from an offset on. It must not be called by a reader of requests, but
// only by who answers one apart: the kernel may wait for a page whose READ is not answered yet.
func (s *Server) invalidatePages(ino ids.Ino, from int64) error {
	msg := invalidation(nodeID(ino), from)
	_, err := unix.Write(s.fd, msg[:])
	if err == unix.ENOENT || err == unix.ENODEV { // it has none, or is gone
		return nil
	}
	return err
}

// invalidateAttr makes the kernel forget the attributes of an inode, and its access control list. That waits for nothing. It
// reports whether the kernel knows the inode.
func (s *Server) invalidateAttr(id nodeID) bool {
	msg := invalidation(id, -1)
	return writeDevice(s.fd, msg[:]) != unix.ENOENT
}

// dropName makes the kernel look a name up again. If what it led to is not there any more, the kernel gives up all that it has
// below it, mounts included. It waits for the lock of the directory, which may take as long as any call there.
func (s *Server) invalidateEntry(parent uint64, name string, moved bool) {
	msg := make([]byte, outHeaderSize+16, outHeaderSize+16+len(name)+1)
	binary.NativeEndian.PutUint32(msg[0:], uint32(cap(msg)))
	binary.NativeEndian.PutUint32(msg[4:], notifyInvalEntry)
	binary.NativeEndian.PutUint64(msg[outHeaderSize:], parent)
	binary.NativeEndian.PutUint32(msg[outHeaderSize+8:], uint32(len(name)))
	if !moved {
		binary.NativeEndian.PutUint32(msg[outHeaderSize+12:], expireOnly)
	}
	_, _ = unix.Write(s.fd, append(append(msg, name...), 0)) // ENOENT: it has no such name
}

// invalidation makes the kernel forget the attributes of an inode, and the pages from an offset on if that is not negative.
func invalidation(id nodeID, offset int64) (msg [outHeaderSize + 24]byte) {
	binary.NativeEndian.PutUint32(msg[0:], uint32(len(msg)))
	binary.NativeEndian.PutUint32(msg[4:], notifyInvalInode)
	binary.NativeEndian.PutUint64(msg[outHeaderSize:], uint64(id))
	binary.NativeEndian.PutUint64(msg[outHeaderSize+8:], uint64(offset))
	return msg
}
