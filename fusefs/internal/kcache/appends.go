package kcache

import (
	"context"
	"sync/atomic"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
)

// eofState coordinates direct appends to a file (see finishOpen) with writable mappings of the
// file's last page.
//
// The kernel drops the last page before it sends a direct append. Suppose that a program touches
// that page through a mapping just then. The kernel reads the old contents again, with zeros after
// the old end of the file. The append completes, and the kernel raises its size. If the program now
// stores to the page, the kernel writes the whole page out, and the zeros replace the appended
// bytes. So while the file may be mapped, the reply to an append waits until the kernel has no such
// page (U18, pageInvalidator.append).
type eofState struct {
	appending atomic.Int64 // 1 + the kernel's file size during pageInvalidator.append, else 0
	mappers   atomic.Int32 // number of handles that may back a writable mapping

	// See mayZeroWrite.
	cachedWriters atomic.Int32          // number of handles that may write through the page cache
	directEnd     atomic.Pointer[int64] // the size after the last direct write; nil once the kernel is known to have it

	// The remaining fields keep programs from reading the padding of the last page; see padding.go.
	everRead        atomic.Bool  // a READ has gone to the page cache
	readSinceAppend atomic.Bool  // such a READ has followed the last write that has dropped the padding
	everWritten     atomic.Bool  // a write may have gone through the page cache; see bypass.go
	reportedSize    atomic.Int64 // the last size for which awaitReports has waited
	readers         recentReaders
}

// onPageRead is called before a READ through h fills the page cache. If h is O_RDWR, the READ may
// come from a page fault, so the file may have a writable mapping from now on.
//
// A mapping whose pages were all read through other handles is not counted. That is safe: its
// program has fetched the size before it touched those pages, which has invalidated the older
// pages.
func (e *eofState) onPageRead(h *Handle) {
	e.everRead.Store(true)
	e.readSinceAppend.Store(true)
	if h.MayMap() && !h.maps.Load() {
		// Count before setting the flag. A concurrent READ that finds the flag set goes on at once,
		// and an append must see the count by then.
		e.mappers.Add(1)
		if h.maps.Swap(true) {
			e.mappers.Add(-1)
		}
	}
}

// onRelease records that h, and every mapping made through it, is gone.
func (e *eofState) onRelease(h *Handle) {
	if h.maps.Swap(false) {
		e.mappers.Add(-1)
	}
}

// clampPageOut returns how many of the length bytes that the kernel writes out at off a program
// can have modified. While an append is in progress, the kernel's page has only zeros after the old
// end. Those zeros must not replace the append.
func (e *eofState) clampPageOut(off int64, length int) int {
	if end := e.appending.Load(); end > 0 {
		return int(min(max(end-1-off, 0), int64(length)))
	}
	return length
}

// append submits a direct append, and returns once no cached page predates the append. See eofState
// for the danger.
//
// If the file may be mapped, append takes two steps. First it extends the kernel's size. A page may
// have been read again by now, with the appended bytes, and the kernel's page-out would zero all
// of that page that lies beyond the size. Then append invalidates the pages. The kernel writes the
// dirty pages out, and clampPageOut discards their bytes after the old end.
//
// A program must not learn the new size in between, because clampPageOut would discard its stores
// to the new range too. So a concurrent GETATTR waits in Cache.Attr.
func (p *pageInvalidator) append(ctx context.Context, n *Inode, w *vfs.Write, submit func() error) error {
	// Except in submit, the append may wait for the page of a held READ, which must then give way (short_read.go).
	writing := &n.mutableFile().writing
	writing.Add(-1)
	defer writing.Add(1)
	if err := n.invalidateMu.Lock(ctx); err != nil {
		return err
	}
	defer n.invalidateMu.Unlock()
	e := &n.mutableFile().eof
	e.appending.Store(w.Off + 1)
	defer e.appending.Store(0)
	writing.Add(1)
	err := submit()
	writing.Add(-1)
	if err != nil {
		return err
	}
	n.Size.expect(w.Off + int64(len(w.Data)))
	// The reply raises the kernel's size, and a reader must not find the old, padded page then.
	if e.readSinceAppend.Swap(false) {
		state.WillWait(ctx)
		p.dropPadding(ctx, n, w.Off)
	}
	if e.mappers.Load() == 0 {
		return nil
	}
	state.WillWait(ctx)
	n.Size.extended(w.Off + int64(len(w.Data)))
	if err := p.kernel.ExtendSize(n.Node, w.Off+int64(len(w.Data))); err != nil && p.ctx.Err() == nil {
		p.log.Warn("failed to update the kernel's file size", "inode", n.Ino, "error", err)
	}
	p.dropPages(n, w.Off)
	return nil
}

// mayZeroWrite reports whether a reply to GETATTR or LOOKUP with a size could destroy the bytes of a write. The caller
// must have read the size before.
//
// The kernel does not guard its size during a direct write, such as an append. So the reply can bring the new size
// before the writing thread has set it. Linux 6.18 then zeroes the last page after that size, without the inode's lock,
// and possibly after waiting for the page. By then the next write(2) may have filled the page, and sends the zeros
// (fuse_change_attributes in Linux's fs/fuse). No request tells that the writing thread has set the size, so the
// mount asks the kernel.
//
// A mount without root would need a LOOKUP to ask, which could wait for this very request. It asks for a revalidation
// instead, which takes the inode's lock, and so follows the write.
func (p *pageInvalidator) mayZeroWrite(ctx context.Context, n *Inode, size int64) bool {
	e := &n.file().eof
	end := e.directEnd.Load()
	if end == nil || e.cachedWriters.Load() == 0 || !n.isReachable() {
		return false
	}
	state.WillWait(ctx)
	cached, known := p.revalidator.kernelSize(ctx, n, onlyByHandle)
	switch {
	case !known:
		p.correctSize(n)
		return true
	case cached >= *end:
		e.directEnd.CompareAndSwap(end, nil)
		return false
	}
	return cached != size
}

// AcceptSize is KernelSize.Accepted for the reply to a request that holds the inode's lock. No direct write that
// extends the file is under way then.
func (n *Inode) AcceptSize(size int64) {
	n.Size.Accepted(size)
	n.file().eof.endDirectWrites()
}

// endDirectWrites records that no direct write has yet to set the kernel's size.
func (e *eofState) endDirectWrites() {
	if e.directEnd.Load() != nil { // otherwise e may be the state that all untouched inodes share
		e.directEnd.Store(nil)
	}
}

// protectDirectAppends lets only a revalidation change the kernel's size while the file is open for
// direct writes.
//
// FUSE does not pass on RWF_APPEND, so the mount finds that flag by looking at the caller's system
// call. The caller of io_submit(2) stays in its call only if the write extends the file. Suppose
// that the kernel chooses the offset of the append, and the mount then raises the size for a remote
// write. The write no longer extends the file, the caller is gone, and the mount takes the append
// for an overwrite (findings/fuse-aio-append-stops-waiting.sh). A revalidation holds the inode's
// lock, so it cannot come between the two steps.
func (p *pageInvalidator) protectDirectAppends(n *Inode, size int64) {
	s := n.file()
	if s.directWriters.Load() == 0 || !n.isReachable() || n.SizeMayBeStale() {
		return
	}
	if size != n.sentSize.Load() && p.isStale(n) {
		p.askForRevalidation(n)
	}
}
