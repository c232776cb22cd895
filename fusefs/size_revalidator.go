package fusefs

import (
	"context"
	"encoding/binary"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/objects"
)

// sizeRevalidator forces the kernel to refetch a file's size after a remote truncation.
//
// The kernel ignores a smaller size in a reply if pages or attributes were invalidated after it
// sent the request. Until the next GETATTR, SEEK_END would return the old size, and reads past the
// new end would return zeros. So after another node truncates a file that is open here, the first
// attribute request waits until a thread of this process has called statx(2) on the file.
//
// That thread may be waiting for a reply when this process is killed. If it shared the descriptor
// of the FUSE connection, the connection would never close and the thread would never exit. It
// therefore has its own descriptor table.
type sizeRevalidator struct {
	mountPoint string
	thread     atomic.Uint32 // ID of the worker thread; 0 if it is not running
	permitted  atomic.Bool   // the thread is running, and may open files by handle
	requests   chan revalidation
}

type revalidation struct {
	ino  ids.Ino
	done chan struct{} // closed once the kernel has the size
}

// revalidateTimeout bounds the wait for a revalidation, which blocks while there is no quorum.
const revalidateTimeout = time.Second

// run serves revalidations until ctx ends. Once it returns, no call on the process's own mount is
// in progress.
func (m *sizeRevalidator) run(ctx context.Context) {
	runtime.LockOSThread()
	if unix.Gettid() == unix.Getpid() { // avoid the main thread, whose descriptors /proc/PID/fd shows
		defer runtime.UnlockOSThread()
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			m.run(ctx)
		}()
		<-ended
		return
	}
	// The thread stays locked, so it exits with the goroutine and the runtime never clones it.
	if unshareDescriptors() != nil {
		return
	}
	m.permitted.Store(mayOpenByHandle())
	defer m.permitted.Store(false)
	m.thread.Store(uint32(unix.Gettid()))
	defer m.thread.Store(0)
	for {
		select {
		case <-ctx.Done():
			return
		case w := <-m.requests:
			m.forceGetattr(w.ino)
			close(w.done)
		}
	}
}

// isCaller reports whether a request comes from the revalidator's thread.
func (m *sizeRevalidator) isCaller(c *caller) bool {
	return c.thread != 0 && c.thread == m.thread.Load()
}

