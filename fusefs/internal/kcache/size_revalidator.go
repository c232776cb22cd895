package kcache

import (
	"context"
	"encoding/binary"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/mountpoint"
	"dfs/namespace"
)

// sizeRevalidator tells the kernel that a file which is open here has shrunk on another mount. The
// reply to a GETATTR or LOOKUP cannot do that, for two reasons:
//
//   - The kernel ignores the reply if pages or attributes were invalidated, or a write completed,
//     after the kernel sent the request. SEEK_END would return the old size, and reads past the
//     new end would return zeros.
//   - If the kernel accepts the smaller size, it zeroes the cached page after the new end, without
//     the inode's lock. A write(2) that has just filled that page then sends zeros in place of the
//     program's bytes (fuse_change_attributes and fuse_fill_write_pages in Linux's fs/fuse).
//
// The kernel always accepts the reply to a SETATTR, and does so under the inode's lock. So a thread
// of this process calls chown(2) on the file, with arguments that change nothing, and the mount
// puts the size into the reply. That is a revalidation. Until then, the mount makes the kernel
// ignore the size in other replies (beforeAttrReply). If the program that is waiting for the size
// holds the inode's lock itself, chown(2) would deadlock, and the thread calls statx(2) instead.
//
// Such a thread may be waiting for a reply when this process is killed. The wait ends only when the
// FUSE connection closes, and a shared descriptor table would keep the connection open until the
// thread had exited. So each thread has a descriptor table of its own, unless a sandbox forbids that.
type sizeRevalidator struct {
	openRoot  atomic.Pointer[func() (int, error)] // opens the mount's root with O_PATH; a Probe may replace it
	markStale func(ids.Ino)
	requests  chan *revalidation
	starved   chan struct{} // signals that all threads are busy
	threads   sync.Map      // from the ID of each thread to its *revalidation, which is nil while it is idle
	running   atomic.Bool   // revalidations are served; they are not during a pause
	byName    atomic.Bool   // this process may not open files by handle
}

// A revalidation is one attempt to give the kernel the size of a file.
type revalidation struct {
	n         *Inode
	inodeHeld bool          // the waiting program may hold the inode's lock
	done      chan struct{} // closed when the revalidation has ended
	way       openWay
	// instead, if set, is another call that needs such a thread; see truncation.go. It gets a
	// descriptor of the file. inodeLock is set if the call is that of lockInode.
	instead   func(file int)
	inodeLock *inodeLock
	// kernelSize is the size that the kernel had after it last ignored the reply to a statx(2).
	kernelSize atomic.Int64
	// chowning is the thread that calls chown(2), once it is about to.
	chowning atomic.Uint32
	// hasInodeLock is set once the SETATTR has arrived, whose reply the kernel cannot ignore.
	hasInodeLock atomic.Bool

	mu     sync.Mutex
	locked bool // the revalidation holds n.invalidateMu, so nothing else changes the kernel's size
	ended  bool
	// truncated and asked are the values of remoteChanges from before the size was read. A later
	// truncation needs another revalidation.
	truncated int64
	asked     int32
	// sent is the state in the latest reply, if there has been one.
	sent *contents.Attr
}

// An openWay says how a revalidation may open its file.
type openWay int

const (
	byHandleOrName openWay = iota
	onlyByHandle           // which sends no request about the file, and fails without root
)

const (
	// starvedAfter is how long a revalidation waits for a free thread before the mount starts
	// another thread. A thread waits for its inode's lock, which a write to a group that is down
	// can hold for ever. The files of other groups must not wait for that thread.
	starvedAfter = 50 * time.Millisecond
	// revalidateTimeout bounds the wait for a revalidation, which blocks while there is no quorum.
	revalidateTimeout = time.Second
	revalidateTries   = 100 // each concurrent reply can make the kernel ignore the reply to a statx(2)
)

func newSizeRevalidator(openRoot func() (int, error), markStale func(ids.Ino)) *sizeRevalidator {
	m := &sizeRevalidator{markStale: markStale, requests: make(chan *revalidation), starved: make(chan struct{}, 1)}
	m.openRoot.Store(&openRoot)
	return m
}

// start makes revalidations wait for run, which must follow.
func (m *sizeRevalidator) start() { m.running.Store(true) }

