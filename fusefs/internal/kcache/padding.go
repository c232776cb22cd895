package kcache

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
)

// After a short READ the kernel pads the page with zeros. read(2) takes no lock: it copies from that page up
// to the size that the kernel has at that moment. And when a reply brings a larger size, the kernel sets
// the size first and drops the pages afterwards (fuse_change_attributes and fuse_do_setattr in Linux's
// fs/fuse). A program that follows a growing log would thus get the padding in place of a line.
//
// So the mount drops the padded page before the kernel's size grows:
//
//	GETATTR, LOOKUP  the kernel is made to ignore the reply, and invalidateNow extends the size
//	SETATTR, LINK    the kernel never ignores these, so giveSize extends the size before the reply
//	a direct append  pageInvalidator.append drops the page before the reply
//	another write    Cache.Write does, if a truncation may have followed the write
//
// Otherwise a local write or truncation beyond the end needs nothing: a concurrent read may see the hole that it leaves.
// When another mount shrinks a file, READs return an earlier state until the kernel knows; see preTruncateState.
// When this mount does, READs wait; see truncation.go. For the remaining cases, see short_read.go.

// mayShowPadding reports whether an application may be reading a padded page of the file.
func (n *Inode) mayShowPadding() bool { return n.file().eof.everRead.Load() && n.IsOpen() }

// awaitReports returns once OnApply has reported the changes that gave a file its size. A local
// replica's state is readable shortly before those reports. Without the wait, a handler could read
// a larger size, find no stale mark, and let the size grow over the padding.
func (p *pageInvalidator) awaitReports(ctx context.Context, n *Inode, size int64) {
	e := &n.mutableFile().eof
	sub := p.store.DataShard(n.Ino)
	if e.reportedSize.Load() != size && !p.store.CanReadLatest(sub) && !state.IsRemote(p.store, sub) {
		_, _ = p.reads.ReportedAttr(ctx, &n.File) // the next read reports any error
	}
	e.reportedSize.Store(size)
}

// ExpectSizeReply must be called before a SETATTR or LINK of a live inode is served. The size in
// the reply must come from SizeForReply.
//
// The calling thread installs the size from the reply whenever the thread next runs. If another
// mount appends meanwhile and this mount raises the kernel's size, the thread would set the size
// back. The thread holds the inode's lock until it has installed the size. So the mount leaves the
// next growth to a revalidation, which takes that lock.
func (c *Cache) ExpectSizeReply(n *Inode) {
	if n.file().eof.everRead.Load() || n.IsOpen() {
		n.mutableFile().remote.sizeInReply.Store(true)
	}
}

// SizeReplyMayWait reports whether SizeForReply may block. If not, it is enough to call NoteSize.
func (n *Inode) SizeReplyMayWait() bool {
	return n.mayShowPadding() || n.IsOpen() && n.file().remote.last.Load() != 0 // the first READ may be on its way
}

// SizeForReply returns the size for the reply to a SETATTR or LINK, given the size that the handler
// has read. It must not be called for a truncation. SizeForReply may wait for the kernel to write
// dirty pages out, and the kernel holds those writes back until a truncation has its reply.
func (c *Cache) SizeForReply(ctx *state.Caller, n *Inode, size int64) int64 {
	if n.SizeReplyMayWait() {
		var given atomic.Int64
		given.Store(size)
		// The change has been made, so the request must neither fail nor wait for a group that is down.
		c.unlessDown(ctx, n, func(ctx context.Context, n *Inode) {
			given.Store(c.pages.currentSize(ctx, n, given.Load()))
		})
		size = given.Load()
	}
	n.NoteSize(size)
	return size
}

// currentSize returns size if the file is not stale. Otherwise it gives the kernel the file's
// current size, and returns the current size.
func (p *pageInvalidator) currentSize(ctx context.Context, n *Inode, size int64) int64 {
	p.awaitReports(ctx, n, size)
	if !p.isStale(n) || n.invalidateMu.Lock(ctx) != nil {
		return size
	}
	defer n.invalidateMu.Unlock()
	a, err := p.reads.ReportedAttr(ctx, &n.File)
	if err != nil {
		return size
	}
	p.giveSize(ctx, n, a)
	return a.Size
}

