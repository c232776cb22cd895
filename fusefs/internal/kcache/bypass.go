package kcache

import (
	"context"

	"dfs/internal/fs/vfs"
)

// One program may use a file through a handle that bypasses the page cache (see finishOpen), while another program
// has the file mapped. A kernel with kernel.MapAppends keeps the two coherent: it writes dirty pages back before a
// direct read or write, and drops the pages before a direct write (fuse_direct_io in Linux's fs/fuse/file.c).
//
// Older kernels do neither. A direct read would miss the stores through a mapping. Worse, a mapping would keep the
// page from before a direct write, and a store to that page would undo the write. So the mount does the kernel's
// part there. The kernel has locked no page for a direct request, so the handler may wait for an invalidation.

// beforeIO is called before each read or write at off that a program has made through h, other than a read into
// the page cache. It makes an older kernel write back and drop the pages that the call bypasses.
func (c *Cache) beforeIO(ctx context.Context, h *Handle, off int64) {
	switch {
	case !c.bypassesBlindly:
	case !h.Direct:
		h.n.mutableFile().eof.everWritten.Store(true)
	case h.n.mayHavePages():
		vfs.WillWait(ctx)
		c.pages.dropPages(h.n, off)
	}
}

func (n *Inode) mayHavePages() bool {
	e := &n.file().eof
	return e.everRead.Load() || e.everWritten.Load()
}