// run serves revalidations until ctx ends. Once it returns, no call on the process's own mount is
// in progress.
func (m *sizeRevalidator) run(ctx context.Context) {
	var threads sync.WaitGroup
	defer threads.Wait()
	defer m.running.Store(false)
	for ctx.Err() == nil {
		threads.Go(func() { m.serve(ctx) })
		select {
		case <-ctx.Done():
		case <-time.After(starvedAfter): // many revalidations at once must not start as many threads
		}
		select {
		case <-ctx.Done():
		case <-m.starved:
		}
	}
}

// serve is one thread.
func (m *sizeRevalidator) serve(ctx context.Context) {
	runtime.LockOSThread()
	if unix.Gettid() == unix.Getpid() { // avoid the main thread, whose descriptors /proc/PID/fd shows
		defer runtime.UnlockOSThread()
		var other sync.WaitGroup
		other.Go(func() { m.serve(ctx) })
		other.Wait()
		return
	}
	// The thread stays locked, so it exits with the goroutine and the runtime never clones it.
	if mountpoint.UnshareDescriptors() != nil {
		return
	}
	thread := uint32(unix.Gettid())
	defer m.threads.Delete(thread)
	m.threads.Store(thread, (*revalidation)(nil))
	for {
		select {
		case <-ctx.Done():
			return
		case r := <-m.requests:
			m.threads.Store(thread, r)
			err := m.revalidate(ctx, r)
			m.threads.Store(thread, (*revalidation)(nil))
			r.end(err == nil)
		}
	}
}

// isReachable reports whether a revalidation of a file can work.
func (n *Inode) isReachable() bool { return !n.file().remote.unreachable.Load() }

// of returns the revalidation that has caused a request from a thread, or nil.
func (m *sizeRevalidator) of(thread uint32) *revalidation {
	found, _ := m.threads.Load(thread)
	r, _ := found.(*revalidation)
	return r
}

// join returns the file's revalidation by chown(2) that is in progress, or else starts such a
// revalidation.
func (m *sizeRevalidator) join(n *Inode) (_ *revalidation, started bool) {
	current := &n.file().remote.revalidation
	for {
		if r := current.Load(); r != nil {
			return r, false
		}
		if r := (&revalidation{n: n, done: make(chan struct{})}); current.CompareAndSwap(nil, r) {
			go m.submit(r)
			return r, true
		}
	}
}

// submit passes r to a thread, or ends it if there is none.
func (m *sizeRevalidator) submit(r *revalidation) {
	starved := time.NewTicker(starvedAfter)
	defer starved.Stop()
	for m.running.Load() {
		select {
		case m.requests <- r:
			return
		case <-starved.C:
			tasks.Poke(m.starved)
		}
	}
	r.end(false)
}

// revalidate carries out r. If it fails, the kernel's size stays marked as stale.
//
// While that mark is set, the mount makes the kernel ignore the size in all other replies. After
// umount -l, for example, no revalidation can ever open the file, and the mark would freeze the
// size for good. So revalidate fails only for temporary reasons. After any other error it reports
// success, and the kernel learns the size from ordinary replies. The kernel may ignore those, so
// the end of a file that has shrunk can no longer be read (onShortRead).
func (m *sizeRevalidator) revalidate(ctx context.Context, r *revalidation) error {
	err := m.callKernel(ctx, r)
	temporary := err == unix.EIO || err == unix.EINTR || err == unix.EAGAIN // a group is down, or a race
	if err == nil || temporary || r.instead != nil {
		return err
	}
	err = r.lock(ctx)
	r.n.mutableFile().remote.unreachable.Store(true)
	r.n.file().remote.sizeInReply.Store(false)
	m.markStale(r.n.Ino) // invalidateNow must now make any growth that it had left to r
	return err
}

