package vfs

import (
	"context"
	"slices"
	"sync"

	"dfs/internal/fs/state"
)

// appendQueue orders the appends to one file that have been received but not yet submitted (U17).
//
// The kernel splits a large asynchronous append (io_submit(2), io_uring) into several WRITEs and
// sends them all at once, and a different goroutine may serve each. The data shard puts each part
// at the current end of the file, so parts that are submitted out of order would scramble the data.
// The kernel's offsets give the right order, because the kernel sends no other append to the file
// until all parts have replies.
type appendQueue struct {
	mu      sync.Mutex
	offsets []int64       // of the queued writes, as given by the kernel
	removed chan struct{} // closed on the next removal; nil if there are no waiters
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

// ExpectAppend announces an append at the offset that the kernel assumes. Call ExpectAppend in the
// order in which the requests arrive, and before Write is called for any later request.
func (h *Handle) ExpectAppend(off int64) {
	p := &h.File.mutableState().appends
	p.mu.Lock()
	defer p.mu.Unlock()
	p.offsets = append(p.offsets, off)
}

// CancelAppend undoes ExpectAppend for a request that has turned out not to append.
func (h *Handle) CancelAppend(off int64) { h.File.mutableState().appends.remove(off) }

// awaitTurn waits until no queued append precedes offset at. It returns ErrPostponed if the mount
// is pausing. An earlier append may have been postponed until after the pause, and the pause would
// in turn wait for this request.
func (p *appendQueue) awaitTurn(ctx context.Context, at int64, pause *state.Pause) error {
	for removed := p.waitChan(at); removed != nil; removed = p.waitChan(at) {
		state.WillWait(ctx)
		select {
		case <-removed:
		case <-pause.Started():
			return state.ErrPostponed
		}
	}
	return nil
}