// unshareDescriptors gives the calling thread a private descriptor table, and closes everything in
// it but the standard streams and the Go runtime's poller.
func unshareDescriptors() error {
	if err := unix.Unshare(unix.CLONE_FILES); err != nil {
		return err
	}
	const own = "/proc/thread-self/fd"
	dir, err := unix.Open(own, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	var names []string
	for buf := make([]byte, 4096); ; {
		n, err := unix.ReadDirent(dir, buf)
		if err != nil {
			return err
		}
		if n == 0 {
			break
		}
		_, _, names = unix.ParseDirent(buf[:n], -1, names)
	}
	for _, name := range names {
		link := make([]byte, 64)
		n, _ := unix.Readlink(own+"/"+name, link)
		fd, _ := strconv.Atoi(name)
		if fd > unix.Stderr && fd != dir && !strings.HasPrefix(string(link[:max(n, 0)]), "anon_inode:[event") {
			unix.Close(fd)
		}
	}
	return nil
}

// revalidate waits up to revalidateTimeout for the kernel to refetch a file's size. It returns
// false if the worker is not running.
func (m *sizeRevalidator) revalidate(ino ids.Ino) bool {
	if m.thread.Load() == 0 {
		return false
	}
	limit := time.NewTimer(revalidateTimeout)
	defer limit.Stop()
	w := revalidation{ino, make(chan struct{})}
	select {
	case m.requests <- w:
	case <-limit.C:
		return m.thread.Load() != 0
	}
	select {
	case <-w.done:
	case <-limit.C:
	}
	return true
}

const (
	inoHandle       = 0x81 // FILEID_INO64_GEN: the node ID's high and low words, then the generation
	revalidateTries = 10
)

// mayOpenByHandle reports whether this thread has the capability that open_by_handle_at(2) requires.
// The kernel checks it before it decodes the handle.
func mayOpenByHandle() bool {
	fd, err := unix.OpenByHandleAt(unix.AT_FDCWD, unix.NewFileHandle(inoHandle, make([]byte, 12)), unix.O_PATH|unix.O_CLOEXEC)
	if err == nil {
		unix.Close(fd)
	}
	return err != unix.EPERM && err != unix.ENOSYS
}

// forceGetattr calls statx(2) until the kernel's cached size matches the reply. It requires root.
func (m *sizeRevalidator) forceGetattr(ino ids.Ino) {
	root, err := unix.Open(m.mountPoint, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(root)
	handle := binary.NativeEndian.AppendUint32(nil, uint32(ino>>32))
	handle = binary.NativeEndian.AppendUint32(handle, uint32(ino))
	handle = binary.NativeEndian.AppendUint32(handle, 0)
	file, err := unix.OpenByHandleAt(root, unix.NewFileHandle(inoHandle, handle), unix.O_PATH|unix.O_CLOEXEC)
	if err != nil {
		return
	}
	defer unix.Close(file)
	for range revalidateTries {
		var fresh, cached unix.Statx_t
		if unix.Statx(file, "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_SIZE, &fresh) != nil ||
			unix.Statx(file, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &cached) != nil ||
			fresh.Size == cached.Size {
			return
		}
	}
}

// remoteChanges tracks other nodes' changes to an open file. Times are hlc.Timestamps.
type remoteChanges struct {
	last         atomic.Int64 // latest remote change
	lastTruncate atomic.Int64 // latest remote truncation
	// sizeKnownAt is the latest time for which the kernel has the file's size; 0 if unknown.
	sizeKnownAt   atomic.Int64
	revalidatedAt atomic.Int64 // ctime in the latest reply to the revalidator
	// missed counts the times that a truncation may have gone unreported since the kernel got the
	// size.
	missed atomic.Int32
	unread atomic.Bool // the file is new, and its remote shard reports no changes to it yet
	locked lockedPages
	cuts   sizeCuts
}

// sizeMayBeStale reports whether the kernel's cached size may be too large.
func (c *remoteChanges) sizeMayBeStale() bool {
	return c.lastTruncate.Load() > c.sizeKnownAt.Load() || c.missed.Load() > 0
}

// recordRemoteChange records that another node changed a file. It ignores files that are not open,
// whose next lookup refreshes the size.
func (p *pageInvalidator) recordRemoteChange(n *node, at hlc.Timestamp, truncated bool) {
	if !p.nodes.isOpen(n) {
		return
	}
	c := &n.mutableFile().remote
	if int64(at) < c.last.Load() || int64(at) == c.lastTruncate.Load() { // out of order or repeated
		if truncated {
			c.missed.Add(1)
		}
		return
	}
	c.last.Store(int64(at))
	if truncated {
		if !c.sizeMayBeStale() && int64(at) > c.sizeKnownAt.Load() {
			c.sizeKnownAt.Store(int64(at) - 1)
		}
		c.lastTruncate.Store(int64(at))
	}
}

// revalidateSize returns once the kernel's cached size reflects all truncations applied before the
// call.
func (p *pageInvalidator) revalidateSize(ctx context.Context, n *node) {
	c := &n.file().remote
	if !c.sizeMayBeStale() || n.kernel.invalidateMu.lock(ctx) != nil {
		return
	}
	defer n.kernel.invalidateMu.unlock()
	truncated, missed := c.lastTruncate.Load(), c.missed.Load()
	if !c.sizeMayBeStale() || !p.revalidator.revalidate(n.ino) {
		return // already revalidated, or the worker is stopped for a pause and the size stays stale
	}
	c.sizeKnownAt.Store(max(truncated, c.revalidatedAt.Load()))
	c.missed.Add(-missed)
}

// preTruncateState returns the state that matches the kernel's cached file size if the file has
// been truncated remotely since, and otherwise nil.
//
// A read that starts after the truncation is acknowledged waits for the new size (beforeAttrReply).
// So a READ that arrives earlier is concurrent with the truncation and may be ordered before it.
// Given the current contents, the kernel would instead cut or zero-pad them to the old size.
func (p *pageInvalidator) preTruncateState(n *node) index.Reader {
	u := n.file()
	known := hlc.Timestamp(u.remote.sizeKnownAt.Load())
	if known == 0 || !u.remote.sizeMayBeStale() || u.openRuns.Load() > 0 || p.revalidator.thread.Load() == 0 ||
		u.remote.missed.Load() > 0 || !p.store.Retained().Has(known) || !p.reads.intact(n.ino, known) {
		return nil // in particular, a local writer must see its own writes
	}
	p.markStale(n.ino) // this read puts stale pages in the cache
	sub := p.store.DataShard(n.ino)
	state := p.store.Before(sub, known+1)
	if next := hlc.Timestamp(u.remote.revalidatedAt.Load()); next > known { // the kernel has either size
		later := p.store.Before(sub, next+1)
		a, _ := objects.Stat(state, n.ino)
		if b, _ := objects.Stat(later, n.ino); b.Size > a.Size {
			return later
		}
	}
	return state
}
