package kcache

import (
	"cmp"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/namespace/locks"
)

// Written-out pages of a file that other nodes also write are compared with their twins, so that
// concurrent changes to different bytes all survive (U25).

// mayBeShared reports whether written-out pages of a file must go through submitPages.
func (c *Cache) mayBeShared(n *Inode) bool {
	return !c.cfg.Standalone && n.WasLocked() || c.twins.tracks(n.Ino)
}

// submitPages submits pages that the kernel writes out. If no other node can be changing the
// pages, as under an exclusive lock on all their bytes, it submits them whole. Otherwise it submits
// only the bytes that were changed here.
func (c *Cache) submitPages(ctx index.Scope, n *Inode, w *vfs.Write, whole func() error) error {
	r, err := c.fs.Reads.Newest(ctx)
	if err != nil {
		return err
	}
	locks := locks.Held(r, n.Ino)
	if err := r.Err(); err != nil {
		return err
	}
	exclusive := false
	for _, l := range locks {
		if l.Owner.Node != c.store.Self() {
			c.pageOut.markShared(n)
		} else if l.Exclusive && l.Start <= uint64(w.Off) && l.End >= uint64(w.Off)+uint64(len(w.Data)-1) {
			exclusive = true
		}
	}
	// After a write has failed, a twin may hold bytes that the file lacks. A diff would leave those
	// bytes out for good.
	if exclusive || !c.twins.tracks(n.Ino) || n.WriteFailed() {
		err = whole()
	} else {
		err = c.submitDiff(ctx, n, w)
	}
	if err == nil {
		c.twins.set(n.Ino, w.Off, w.Data)
	}
	return err
}

func (c *Cache) submitDiff(ctx index.Scope, n *Inode, w *vfs.Write) error {
	off := w.Off
	base := make([]byte, len(w.Data))
	for page := range slices.Chunk(base, pageSize) {
		if !c.twins.get(n.Ino, off, page) {
			err := vfs.RetryOvertaken(&n.File, func() error { return c.rebuildTwin(ctx, n, off, page) })
			if err != nil {
				return err
			}
		}
		off += int64(pageSize)
	}
	return c.fs.WriteParts(ctx, *w, diff(w.Off, base, w.Data))
}

// rebuildTwin reconstructs a twin that the cache does not have. It fills page with the contents at
// off from before the remote changes that the kernel has yet to see. Against the current contents,
// the kernel's old bytes would look like local stores, and would undo those changes. If the time of
// the changes is unknown, or the older contents may be gone, rebuildTwin has to use the current
// contents, which amounts to writing the whole page.
//
// If garbage collection overtakes the read, rebuildTwin fails with errs.Stale, and the caller tries
// again. Collected bytes read as zeros, so the diff would leave out the zeros that a program has stored.
func (c *Cache) rebuildTwin(ctx index.Scope, n *Inode, off int64, page []byte) error {
	r, err := c.fs.Reads.Contents(ctx, &n.File)
	if err != nil {
		return err
	}
	sub := c.store.DataShard(n.Ino)
	if _, err := c.fs.Reads.Latest(ctx, sub); err != nil { // after this, every change in r has its stale mark
		return err
	}
	if s, _ := c.pages.findMark(n.Ino); s.since != 0 && !c.fs.Reads.Overtaken(ctx, n.Ino, s.since-1) {
		r = c.store.Before(ctx, sub, s.since)
	}
	clear(page) // an earlier attempt may have read a longer file
	_, err = c.fs.Reads.ReadFile(ctx, r, n.Ino, off, page)
	return cmp.Or(c.fs.Reads.CheckNotOvertaken(ctx, &n.File, r), err)
}

// diff returns the ranges in which data differs from base. Both start at file offset off.
func diff(off int64, base, data []byte) (parts []contents.Part) {
	for i := 0; i < len(data); i++ {
		start := i
		for i < len(data) && data[i] != base[i] {
			i++
		}
		if i > start {
			parts = append(parts, contents.Part{Off: off + int64(start), Len: int64(i - start)})
		}
	}
	return parts
}
