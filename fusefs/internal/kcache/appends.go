package kcache

import (
	"context"
	"sync/atomic"

	"dfs/internal/fs/vfs"
)

// eofState coordinates direct appends to a file (see finishOpen) with writable mappings of its last
// page.
//
// The kernel drops the last page before it sends an append. If an application touches the page just
// then, the kernel rereads the old contents, with zeros past the old end of file. Once the kernel
// learns the new size, a store to that page is written back together with the zeros and overwrites
// the appended data. So while the file may be mapped, the reply to an append waits until the kernel
// has no such page (U18, pageInvalidator.append).
type eofState struct {
	appending atomic.Int64 // 1 + the kernel's file size during pageInvalidator.append, else 0
	mappers   atomic.Int32 // number of handles that may back a writable mapping

	// These keep the padding of the last page from being read; see padding.go.
	everRead        atomic.Bool  // a READ has gone to the page cache
	readSinceAppend atomic.Bool  // one has since the last direct append
	reportedSize    atomic.Int64 // the last size for which awaitReports has waited
	readers         recentReaders
}

// onPageRead is called before a READ through h fills the page cache. If h is O_RDWR, the file may
// have a writable mapping from now on. An application that has only touched pages read through
// other handles is safe: it fetched the size first, which invalidated the older pages.
func (e *eofState) onPageRead(h *Handle) {
	e.everRead.Store(true)
	e.readSinceAppend.Store(true)
	if h.mayMap() && !h.maps.Load() {
		e.mappers.Add(1) // first, so that a concurrent READ does not go on before it is counted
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

// clampWriteback returns how many of the length bytes written back at off an application can have
// modified. An append in progress is not visible yet, so the kernel has only zeros in its range.
func (e *eofState) clampWriteback(off int64, length int) int {
	if end := e.appending.Load(); end > 0 {
		return int(min(max(end-1-off, 0), int64(length)))
	}
	return length
}

// append submits a direct append and returns once no cached page predates it.
//
// If the file may be mapped, it extends the kernel's file size, because writeback zeroes the part of a page
// past the end of file, which may have been reread by then. It then invalidates the pages, which writes
// back the dirty ones; eofState.clampWriteback discards their bytes past the old end. Later reads include
// the append. A concurrent request for the size, whose caller might then store to the new range,
// waits in beforeAttrReply.
func (p *pageInvalidator) append(ctx context.Context, n *Inode, w *vfs.Write, submit func() error) error {
	if err := n.invalidateMu.Lock(ctx); err != nil {
		return err
	}
	defer n.invalidateMu.Unlock()
	e := &n.mutableFile().eof
	e.appending.Store(w.Off + 1)
	defer e.appending.Store(0)
	if err := submit(); err != nil {
		return err
	}
	if e.readSinceAppend.Swap(false) { // a reader must not find the old last page once the size has grown
		vfs.WillWait(ctx)
		p.dropPadding(ctx, n, w.Off)
	}
	if e.mappers.Load() == 0 {
		return nil
	}
	vfs.WillWait(ctx)
	if err := p.kernel.ExtendSize(n.Node, w.Off+int64(len(w.Data))); err != nil && p.ctx.Err() == nil {
		p.log.Warn("failed to update the kernel's file size", "inode", n.Ino, "error", err)
	}
	p.dropPages(n, w.Off)
	return nil
}

// protectDirectAppends lets only a revalidation change the kernel's size while the file is open for direct writes.
//
// io_submit(2) waits for a direct write only if that extends the file. If the size grew after the kernel had
// chosen the offset for RWF_APPEND, the caller would be gone before the mount could see its flag
// (findings/fuse-aio-append-stops-waiting.sh). A revalidation holds the inode's lock, and so cannot come in between.
func (p *pageInvalidator) protectDirectAppends(n *Inode, size int64) {
	s := n.file()
	if s.directWriters.Load() == 0 || s.remote.unreachable.Load() || n.SizeMayBeStale() {
		return
	}
	if size != n.sentSize.Load() && p.isStale(n) {
		p.askForRevalidation(n)
	}
}
