package kcache

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// A change on another mount returns only when this kernel has no older pages, and has the new size
// (U36). sendfile(2), splice(2) and copy_file_range(2) need that, because they ask for no
// attributes.
//
// Suppose that mounts A and B write to one file at the same time. A's WRITE waits for B's refresh,
// and B's WRITE waits for A's refresh. Meanwhile each kernel holds the inode's lock, and perhaps
// the lock of a page. A refresh that waited for those locks would deadlock. So while a local
// request is waiting for other mounts, the mount answers a recall after a partial refresh that
// needs none of those locks (refreshAroundLocks). The complete refresh follows as soon as the local
// request has its reply.
//
// Only the complete refresh can lower the size. So if A truncates while B writes, B does wait for
// its own WRITE before it answers. That is no deadlock, because A answers the recall for B's write
// with a partial refresh. If both mounts truncate, each makes a partial refresh, and the reply to
// its own truncation sets the size.

// recallWorkers runs the notifications that recalls need. No notification may run during a pause.
// The kernel can make a notification wait for the reply to a READ or WRITE, and during a pause
// nobody replies.
type recallWorkers struct {
	mu      sync.Mutex
	enabled bool
	running sync.WaitGroup
}

func (w *recallWorkers) enable(enabled bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.enabled = enabled
}

// run returns once ctx has ended and no call is left.
func (w *recallWorkers) run(ctx context.Context) {
	<-ctx.Done()
	w.enable(false)
	w.running.Wait()
}

// start runs call in the background, and returns a channel that its end closes. During a pause, start
// returns nil.
func (w *recallWorkers) start(call func()) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.enabled {
		return nil
	}
	done := make(chan struct{})
	w.running.Go(func() {
		defer close(done)
		call()
	})
	return done
}

// waitingChanges counts the requests that have changed a file, and are waiting for other mounts.
type waitingChanges struct {
	mu    sync.Mutex
	count int
	ended uint64 // such requests so far
	begun tasks.Signal

	truncations atomic.Int32 // among count
}

// state reports whether a request is waiting, and how many such requests have ended. begun is
// closed when the next request begins to wait.
func (w *waitingChanges) state() (waiting bool, ended uint64, begun <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.count > 0, w.ended, w.begun.Next()
}

// AwaitsOthers implements vfs.Kernel.
func (c *Cache) AwaitsOthers(ino ids.Ino, truncated bool) (done func()) {
	n := c.nodes.Inode(ino)
	if n == nil {
		return func() {}
	}
	w := &n.mutableFile().waiting
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count++
	if truncated {
		w.truncations.Add(1)
	}
	w.begun.Broadcast()
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.count--
		if truncated {
			w.truncations.Add(-1)
		}
		w.ended++
	}
}

// headStart is how long Refresh waits for the complete refresh before it considers a partial
// refresh. The complete refresh usually meets no lock.
const headStart = 2 * time.Millisecond

// Refresh implements vfs.Kernel. It fails with errs.Unavailable if the caller must try again.
func (c *Cache) Refresh(ino ids.Ino, truncated bool) error {
	n := c.nodes.Inode(ino)
	if n == nil || c.ctx.Err() != nil { // a mount that has ended caches nothing
		return nil
	}
	// The kernel ignores notifications for a file until it has consumed the reply to the file's
	// CREATE, so the caller must try again. A CREATE that is still waiting for other mounts must
	// not be waited for. That CREATE reads the size after its wait, and so needs no refresh.
	if waiting, _, _ := n.mutableFile().waiting.state(); !waiting && n.IsOpen() && !c.cfg.Kernel.InvalidateAttr(n.Node) {
		return errs.New(errs.Unavailable, "the file is being created")
	}
	c.subscribeCreated(n, true)
	// A remote shard may not have reported the change yet. The pages must go even if this read fails.
	_, _ = c.fs.Reads.Latest(index.NewScope(c.ctx), c.store.DataShard(ino))
	c.pages.markStale(ino)
	complete := c.recalls.start(func() { c.pages.refresh(c.ctx, n) })
	if complete == nil {
		return errs.New(errs.Unavailable, "the mount is paused")
	}
	select {
	case <-complete:
		return nil
	case <-time.After(headStart):
	}
	for !tasks.Closed(complete) {
		waiting, ended, begun := n.mutableFile().waiting.state()
		mayGoAround := !truncated || n.file().waiting.truncations.Load() > 0
		if waiting && mayGoAround && c.pages.refreshAroundLocks(c.ctx, n, ended) {
			return nil
		}
		select {
		case <-complete:
		case <-begun:
		}
	}
	return nil
}

