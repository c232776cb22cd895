package fusefs

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// eofState coordinates direct appends to a file (see openFlags) with writable mappings of its last
// page.
//
// The kernel drops the last page before it sends an append. If an application touches the page just
// then, the kernel rereads the old contents, with zeros past the old end of file. Once the kernel
// learns the new size, a store to that page is written back together with the zeros and overwrites
// the appended data. So while the file may be mapped, the reply to an append waits until the kernel
// has no such page (U18, pageInvalidator.append).
type eofState struct {
	queue     appendQueue
	appending atomic.Int64 // 1 + the kernel's file size during pageInvalidator.append, else 0

	mu      sync.Mutex // held during a non-blocking append, to keep new mappers out
	mappers int        // number of handles that may back a writable mapping
}

// onPageRead is called before a READ through h fills the page cache. If h is O_RDWR, the file may
// have a writable mapping from now on. An application that has only touched pages read through
// other handles is safe: it fetched the size first, which invalidated the older pages.
func (e *eofState) onPageRead(h *handle) {
	if h.flags&syscall.O_ACCMODE != syscall.O_RDWR {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if !h.maps {
		h.maps = true
		e.mappers++
	}
}

// onRelease records that h, and every mapping made through it, is gone.
func (e *eofState) onRelease(h *handle) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if h.maps {
		h.maps = false
		e.mappers--
	}
}

// mapped reports whether the file may have a writable mapping.
func (e *eofState) mapped() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.mappers > 0
}

// submitUnlessMapped calls submit unless the file may have a writable mapping. It reports whether
// the append was submitted.
func (e *eofState) submitUnlessMapped(submit func() bool) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.mappers == 0 && submit()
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
// It first extends the kernel's file size, because writeback zeroes the part of a page past the end
// of file, which may have been reread by then. It then invalidates the pages, which writes back the
// dirty ones; eofState.clampWriteback discards their bytes past the old end. Later reads include
// the append. A concurrent request for the size, whose caller might then store to the new range,
// waits in beforeAttrReply.
func (p *pageInvalidator) append(ctx context.Context, w fileWrite, submit func() error) error {
	n, e := w.h.n, &w.h.n.mutableFile().eof
	if err := n.kernel.invalidateMu.Lock(ctx); err != nil {
		return err
	}
	defer n.kernel.invalidateMu.Unlock()
	p.appends.Add(1)
	e.appending.Store(w.off + 1)
	defer func() {
		e.appending.Store(0)
		p.appends.Add(-1)
	}()
	if err := submit(); err != nil || !e.mapped() {
		return err
	}
	if err := p.extendSize(n.ino, w.off+int64(len(w.data))); err != nil && p.ctx.Err() == nil {
		p.log.Warn("failed to update the kernel's file size", "inode", n.ino, "error", err)
	}
	p.dropPages(n, w.off)
	return nil
}

// appendQueue orders the appends to one file that have been received but not yet submitted. The
// kernel splits an asynchronous append (io_submit(2), io_uring) into WRITEs of up to maxIO bytes
// and sends them all at once, and a different goroutine may serve each. It sends no other append to
// the file until all have replies.
type appendQueue struct {
	mu      sync.Mutex
	offsets []int64       // of the queued WRITEs, as given by the kernel
	removed chan struct{} // closed on the next removal; nil if there are no waiters
}

// onWriteReceived adds a WRITE to its file's appendQueue if it is an append. Each reader calls it
// in the order in which it receives requests.
func (f *filesystem) onWriteReceived(request []byte) {
	in, _, ok := parse[fuse.WriteIn](request, 0)
	if !ok || !isAppend(&in) || len(request) < inHeaderSize+writeInSize+int(in.Size) {
		return
	}
	h := f.handles.get(in.Fh)
	if h == nil || h.dir != nil || !isWritable(h.flags) {
		return // Write will reject it
	}
	p := &h.n.mutableFile().eof.queue
	p.mu.Lock()
	defer p.mu.Unlock()
	p.offsets = append(p.offsets, int64(in.Offset))
}

// isAppend reports whether a write goes to the end of the file. Page writeback never does, even
// with O_APPEND.
func isAppend(in *fuse.WriteIn) bool {
	return in.Flags&syscall.O_APPEND != 0 && in.WriteFlags&fuse.WRITE_CACHE == 0
}

// remove removes the append at an offset, if it is still queued.
func (p *appendQueue) remove(at int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.Index(p.offsets, at); i >= 0 {
		p.offsets = slices.Delete(p.offsets, i, i+1)
	}
	if p.removed != nil {
		close(p.removed)
		p.removed = nil
	}
}

// atMostOne reports whether at most one append is queued.
func (p *appendQueue) atMostOne() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.offsets) <= 1
}

// waitChan returns nil if no queued append precedes offset at, and otherwise a channel that is
// closed when the queue changes.
func (p *appendQueue) waitChan(at int64) <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.offsets) == 0 || slices.Min(p.offsets) >= at {
		return nil
	}
	if p.removed == nil {
		p.removed = make(chan struct{})
	}
	return p.removed
}

// append calls submit after all queued appends at lower offsets. It returns errPostponed if the
// mount is pausing, because one of those may have been postponed.
func (f *filesystem) append(ctx context.Context, w fileWrite, submit func() error) error {
	p := &w.h.n.mutableFile().eof.queue
	f.readBarrier()
	pause := f.locks.pauseChan()
	for removed := p.waitChan(w.off); removed != nil; removed = p.waitChan(w.off) {
		select {
		case <-removed:
		case <-pause:
			return errPostponed
		}
	}
	defer p.remove(w.off)
	if w.h.direct {
		return f.pages.append(ctx, w, submit)
	}
	return submit()
}