// callKernel makes the system calls for r.
func (m *sizeRevalidator) callKernel(ctx context.Context, r *revalidation) error {
	file, err := m.open(r.n.Node, r.n.Generation.Load(), r.way)
	if err != nil {
		return err
	}
	defer unix.Close(file)
	if r.instead != nil {
		r.instead(file)
		return nil
	}
	if !r.inodeHeld {
		r.chowning.Store(uint32(unix.Gettid()))
		if err := unix.Fchownat(file, "", -1, -1, unix.AT_EMPTY_PATH); r.isLocked() { // see BeginRevalidation
			return err
		}
	}
	// Another call holds the inode's lock, or the mount is read-only.
	if err := r.lock(ctx); err != nil {
		return err
	}
	for range revalidateTries {
		var fresh, cached unix.Statx_t
		err := unix.Statx(file, "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_BASIC_STATS, &fresh)
		if err != nil {
			return err
		}
		err = unix.Statx(file, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_BASIC_STATS, &cached)
		if err != nil || fresh.Size == cached.Size && fresh.Mode == cached.Mode && fresh.Uid == cached.Uid &&
			fresh.Gid == cached.Gid {
			return err
		}
		r.kernelSize.Store(int64(cached.Size))
	}
	return unix.EAGAIN
}

// inoHandle is FILEID_INO64_GEN: the node ID's high and low words, then the generation.
const inoHandle = 0x81

// open opens a file with O_PATH. It prefers open_by_handle_at(2), which only root may use, because
// a lookup by name waits for any change to the root directory.
//
// Both ways must use the node ID, not the inode number. After a crash the two can differ, and the
// inode number then finds the kernel's inode from before the crash, on which every request fails; see
// fusefs/orphan.go.
func (m *sizeRevalidator) open(node uint64, generation uint32, way openWay) (int, error) {
	path, err := (*m.openRoot.Load())()
	if err != nil {
		return -1, err
	}
	defer unix.Close(path)
	if !m.byName.Load() {
		file, err := openByHandle(path, node, generation)
		if err != unix.EPERM && err != unix.EACCES && err != unix.ENOSYS {
			return file, err
		}
		m.byName.Store(true)
	}
	if way == onlyByHandle {
		return -1, unix.EPERM
	}
	return unix.Openat(path, nodeName(node), unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
}

// openByHandle opens a file with O_PATH, given such a descriptor of the mount's root.
func openByHandle(path int, node uint64, generation uint32) (int, error) {
	root, err := unix.Openat(path, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(root)
	handle := binary.NativeEndian.AppendUint32(nil, uint32(node>>32))
	handle = binary.NativeEndian.AppendUint32(handle, uint32(node))
	handle = binary.NativeEndian.AppendUint32(handle, generation)
	return unix.OpenByHandleAt(root, unix.NewFileHandle(inoHandle, handle), unix.O_PATH|unix.O_CLOEXEC)
}

// lock takes the file's invalidateMu until r ends. It must not be called while r has yet to wait
// for the inode's lock; a revalidation by statx(2) never takes that lock. A direct append holds the
// inode's lock and then takes invalidateMu, so the other order would deadlock.
func (r *revalidation) lock(ctx context.Context) error {
	if r.isLocked() { // the kernel has repeated its request
		return nil
	}
	if err := r.n.invalidateMu.Lock(ctx); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ended {
		r.n.invalidateMu.Unlock()
		return errs.Interrupted
	}
	c := &r.n.file().remote
	r.locked = true
	r.truncated = c.lastTruncate.Load()
	r.asked = c.asked.Load()
	return nil
}

func (r *revalidation) isLocked() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.locked
}

// revalidatedAttr is Attr for a request that r has caused.
func (c *Cache) revalidatedAttr(ctx *state.Caller, r *revalidation, inode *namespace.Inode) (vfs.Attr, error) {
	a, err := c.fs.Attr(ctx, &r.n.File, inode)
	if err != nil {
		return a, err
	}
	bound := r.n.Size.upperBound()
	c.pages.noteEnd(r.n, a.Size, bound) // the bound falls below, before the kernel's size does
	// The bound may not cover a write whose reply is pending.
	mayHaveShrunk := r.n.file().writing.Load() > 0 ||
		a.Size < max(bound, r.n.Size.expected()) || r.n.file().remote.isTruncated()
	data := contents.Attr{Size: a.Size, Ctime: int64(a.ContentsChanged)}
	r.mu.Lock()
	first := r.sent == nil
	r.sent = &data
	r.mu.Unlock()
	// giveSize also drops the pages of a write that is in progress, so the kernel cannot zero them.
	// But giveSize makes the kernel ignore the reply to a statx(2). If every repetition of that
	// call did so, no repetition could succeed. So repetitions leave giveSize out, unless the size
	// must grow.
	if first || a.Size > r.kernelSize.Load() {
		c.pages.giveSize(ctx, r.n, data)
	}
	r.n.NoteSize(a.Size)
	if r.hasInodeLock.Load() {
		r.n.AcceptSize(a.Size)
	} else if r.inodeHeld && first && mayHaveShrunk {
		// The holder of the lock may be a write that has chosen its offset by the old size. Its reply would
		// bring that size back, so a revalidation with the lock must follow.
		c.pages.markOverstated(r.n)
	}
	return a, ctx.ReadErr()
}

// attrForCall is Attr for a request that r.instead has caused. A READ may be waiting for that call,
// so attrForCall must not wait for a page, and must not make the kernel do so before it has
// lowered its size.
func (c *Cache) attrForCall(ctx *state.Caller, r *revalidation, inode *namespace.Inode) (vfs.Attr, error) {
	if !r.hasInodeLock.Load() {
		return c.PartialAttr(r.n, inode), nil
	}
	a, err := c.fs.Attr(ctx, &r.n.File, inode)
	a.Size = 0 // as the kernel will set it for O_TRUNC, even if another mount has written since
	r.n.NoteSize(0)
	if err == nil {
		r.n.AcceptSize(0)
	}
	return a, err
}

// wait reports whether r ends within a time. It also returns true if the caller gives up.
func (r *revalidation) wait(ctx context.Context, limit time.Duration) (over bool) {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	return state.WaitKillable(ctx, func(ctx context.Context) error {
		select {
		case <-r.done:
			return nil
		case <-timer.C:
			return os.ErrDeadlineExceeded
		case <-ctx.Done():
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for the kernel to learn a file's size")
		}
	}) != os.ErrDeadlineExceeded
}

// end ends r. ok says that the kernel has the size.
func (r *revalidation) end(ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.n.file().remote
	if ok {
		known := max(r.truncated, c.sizeKnownAt.Load())
		if r.sent != nil {
			known = max(known, r.sent.Ctime)
		}
		c.sizeKnownAt.Store(known)
		if c.asked.Add(-r.asked) == 0 && r.asked > 0 {
			c.overstated.Store(false)
		}
	}
	c.revalidation.CompareAndSwap(r, nil)
	if r.locked {
		r.n.invalidateMu.Unlock()
	}
	r.locked = false
	r.ended = true
	close(r.done)
}

// Revalidates reports whether a thread belongs to the sizeRevalidator. The handler must serve a
// SETATTR of that thread with BeginRevalidation and Attr, and must change nothing.
func (c *Cache) Revalidates(thread uint32) bool { return c.pages.revalidator.of(thread) != nil }

// BeginRevalidation must be called for a SETATTR from a thread for which Revalidates is true.
func (c *Cache) BeginRevalidation(ctx *state.Caller) error {
	r := c.pages.revalidator.of(ctx.Thread)
	if r == nil {
		return errs.Interrupted
	}
	r.hasInodeLock.Store(true)
	if r.inodeLock != nil {
		return r.inodeLock.lend(ctx)
	}
	// This SETATTR has the inode's lock, so the kernel has installed the size from any earlier
	// reply.
	r.n.file().remote.sizeInReply.Store(false)
	return r.lock(ctx)
}

// remoteChanges tracks other nodes' changes to an open file. Times are hlc.Timestamps.
type remoteChanges struct {
	last         atomic.Int64 // latest remote change
	lastTruncate atomic.Int64 // latest remote truncation
	lastOwn      atomic.Int64 // latest change by this node; see recordOwnChange
	lastOwnWrite atomic.Int64 // latest change by this node that has written bytes
	// sizeKnownAt is the latest time for which the kernel has the file's size; 0 if unknown.
	sizeKnownAt atomic.Int64
	// largestGiven is the largest size that giveSize has passed to the kernel since sizeKnownAt.
	// The file had that size at largestGivenAt. Both fields change under Inode.invalidateMu.
	largestGiven   int64
	largestGivenAt atomic.Int64
	// asked counts the calls of askForRevalidation that no revalidation has followed yet.
	asked       atomic.Int32
	overstated  atomic.Bool  // see markOverstated
	sizeInReply atomic.Bool  // see ExpectSizeReply
	unreachable atomic.Bool  // a revalidation has failed for a lasting reason
	inodeCtime  atomic.Int64 // see noteInode

	locked lockedPages

	revalidation atomic.Pointer[revalidation] // see sizeRevalidator.join
}

// isTruncated reports whether the kernel's cached size predates a truncation.
func (c *remoteChanges) isTruncated() bool { return c.lastTruncate.Load() > c.sizeKnownAt.Load() }

// isTooLarge reports whether the kernel's cached size may exceed the file's until a revalidation.
func (c *remoteChanges) isTooLarge() bool { return c.isTruncated() || c.overstated.Load() }

// sizeMayBeStale reports whether the kernel's cached size awaits a revalidation.
func (c *remoteChanges) sizeMayBeStale() bool {
	return c.isTruncated() || c.asked.Load() > 0
}

// endEarlierState turns preTruncateState off, as a local write does. A partial refresh calls it,
// because the remote truncation is about to return although the kernel still has the old size.
// Later reads are not concurrent with the truncation, and must not get the old contents.
func (c *remoteChanges) endEarlierState() {
	if c.isTruncated() {
		c.lastOwnWrite.Store(max(c.lastTruncate.Load(), c.lastOwnWrite.Load()))
	}
}

// askForRevalidation makes the next refresh of a file revalidate its size. It is for all reasons
// other than a truncation at a known time. For example, the mount may have missed some operations
// of the file's shard.
func (p *pageInvalidator) askForRevalidation(n *Inode) { n.mutableFile().remote.asked.Add(1) }

// noticeEarlierTruncate asks for a revalidation if a file was truncated while it was closed here,
// and is now open and stale. The lookup before the open usually brings the smaller size. But the
// truncation may have followed that lookup, and the pending invalidation will make the kernel
// ignore the next reply.
func (p *pageInvalidator) noticeEarlierTruncate(n *Inode) {
	if !n.truncatedClosed.Load() || !n.IsOpen() {
		return
	}
	if _, marked := p.findMark(n.Ino); marked {
		p.askForRevalidation(n)
		n.truncatedClosed.Store(false)
	}
}

// recordRemoteChange records that another node changed a file. A file that is not open needs no
// revalidation, because its next lookup refreshes the size.
func (p *pageInvalidator) recordRemoteChange(n *Inode, at hlc.Timestamp, truncated bool) {
	if !n.IsOpen() {
		if truncated {
			n.truncatedClosed.Store(true)
		}
		return
	}
	c := &n.mutableFile().remote
	if int64(at) < c.last.Load() || int64(at) == c.lastTruncate.Load() { // out of order or repeated
		if truncated {
			p.askForRevalidation(n)
		}
		return
	}
	c.last.Store(int64(at))
	if truncated {
		if !c.isTruncated() && int64(at) > c.sizeKnownAt.Load() {
			c.sizeKnownAt.Store(int64(at) - 1)
		}
		c.lastTruncate.Store(int64(at))
		p.sawTruncate.Store(true)
	}
}

// recordOwnChange records an operation of this node in a data shard. That matters only after a remote
// truncation, so most mounts never decode it.
func (p *pageInvalidator) recordOwnChange(at hlc.Timestamp, encoded []byte) {
	if !p.sawTruncate.Load() {
		return
	}
	if op, err := contents.Decode(encoded); err == nil {
		if n := p.nodes.Inode(op.Footprint().Written); n != nil && n.IsOpen() {
			c := &n.mutableFile().remote
			c.lastOwn.Store(max(int64(at), c.lastOwn.Load()))
			switch op.(type) {
			case contents.Write, contents.WriteMany, contents.Append:
				c.lastOwnWrite.Store(max(int64(at), c.lastOwnWrite.Load()))
			}
		}
	}
}

// recordMissedChanges records that any node, this one included, may have changed an open file.
func (p *pageInvalidator) recordMissedChanges(n *Inode) {
	c := &n.mutableFile().remote
	c.lastOwn.Store(max(c.lastTruncate.Load(), c.lastOwn.Load()))
	p.askForRevalidation(n)
}

// writtenAfterTruncate reports whether a program here has changed a file after a remote truncation
// of which the kernel does not know yet. A write counts even after the program has closed the file,
// because the write may have raised the kernel's size.
func (n *Inode) writtenAfterTruncate() bool {
	c := &n.file().remote
	known := c.sizeKnownAt.Load()
	return c.isTruncated() && (c.lastOwnWrite.Load() > known || n.InRun() && c.lastOwn.Load() > known)
}

// revalidateSize returns once the kernel's cached size reflects all truncations applied before the
// call. The size stays stale if the revalidator is stopped for a pause, or if ctx ends.
func (p *pageInvalidator) revalidateSize(ctx context.Context, n *Inode) {
	c := &n.file().remote
	if !c.sizeMayBeStale() {
		return
	}
	patience, mayHold := inodeLockUse(ctx)
	// A revalidation that is already in progress may have missed the last truncation. The
	// revalidation after it cannot.
	for left := 2; patience > 0; left-- {
		r, started := p.revalidator.join(n)
		if !r.wait(ctx, patience) {
			break
		}
		if started || left == 1 || !c.sizeMayBeStale() {
			return
		}
	}
	if mayHold {
		r := &revalidation{n: n, inodeHeld: true, done: make(chan struct{})}
		go p.revalidator.submit(r)
		r.wait(ctx, revalidateTimeout)
	}
}

// inodeLockUse returns how long a caller waits for a revalidation that needs the inode's lock, and
// whether the caller may be holding that lock itself. The answer is yes for any program, because
// the list of system calls that hold the lock may be incomplete. A wrong guess then costs a delay,
// and no deadlock.
func inodeLockUse(ctx context.Context) (patience time.Duration, mayHold bool) {
	c, ok := ctx.(*state.Caller)
	if !ok {
		return revalidateTimeout, false
	}
	switch call := proc.SyscallOf(c.Thread); {
	case !call.Known(): // a process that is not root may not be allowed to look
		return revalidateTimeout / 10, true
	case call.HoldsInodeLock():
		return 0, true
	}
	return revalidateTimeout, true
}

// preTruncateState returns the state that matches the kernel's size, if another mount has truncated
// the file since the kernel got that size. Otherwise it returns nil.
//
// Suppose that the kernel has the size 100, and another mount replaces the contents with 10 bytes.
// Given the new contents, a read that has already fetched the size could return those 10 bytes and
// 90 zeros, which the file never had. So the READ gets the old 100 bytes from history. That is
// linearizable: a read that starts after the truncation was acknowledged waits for the new size
// (beforeAttrReply), so this read is concurrent with the truncation, and may be ordered before it.
func (p *pageInvalidator) preTruncateState(ctx index.Scope, n *Inode) index.Reader {
	u := n.file()
	if !u.remote.isTruncated() {
		return nil
	}
	state.WillWait(ctx) // the namespace, which says what is retained, may be remote
	// A revalidation may end at any point, so the order of the next three statements matters.
	//
	// The mark comes before the load of known. If the revalidation ends after the mark is set,
	// refresh finds the mark, and drops the old pages that this READ brings. If the revalidation
	// has ended earlier, known is already the new time, and this READ brings no old pages.
	//
	// next is loaded before known. A revalidation first raises the kernel's size (largestGivenAt),
	// and later records its end (sizeKnownAt). After that, the following revalidation may replace
	// largestGivenAt with the time of a smaller size. The other order could pair an old known with
	// that new next, and miss the larger size in between. In this order, one of the two states is
	// at least as large as the kernel's size, so no padding shows. A revalidation that sets
	// largestGivenAt after the load of next does no harm: giveSize waits for this READ, and drops
	// its pages, before it raises the size.
	p.markStale(n.Ino) // this read puts stale pages in the cache
	next := hlc.Timestamp(u.remote.largestGivenAt.Load())
	known := hlc.Timestamp(u.remote.sizeKnownAt.Load())
	if known == 0 || n.writtenAfterTruncate() || !p.revalidator.running.Load() ||
		p.reads.Overtaken(ctx, n.Ino, known) {
		return nil // in particular, a local writer must see its own writes
	}
	sub := p.store.DataShard(n.Ino)
	state := p.store.Before(ctx, sub, known+1)
	if next > known { // the kernel has either size
		later := p.store.Before(ctx, sub, next+1)
		a, _ := contents.Stat(state, n.Ino)
		if b, _ := contents.Stat(later, n.Ino); b.Size > a.Size {
			return later
		}
	}
	return state
}