// refreshAroundLocks is the partial refresh. It drops a file's pages and raises the kernel's size,
// without waiting for the local request that holds the inode's lock. It cannot lower the size;
// until the complete refresh, a short READ shows the kernel the end.
//
// ended is the value of waitingChanges.ended during that request. If the request ends first,
// refreshAroundLocks gives up and returns false. The next request could be a truncation, and the
// size that was read here would then extend the file again.
func (p *pageInvalidator) refreshAroundLocks(ctx context.Context, n *Inode, ended uint64) bool {
	a, err := p.reads.ReportedAttr(ctx, &n.File)
	if err != nil {
		return false
	}
	s := n.mutableFile()
	s.remote.endEarlierState()
	p.letReadersRun(ctx, n, func() { p.dropAroundRequests(ctx, n, writesAndHeldReads) })
	p.markStale(n.Ino) // the reply to the request may set an older size

	s.waiting.mu.Lock()
	defer s.waiting.mu.Unlock()
	if s.waiting.ended != ended {
		return false
	}
	if a.Size > 0 {
		n.NoteSize(a.Size)
		untilBlocked(func() { _ = p.kernel.ExtendSize(n.Node, a.Size) }) // the kernel sets the size before it locks a page
	}
	return true
}

// DropPages implements vfs.Kernel. The mount calls it when the term of its rights has ended.
//
// Unlike dropDuringOutage, DropPages does not make the READs in progress start over. On a slow
// link, the bytes of those READs are what delays the renewal of the term, so READs that started
// over would never end. If the term is still over when they have finished, a later DropPages drops
// their pages. If the mount has lost its rights meanwhile, Read repeats them once.
func (c *Cache) DropPages(ino ids.Ino) {
	if n := c.nodes.Inode(ino); n != nil {
		c.subscribeCreated(n, true)
		c.recalls.start(func() { c.pages.dropAroundRequests(c.ctx, n, allRequests) })
	}
}

// ExpireAttrsIn implements vfs.Kernel.
func (c *Cache) ExpireAttrsIn(homes []ids.Ino) {
	dirs := map[ids.Ino]bool{}
	for _, dir := range homes {
		dirs[dir] = true
	}
	c.warranties.recall(dirs)
}

// dropWritten drops the pages that a write to a shared file has left in the kernel. A mount that
// only writes then needs no right to cache pages, so the other writers need not recall that right
// after each of their writes.
func (c *Cache) dropWritten(ctx *state.Caller, n *Inode, w *vfs.Write) {
	state.WillWait(ctx)
	end := w.Off + int64(len(w.Data))
	last := (end - 1) &^ int64(pageSize-1)
	if w.Off <= last && end-last == int64(pageSize) {
		_ = c.cfg.Kernel.InvalidatePages(n.Node, w.Off, end-w.Off)
		return
	}
	if w.Off < last {
		_ = c.cfg.Kernel.InvalidatePages(n.Node, w.Off, last-w.Off)
	}
	if n.file().eof.everRead.Load() { // a write to a part of a page does not make the page valid
		c.pages.dropUnlessLocked(n, last)
	}
}

// afterSharedWrite corrects the kernel before the reply to a write to a shared file that is open
// for reading. The kernel assumes that nothing else has changed. But another mount's write may have
// been ordered first, and the recall for that write may still be on its way.
func (c *Cache) afterSharedWrite(ctx *state.Caller, n *Inode, w *vfs.Write, direct bool) {
	_, overtaken := c.pages.findMark(n.Ino)
	switch {
	// The kernel would add this write's length to the size from before both writes, and end the
	// file in the middle of a record.
	case overtaken && w.Append:
		state.WillWait(ctx)
		_, ended, _ := n.mutableFile().waiting.state()
		c.unlessDown(ctx, n, func(ctx context.Context, n *Inode) { c.pages.refreshAroundLocks(ctx, n, ended) })
	// The reply may raise the size, and a cached page would then show its padding in place of the
	// other write.
	case overtaken && n.mayShowPadding():
		c.pages.dropAroundRequests(ctx, n, writesAndHeldReads)
	case !direct:
		c.dropWritten(ctx, n, w)
	}
}
