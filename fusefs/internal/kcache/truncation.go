package kcache

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// A program here truncates a file in two steps. First the data shard applies the truncation. Then
// the program's thread takes the reply, and lowers the kernel's size. A READ between the two steps
// is short. The kernel pads the pages with zeros, and read(2) copies those up to the old size. A
// short READ would normally lower the size itself, but the kernel forbids that during a truncation
// (fuse_read_update_size in Linux's fs/fuse/file.c).
//
// So the mount holds such a READ until the kernel has the new size, and then reads again (U41).
// That is no deadlock, because the thread lowers the size before it waits for any page. No request
// tells the mount that the thread has got so far, so the mount asks the kernel with statx(2).

// ownTruncations tracks the truncations by programs on this mount that the kernel's size may not
// reflect yet.
type ownTruncations struct {
	mu       sync.Mutex
	oldSize  int64  // an upper bound on the kernel's size before them; 0 if there is none
	thread   uint32 // the thread that has made them all, or 0
	begun    uint64 // truncations so far
	running  int    // those that have no outcome yet
	finished tasks.Signal
}

// BeginTruncation must be called before a thread's request changes the size of a file, and end
// before the reply.
func (n *Inode) BeginTruncation(thread uint32) (end func()) {
	t := &n.mutableFile().truncations
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.oldSize != 0 && t.thread != thread {
		thread = 0
	}
	t.oldSize = max(t.oldSize, n.Size.upperBound())
	t.thread = thread
	t.begun++
	t.running++
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.running--
		t.finished.Broadcast()
	}
}

// NoteCall records that a thread is waiting for a request about the file. The thread has then
// returned from its truncations, which saves the next READ a call of statx(2).
func (n *Inode) NoteCall(thread uint32) {
	if s := n.opened.Load(); s != nil && thread != 0 {
		t := &s.truncations
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.thread == thread && t.running == 0 {
			t.oldSize = 0
		}
	}
}

// hide reports whether the kernel's size may still exceed end because of the truncations. running
// is nil if they all have an outcome, and is otherwise closed at the next outcome.
func (t *ownTruncations) hide(end int64) (hidden bool, running <-chan struct{}, begun uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running > 0 {
		running = t.finished.Next()
	}
	return t.oldSize > end, running, t.begun
}

// confirm records that the kernel's size reflects the first begun truncations.
func (t *ownTruncations) confirm(begun uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.begun == begun {
		t.oldSize = 0
	}
}

// pollInterval is how often the mount looks whether a thread has got to a point in the kernel.
const pollInterval = 100 * time.Microsecond

// awaitTruncation waits if the kernel's size may exceed the end that a READ has found, because a
// truncation here has not reached the kernel yet. It then reports that the READ must be repeated.
//
// The size may stay too large for another reason, for example because a truncation of many steps has
// failed halfway. So the wait has a deadline, after which onShortRead takes over. The deadline
// is zero at the READ's first attempt.
func (p *pageInvalidator) awaitTruncation(
	ctx context.Context, n *Inode, pages *pageRequest, deadline *time.Time, end int64,
) (repeat bool, _ error) {
	s := n.mutableFile()
	hidden, running, begun := s.truncations.hide(end)
	// If the size is too large anyway, a revalidation is waiting for this READ.
	if !hidden || running == nil && s.remote.isTooLarge() {
		return false, nil
	}
	state.WillWait(ctx)
	if running != nil {
		*deadline = time.Time{}
		return true, s.remote.locked.hold(ctx, pages, running)
	}
	if deadline.IsZero() {
		*deadline = time.Now().Add(revalidateTimeout)
	}
	size, known := p.revalidator.kernelSize(ctx, n, byHandleOrName)
	switch {
	case !known:
		return p.awaitTruncatingThread(n, begun, *deadline), nil
	case size <= end:
		s.truncations.confirm(begun)
		return false, nil
	case time.Now().After(*deadline):
		s.truncations.confirm(begun)
		p.markOverstated(n)
		return false, nil
	}
	polled := make(chan struct{})
	time.AfterFunc(pollInterval, func() { close(polled) })
	return true, s.remote.locked.hold(ctx, pages, polled)
}

// awaitTruncatingThread replaces statx(2) for a mount that cannot open its own files, as without
// root after umount -l. It always reports that the READ must be repeated.
func (p *pageInvalidator) awaitTruncatingThread(n *Inode, begun uint64, deadline time.Time) (repeat bool) {
	const replyDelay = time.Millisecond // the handler has an outcome, but may not have woken the thread
	t := &n.mutableFile().truncations
	t.mu.Lock()
	thread := t.thread
	t.mu.Unlock()
	time.Sleep(replyDelay)
	p.awaitProgress(thread, deadline)
	t.confirm(begun)
	return true
}

