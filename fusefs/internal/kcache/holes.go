package kcache

import (
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
)

// A store through a mapping can fill a hole, and the mount learns of the store only when the kernel writes
// the page out. cp and tar do not read what they take for a hole, so they would copy zeros.

// Seek is vfs.FileReader.Seek. Before Seek reports a hole in a file that may be mapped, it invalidates the
// hole's pages, which makes the kernel write out any dirty page there. The pages outside the hole
// stay cached.
func (c *Cache) Seek(ctx index.Scope, n *Inode, off int64, hole bool) (int64, error) {
	for mapped := c.pageOut.mayBeDirty(n); ; {
		at, err := c.fs.Reads.Seek(ctx, &n.File, off, hole)
		if err != nil || !mapped || hole && at < 0 {
			return at, err
		}
		if !hole {
			return c.recheckHole(ctx, n, off, at)
		}
		data, err := c.Seek(ctx, n, at, false)
		if err != nil || data != at {
			return at, err
		}
		off = at // a store has filled the start of this hole
	}
}

// recheckHole writes out the pages of the hole from start to end, and then returns the offset of
// the first data from start on. An end or a result of -1 stands for the end of the file.
func (c *Cache) recheckHole(ctx index.Scope, n *Inode, start, end int64) (int64, error) {
	if start == end {
		return end, nil
	}
	state.WillWait(ctx)
	if err := c.cfg.Kernel.InvalidatePages(n.Node, start, max(end-start, 0)); err != nil {
		return 0, err
	}
	return c.fs.Reads.Seek(ctx, &n.File, start, false)
}

// FillHoles writes out a sparse file that may have dirty pages, before a reader opens the file. The reader
// then sees the exact st_blocks. If Seek wrote the pages out, the file's times would change during the
// copy, and tar would fail. The kernel must hold no lock for the caller's request.
func (c *Cache) FillHoles(ctx *state.Caller, n *Inode) error {
	if !n.file().eof.everRead.Load() || !n.sparse.Load() || !c.pageOut.mayBeDirty(n) {
		return nil
	}
	state.WillWait(ctx)
	// The flush may queue behind another flush that is waiting for a group that is down. Giving up
	// is safe, because Seek finds the stores in any case.
	return state.UntilOutage(ctx, c.store, func(ctx index.Scope) error { return c.pageOut.flushFiles(ctx, []*Inode{n}) })
}

// Blocks returns the st_blocks of a regular file, for a reply.
//
// tar takes a file without blocks for one large hole, and otherwise asks lseek(2). So a file that may have a
// dirty page has at least one block. An exact count is impossible, because a store to a cached page causes
// no request, and the kernel may cache this reply.
func (c *Cache) Blocks(n *Inode, a *vfs.Attr) uint64 {
	const unit, block = 512, 4096
	n.sparse.Store(a.Bytes < a.Size)
	if a.Bytes == 0 && a.Size > 0 && !a.Lost && n.file().eof.everRead.Load() && c.pageOut.mayBeDirty(n) {
		return block / unit
	}
	return uint64(a.Bytes+unit-1) / unit
}

// mayBeDirty reports whether a file may have a writable mapping.
func (w *pageOut) mayBeDirty(n *Inode) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.handles[n]) > 0
}
