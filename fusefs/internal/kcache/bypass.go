package kcache

import (
	"context"
	"sync/atomic"

	"dfs/internal/fs/state"
)

// bypassState coordinates a file's mappings with the overwrites through a handle that bypasses the page
// cache. Such a handle was opened with O_APPEND, but a program may clear that flag, or use RWF_NOAPPEND.
type bypassState struct {
	pageRead   atomic.Bool // a READ into the page cache has begun since the last writePastCache
	submitting state.Mutex // held by writePastCache
}

// writePastCache submits a write other than an append that has bypassed the cache, and leaves no cached
// page from before that write (U39).
//
// The kernel has dropped the pages before it sent the write, but a mapping may have brought them back
// since. The mapping would then miss the write, and a store to such a page would undo the write. So
// writePastCache drops the pages again, and READs wait until the write is submitted. The kernel writes
// the dirty pages out during the drop, so those pages precede the write too.
func (p *pageInvalidator) writePastCache(ctx context.Context, n *Inode, submit func() error) error {
	s := n.mutableFile()
	if err := s.bypass.submitting.Lock(ctx); err != nil {
		return err
	}
	defer s.bypass.submitting.Unlock()
	if s.bypass.pageRead.Swap(false) {
		s.remote.locked.repeatReads()
		p.dropAroundRequests(ctx, n, allRequests)
	}
	return submit()
}

// beforePageRead must precede a READ into the page cache, whose pages must be in lockedPages. It waits
// for writePastCache, and fails only if ctx ends.
func (b *bypassState) beforePageRead(ctx context.Context) error {
	b.pageRead.Store(true)
	if err := b.submitting.Lock(ctx); err != nil {
		return err
	}
	b.submitting.Unlock()
	return nil
}

// One program may use a file through a handle that bypasses the page cache (see finishOpen), while another program
// has the file mapped. A kernel with kernel.MapAppends keeps the two coherent: it writes dirty pages out before a
// direct read or write, and drops the pages before a direct write (fuse_direct_io in Linux's fs/fuse/file.c).
//
// Older kernels do neither. A direct read would miss the stores through a mapping. Worse, a mapping would keep the
// page from before a direct write, and a store to that page would undo the write. So the mount does the kernel's
// part there. The kernel has locked no page for a direct request, so the handler may wait for an invalidation.

// beforeIO is called before each read or write at off that a program has made through h, other than a read into
// the page cache. It makes an older kernel write out and drop the pages that the call bypasses.
func (c *Cache) beforeIO(ctx context.Context, h *Handle, off int64) {
	switch {
	case !c.bypassesBlindly:
	case !h.Direct:
		h.n.mutableFile().eof.everWritten.Store(true)
	case h.n.mayHavePages():
		state.WillWait(ctx)
		c.pages.dropPages(h.n, off)
	}
}

func (n *Inode) mayHavePages() bool {
	e := &n.file().eof
	return e.everRead.Load() || e.everWritten.Load()
}
