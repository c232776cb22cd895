package kcache

import (
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
)

// Read is vfs.FS.Read for a live file. cached means that the bytes go to the page cache.
func (c *Cache) Read(ctx index.Scope, h *Handle, off int64, buf []byte, cached bool) (int, error) {
	if !cached {
		c.beforeIO(ctx, h, off)
		return c.read(ctx, h, off, buf, cached)
	}
	length, valid, err := c.readPages(ctx, h, off, buf)
	if err == nil && !valid {
		// The mount has lost its rights during the read, so the bytes may be old. Read repeats only
		// once, because a mount whose reads fill its link may lose its rights during every attempt.
		// Old pages then stay until the term of the rights ends, or until the data shard's report
		// arrives.
		length, _, err = c.readPages(ctx, h, off, buf)
	}
	return length, err
}

// readPages reads for the page cache. The kernel has locked the pages, so dropDuringOutage has to
// leave them out. If that happens meanwhile, readPages reads again, or its reply would bring old
// bytes back. valid is the result of vfs.FileReader.Fetched.
func (c *Cache) readPages(ctx index.Scope, h *Handle, off int64, buf []byte) (length int, valid bool, err error) {
	var deadline time.Time
	var short shortRead
	for locked := &h.n.mutableFile().remote.locked; ; {
		began := time.Now()
		losses := c.fs.Reads.RightsLosses()
		pages := locked.add(off, off+int64(len(buf)), false)
		bound := h.n.Size.upperBound()
		h.n.mutableFile().eof.readSinceAppend.Store(true) // an append that the next line misses drops the pages
		coming := h.n.Size.expected()
		largest := h.n.Size.largestKnown()
		length, err = c.read(ctx, h, off, buf, true)
		held := false
		if end := off + int64(length); err == nil && length < len(buf) {
			held, err = c.pages.awaitTruncation(ctx, h.n, pages, &deadline, end)
			if err == nil && !held {
				c.pages.noteEnd(h.n, end, bound)
				short.pages = pages
				short.end = end
				short.bound = max(bound, coming)
				short.coming = coming
				short.hasShrunk = end < max(largest, coming)
				held, err = c.pages.onShortRead(ctx, h.n, &short)
			}
			if err == nil && !held {
				h.n.NoteSize(end) // a short read sets the kernel's file size
			}
		}
		repeat := locked.remove(pages) || held
		if err != nil {
			return 0, false, err
		}
		if !repeat {
			return length, c.fs.Reads.Fetched(&h.n.File, losses, time.Since(began)), nil
		}
	}
}

// isColocated reports whether a file's contents are in the same group as the locks. The mount has
// then applied the previous holder's writes before it grants a lock.
func (c *Cache) isColocated(n *Inode) bool { return c.store.Colocated(c.store.DataShard(n.Ino)) }

func (c *Cache) read(ctx index.Scope, h *Handle, off int64, buf []byte, cached bool) (int, error) {
	n := h.n
	if cached {
		if err := c.fs.Reads.CacheFile(ctx, &n.File); err != nil {
			return 0, err
		}
		n.mutableFile().eof.onPageRead(h)
		if err := n.mutableFile().bypass.beforePageRead(ctx); err != nil {
			return 0, err
		}
	}
	var earlier func() index.Reader
	if !h.Direct { // direct reads do not depend on the kernel's file size
		earlier = func() index.Reader { return c.pages.preTruncateState(ctx, n) }
	}
	length, err := c.fs.Read(ctx, h.Handle, off, buf, earlier)
	if err != nil {
		return 0, err
	}
	if cached {
		c.twins.set(n.Ino, off, buf[:length])
	}
	return length, nil
}

// Write is vfs.FS.Write through h. direct means that the file has O_DIRECT set at present.
func (c *Cache) Write(ctx *state.Caller, h *Handle, w vfs.Write, direct bool) (err error) {
	n := h.n
	w.Handle = h.Handle
	if direct {
		h.noteDirectWriter()
	}
	if !w.PageOut {
		c.beforeIO(ctx, h, w.Off)
		n.mutableFile().unflushed.Store(true)
	}
	if w.PageOut {
		w.Data = w.Data[:n.file().eof.clampPageOut(w.Off, len(w.Data))]
		if len(w.Data) == 0 {
			return nil
		}
	} else {
		c.twins.applyWrite(n.Ino, w.Off, w.Data, direct || h.Direct)
	}
	if end := w.Off + int64(len(w.Data)); !w.PageOut && !h.Direct {
		locked := &n.mutableFile().remote.locked
		defer locked.remove(locked.add(end-1, end, true)) // the kernel unlocks all pages but the last
	}
	if end := w.Off + int64(len(w.Data)); !w.PageOut && (direct || h.Direct) {
		if least, _ := n.Size.Get(); end > least || w.Append {
			n.mutableFile().eof.directEnd.Store(new(end))
		}
	}
	readable := n.file().readers.Load() > 0 && !w.PageOut
	cached := readable && c.fs.Reads.MayCache(&n.File)
	if !w.PageOut {
		n.mutableFile().writing.Add(1)
	}
	switch {
	case w.Append && h.Direct:
		err = c.fs.Write(ctx, w, func(submit func() error) error { return c.pages.append(ctx, n, &w, submit) })
	case h.Direct && !w.PageOut:
		err = c.fs.Write(ctx, w, func(submit func() error) error { return c.pages.writePastCache(ctx, n, submit) })
	case w.PageOut && c.mayBeShared(n):
		err = c.fs.Write(ctx, w, func(submit func() error) error { return c.submitPages(ctx, n, &w, submit) })
	default:
		err = c.fs.Write(ctx, w, nil)
	}
	extends := err == nil && !w.PageOut && !(w.Append && h.Direct) && n.Size.expectIfLarger(w.Off+int64(len(w.Data)))
	if !w.PageOut {
		n.mutableFile().writing.Add(-1)
	}
	// A truncation may have overtaken the write. The reply must not raise the size over a page that was read since.
	if extends && n.SizeMayBeStale() && n.mutableFile().eof.readSinceAppend.Swap(false) {
		state.WillWait(ctx)
		c.pages.letReadersRun(ctx, n, func() { c.pages.dropAroundRequests(ctx, n, writesAndHeldReads) })
	}
	if err != nil {
		c.twins.drop(n.Ino, w.Off)
		// The kernel has already put the bytes into its pages, and leaves them there after the
		// error. A later read would return bytes that the file does not have.
		if !w.PageOut && !direct && !h.Direct {
			c.MarkStale(n.Ino)
			c.cfg.Kernel.InvalidateAttr(n.Node)
		}
		return err
	}
	if readable && (!cached || c.fs.IsShared(&n.File)) {
		c.afterSharedWrite(ctx, n, &w, direct || h.Direct)
	}
	return nil
}
