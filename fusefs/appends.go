package fusefs

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// edge is what there is to know where a file ends, while some append to it past the page cache (openFlags) and others may change it in the
// kernel's pages, having it mapped.
//
// The kernel forgets the page in which the file ends before it sends an append. If a program touches the page right then, the kernel reads
// it again, as it still was: with zeros behind the old end. Later the kernel learns the new length, and what the program stores in
// the page is written back together with these zeros, over what was appended. So beside mappings an append is answered only when
// the kernel has no such page any more (U18, forgetter.append).
type eofState struct {
	queue     appendQueue
	appending atomic.Int64 // one more than where the kernel takes the file to end, during forgetter.append; otherwise 0

	mu      sync.Mutex // held while an append that needs no waiting is submitted: nobody begins to map the file then
	mappers int        // handles through which the file may be mapped for writing
}

// filling is called before the kernel is given pages that it reads through a handle. If that is for reading and writing, the file may be
// mapped for writing from now on. Who has a mapping and has touched only pages that others had read has asked for the length before, and
// the kernel has forgotten what it had until then.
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

// closed is told that a handle is not there any more, nor mappings that were made through it.
func (e *eofState) onRelease(h *handle) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if h.maps {
		h.maps = false
		e.mappers--
	}
}

// mapped says whether somebody may have the file mapped for writing.
func (e *eofState) mapped() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.mappers > 0
}

// unlessMapped submits an append if nobody may have the file mapped for writing, and says whether that is done.
func (e *eofState) submitUnlessMapped(submit func() bool) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.mappers == 0 && submit()
}

// changed returns how many bytes a program can have changed of those that the kernel writes back to a place in the file. Nobody was told
// yet of what is being appended, so the kernel has nothing but zeros there.
func (e *eofState) clampWriteback(off int64, length int) int {
	if end := e.appending.Load(); end > 0 {
		return int(min(max(end-1-off, 0), int64(length)))
	}
	return length
}

// append submits an append that goes past the page cache, and returns when no page that the kernel has lacks it.
//
// The kernel is told the new length first: when it writes a page back, it clears what it takes to be behind the end, and that may have
// been read anew. Then it is told to forget the pages, of which it writes back those that were changed; for what comes with that from
// behind the old end, see edge.changed. What it reads from now on is whole. Who asks for the length meanwhile, and might store
// something there, waits (told).
func (inv *pageInvalidator) append(ctx context.Context, w fileWrite, submit func() error) error {
	n, e := w.h.n, &w.h.n.mutableFile().eof
	if err := n.kernel.invalidateMu.lock(ctx); err != nil {
		return err
	}
	defer n.kernel.invalidateMu.unlock()
	inv.appends.Add(1)
	e.appending.Store(w.off + 1)
	defer func() {
		e.appending.Store(0)
		inv.appends.Add(-1)
	}()
	if err := submit(); err != nil || !e.mapped() {
		return err
	}
	if err := inv.extendSize(n.ino, w.off+int64(len(w.data))); err != nil && inv.f.ctx.Err() == nil {
		inv.f.throttled.warn("the kernel could not be told the length of a file", "inode", n.ino, "error", err)
	}
	inv.dropPages(n, w.off)
	return nil
}

// pieces are the appends to a file that were read from the kernel and are not submitted yet. What a program does not wait for (io_submit(2),
// io_uring) comes in pieces of up to maxIO, all at once, and each may be answered by another goroutine. The kernel sends nothing else to be
// appended to the file until it has all answers.
type appendQueue struct {
	mu      sync.Mutex
	offsets []int64       // where they begin for the kernel
	removed chan struct{} // closed when one is taken away; nil if nobody waits for that
}

// came is told of each WRITE, in the order in which a reader gets them.
func (f *filesystem) onWriteReceived(request []byte) {
	in, _, ok := parse[fuse.WriteIn](request, 0)
	if !ok || !isAppend(&in) || len(request) < inHeaderSize+writeInSize+int(in.Size) {
		return
	}
	h := f.handles.get(in.Fh)
	if h == nil || h.dir != nil || !isWritable(h.flags) {
		return // it is refused
	}
	p := &h.n.mutableFile().eof.queue
	p.mu.Lock()
	defer p.mu.Unlock()
	p.offsets = append(p.offsets, int64(in.Offset))
}

// appends says whether a write goes to the end of the file. Pages are written back to where they are, even if it was opened for appending.
func isAppend(in *fuse.WriteIn) bool {
	return in.Flags&syscall.O_APPEND != 0 && in.WriteFlags&fuse.WRITE_CACHE == 0
}

// leave takes a piece away, if it is still there.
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

// only says that there is no piece but one.
func (p *appendQueue) atMostOne() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.offsets) <= 1
}

// before returns what is closed when it is worth asking again, or nil if no piece is before one.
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

// append submits an append after the pieces before it. It fails with errLater if the mount pauses: one of them may be kept for later.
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