// giveSize prepares the kernel for a reply with the size in a. It drops the file's pages, which waits for the
// READs in progress, and then extends the kernel's size. The caller holds n.invalidateMu.
//
// Dropping the pages is not enough: if the reply to a SETATTR makes a file grow, Linux 7.3 zeroes the new
// range in any page that has been read meanwhile (findings/fuse-setattr-zeroes-read-page.sh).
func (p *pageInvalidator) giveSize(ctx context.Context, n *Inode, a contents.Attr) {
	c := &n.mutableFile().remote
	if c.largestGivenAt.Load() <= c.sizeKnownAt.Load() || a.Size >= c.largestGiven {
		c.largestGiven = a.Size
		c.largestGivenAt.Store(a.Ctime)
	}
	state.WillWait(ctx)
	p.dropPadding(ctx, n, 0)
	if a.Size > 0 {
		n.NoteSize(a.Size)
		_ = p.extendSize(n, a.Size) // the reply brings the size in any case
	}
}

// extendSize is Kernel.ExtendSize for the holder of n.invalidateMu. The kernel sets the size, and then
// locks the last page. extendSize does not wait for that page if a held READ may have it.
func (p *pageInvalidator) extendSize(n *Inode, size int64) error {
	if !n.mayHoldReads() {
		return p.kernel.ExtendSize(n.Node, size)
	}
	result := make(chan error, 1)
	untilBlocked(func() { result <- p.kernel.ExtendSize(n.Node, size) })
	if len(result) == 0 {
		return nil
	}
	return <-result
}

// recentReaders lists the threads that may be about to copy from the last page of a file: those that have
// lately asked for its size or read that page.
type recentReaders struct {
	mu      sync.Mutex
	threads []uint32 // oldest first
}

const (
	maxRecentReaders = 32
	// maxPreemption bounds the wait for the readers to get a processor.
	maxPreemption = 250 * time.Millisecond
)

func (s *recentReaders) add(thread uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.threads, thread) {
		s.threads = append(s.threads[max(len(s.threads)+1-maxRecentReaders, 0):], thread)
	}
}

// takeReaders returns the file's recent readers, and forgets them.
func (n *Inode) takeReaders() (threads []uint32) {
	if !n.file().eof.everRead.Load() {
		return nil
	}
	s := &n.mutableFile().eof.readers
	s.mu.Lock()
	defer s.mu.Unlock()
	threads = s.threads
	s.threads = nil
	return threads
}

// dropPadding is dropPages before the size grows. The caller holds n.invalidateMu.
//
// A reader first takes a reference to a page, and only then looks at the size (filemap_read in
// Linux's mm/filemap.c). Suppose that the reader loses its processor between the two steps. The
// mount drops the page and raises the size, and the reader then copies the padding of the page that
// it still holds. That is likely, because the end of one READ wakes both the reader and dropPages.
// So dropPadding waits until the recent readers have run.
func (p *pageInvalidator) dropPadding(ctx context.Context, n *Inode, from int64) {
	p.letReadersRun(ctx, n, func() {
		if n.mayHoldReads() {
			p.dropAroundRequests(p.ctx, n, heldReads)
		} else {
			p.dropPages(n, from)
		}
	})
}

// letReadersRun is dropPadding with another way to drop the pages.
func (p *pageInvalidator) letReadersRun(ctx context.Context, n *Inode, drop func()) {
	earlier := n.takeReaders()
	drop()
	concurrent := n.takeReaders()
	// A page that was read during this drop may still be cached, so the next drop waits for these
	// readers too.
	for _, thread := range concurrent {
		n.mutableFile().eof.readers.add(thread)
	}
	caller, _ := ctx.(*state.Caller)
	deadline := time.Now().Add(maxPreemption)
	for _, thread := range append(earlier, concurrent...) {
		if caller == nil || thread != caller.Thread {
			p.awaitProgress(thread, deadline)
		}
	}
}
