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
)

// measurer has the kernel ask how long a file is.
//
// From an answer the kernel does not take that a file is shorter if it was told to forget pages or attributes since it has asked. It would
// say the old length to who seeks to the end, and give zeros to who reads there, until somebody asks again. So when another node has cut a
// file that is open here, the first who asks after that is answered when the kernel has asked once more: a thread of this process sees
// to that, as any program could.
//
// Such a thread may wait for an answer of this process when that is killed. If it had the connection to the kernel open, as all others do,
// that would never end, and neither would it. So it has descriptors of its own.
type sizeRevalidator struct {
	mountPoint string
	thread     atomic.Uint32 // 0: there is none
	requests   chan revalidation
}

type revalidation struct {
	ino  ids.Ino
	done chan struct{} // closed when the kernel knows
}

// measurePatience is for how long who asks waits for the kernel to ask, which may take as long as there is no majority.
const revalidateTimeout = time.Second

// run works until ctx ends. After that the process does not wait for itself any more.
func (m *sizeRevalidator) run(ctx context.Context) {
	runtime.LockOSThread()
	if unix.Gettid() == unix.Getpid() { // what this thread has open is what /proc shows of the process
		defer runtime.UnlockOSThread()
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			m.run(ctx)
		}()
		<-ended
		return
	}
	// The thread is locked for good: it ends with the goroutine, and the scheduler makes no other from it.
	if unshareDescriptors() != nil {
		return
	}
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

// isCaller reports whether a request is the measurer's own.
func (m *sizeRevalidator) isCaller(c *caller) bool {
	return c.thread != 0 && c.thread == m.thread.Load()
}

// ownDescriptors gives the calling thread descriptors of its own, and closes all but those that the Go scheduler uses on any thread.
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

// ask returns when the kernel has asked for the length of a file. It reports false if nobody can see to that now.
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
	inoHandle       = 0x81 // FILEID_INO64_GEN: the kernel's number in two words, the upper one first, and its generation
	revalidateTries = 10
)

// measure has the kernel ask until it has taken the length from an answer. Only root can have that done.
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
			unix.Statx(file, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &cached) != nil || fresh.Size == cached.Size {
			return
		}
	}
}

// changes are when others have changed a file, in the time of operations.
type remoteChanges struct {
	last         atomic.Int64 // when they did
	lastTruncate atomic.Int64 // when they truncated it
	// known is the last moment of which the kernel knows how long the file was; 0: there may be none. What was a cut after that leaves it in doubt.
	sizeKnownAt   atomic.Int64
	revalidatedAt atomic.Int64 // of which the measurer was told
}

// doubtful says that the kernel may take the file to be longer than it is.
func (c *remoteChanges) sizeMayBeStale() bool { return c.lastTruncate.Load() > c.sizeKnownAt.Load() }

// changed notes that others have changed a file. Of what is not open the kernel is told when it looks the name up.
func (p *pageInvalidator) recordRemoteChange(n *node, at hlc.Timestamp, truncated bool) {
	if !p.f.nodes.isOpen(n) {
		return
	}
	c := &n.mutableFile().remote
	c.last.Store(int64(at))
	if truncated {
		if !c.sizeMayBeStale() {
			c.sizeKnownAt.Store(int64(at) - 1)
		}
		c.lastTruncate.Store(int64(at))
	}
}

// shorten returns when the kernel does not take a file to be longer than it was when it was called.
func (p *pageInvalidator) revalidateSize(ctx context.Context, n *node) {
	c := &n.file().remote
	if !c.sizeMayBeStale() || n.kernel.invalidateMu.lock(ctx) != nil {
		return
	}
	defer n.kernel.invalidateMu.unlock()
	truncated := c.lastTruncate.Load()
	if !c.sizeMayBeStale() || !p.revalidator.revalidate(n.ino) {
		return // somebody else has seen to it, or the doubt stays: the mount is about to pause, or has just gone on
	}
	c.sizeKnownAt.Store(max(truncated, c.revalidatedAt.Load()))
}

// uncut returns the contents of a file as they were when the kernel learnt how long it is, or nil if it has not been cut since. Who begins to read
// after a cut was acknowledged has the kernel ask for the length, and is answered when it knows (told). So what is read before was asked for before, and is
// answered as if it had been read then: of what is there now the kernel would show as much as the file was long, and zeros behind its end.
func (p *pageInvalidator) preTruncateState(n *node) index.Reader {
	u := n.file()
	known := hlc.Timestamp(u.remote.sizeKnownAt.Load())
	if known == 0 || !u.remote.sizeMayBeStale() || u.openRuns.Load() > 0 || p.revalidator.thread.Load() == 0 || !p.f.store.Kept().Has(known) ||
		!p.f.intact(n.ino, known) {
		return nil // who writes here too has to find that
	}
	p.markStale(n.ino) // the kernel has old pages now
	return p.f.store.Before(p.f.store.DataShard(n.ino), known+1)
}