// kernelSize returns the size that the kernel has cached for a file.
func (m *sizeRevalidator) kernelSize(ctx context.Context, n *Inode, way openWay) (_ int64, known bool) {
	if way == onlyByHandle && m.byName.Load() { // the caller may be a revalidation, and must not need a second thread
		return 0, false
	}
	size := make(chan int64, 1)
	r := &revalidation{n: n, done: make(chan struct{}), way: way, instead: func(file int) {
		var st unix.Statx_t
		if unix.Statx(file, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &st) == nil {
			size <- int64(st.Size)
		}
	}}
	go m.submit(r)
	r.wait(ctx, revalidateTimeout)
	if len(size) == 0 {
		return 0, false
	}
	return <-size, true
}

// The kernel sends the OPEN for O_TRUNC without the inode's lock. So a write can pick its offset
// before the truncation, and complete after the kernel has set its size to 0. A logger that appends
// one line thus gives an emptied log its old size again, and readers get that many zeros.
//
// If the file is being written here, the mount therefore takes the inode's lock itself, with a
// chown(2) like that of a revalidation. It truncates the file while the kernel waits for the reply
// to that SETATTR, and then replies with the size 0.

// An inodeLock passes the SETATTR that holds an inode's lock to the OPEN that needs the lock.
type inodeLock struct {
	taken     chan struct{} // unbuffered; the SETATTR sends
	abandoned chan struct{} // closed if the OPEN goes on without the lock
	truncated chan bool     // the OPEN's outcome
}

// truncateAtOpen calls open, which truncates a file for O_TRUNC.
func (c *Cache) truncateAtOpen(ctx *state.Caller, n *Inode, open func() error) (err error) {
	s := n.mutableFile()
	// A dirty page that the kernel wrote back after the truncation would bring old bytes back.
	if s.eof.everRead.Load() && c.pageOut.mayBeDirty(n) {
		_ = awaitKernel(ctx, func() { c.pages.dropPages(n, 0) }) // open must run, to release its handle
	}
	if s.eof.everRead.Load() && s.unflushed.Load() {
		unlock := c.pages.revalidator.lockInode(ctx, n)
		defer func() { unlock(err == nil) }()
	}
	defer n.BeginTruncation(ctx.Thread)()
	return open()
}

// lockInode takes the kernel's lock of an inode, unless that fails or takes long. unlock returns
// once the lock is free, and after a truncation once the kernel has the size 0.
func (m *sizeRevalidator) lockInode(ctx context.Context, n *Inode) (unlock func(truncated bool)) {
	l := &inodeLock{taken: make(chan struct{}), abandoned: make(chan struct{}), truncated: make(chan bool, 1)}
	r := &revalidation{n: n, done: make(chan struct{}), inodeLock: l, instead: func(file int) {
		_ = unix.Fchownat(file, "", -1, -1, unix.AT_EMPTY_PATH) // the result is in l
	}}
	state.WillWait(ctx)
	go m.submit(r)
	select {
	case <-l.taken:
		return func(truncated bool) {
			l.truncated <- truncated
			r.wait(ctx, revalidateTimeout)
		}
	case <-r.done:
	case <-time.After(revalidateTimeout):
	}
	close(l.abandoned)
	return func(bool) {}
}

// lend is the part of the SETATTR that holds the lock. It fails unless the OPEN has truncated the file.
func (l *inodeLock) lend(ctx context.Context) error {
	state.WillWait(ctx)
	select {
	case l.taken <- struct{}{}:
		if <-l.truncated {
			return nil
		}
	case <-l.abandoned:
	}
	return errs.New(errs.Interrupted, "the file was not truncated")
}

// Flushed must be called for each close(2) of a file by a thread.
func (n *Inode) Flushed(thread uint32) {
	n.NoteCall(thread)
	if s := n.file(); s.unflushed.Load() {
		s.unflushed.Store(false)
	}
}

// A buffered write raises the kernel's size when it returns. If the write fails afterwards, as on a
// full disk, the kernel's size is too large. Like after a remote truncation, only a revalidation can
// lower that size safely.

// noteEnd is called with the size of a file, and the upper bound on the kernel's size from before
// the mount has read that size.
func (p *pageInvalidator) noteEnd(n *Inode, size, kernelsBound int64) {
	if size < kernelsBound && n.WriteFailed() && n.IsOpen() && !n.file().remote.isTooLarge() {
		if hidden, _, _ := n.mutableFile().truncations.hide(size); !hidden {
			p.markOverstated(n)
		}
	}
}

// markOverstated records that the kernel's size may exceed the file's, for another reason than a remote
// truncation that it has yet to learn of.
func (p *pageInvalidator) markOverstated(n *Inode) {
	overstated := &n.mutableFile().remote.overstated
	overstated.Store(true)
	p.correctSize(n)
	if !n.isReachable() {
		overstated.Store(false)
	}
}

// correctSize schedules a revalidation of an open file.
func (p *pageInvalidator) correctSize(n *Inode) {
	p.askForRevalidation(n)
	p.markStale(n.Ino)
}
