package vfs

import (
	"context"
	"sync"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
)

// pendingWrite is a write that has returned to the application but may not be delivered yet.
type pendingWrite struct {
	call state.Call
	seq  uint64
	h    *Handle
	done func(state.Result) // called after successful delivery; may be nil

	job          *losses.Job
	returnsFirst bool // write(2) does not wait for the delivery, so a failure is a loss
}

// fail records that the write has failed.
func (p *pendingWrite) fail(k errs.Kind) {
	if p.returnsFirst {
		p.h.noteLoss(p.job, k)
	}
	p.h.fail(k)
}

// pendingWrites is the queue of one inode's pending writes, oldest first (U7). Requests for the
// inode's contents or attributes drain it first, so a node always reads its own writes.
type pendingWrites struct {
	count   atomic.Int32  // len(queue), for a lock-free fast path
	growths atomic.Uint64 // delivered writes that have made the file longer

	mu    sync.Mutex
	queue []pendingWrite
	seq   uint64
	hold  *writeHold // for the newest writes, or nil
	writeErrors
}

// writeErrors records a file's failed asynchronous writes.
type writeErrors struct {
	failures  uint64    // number of failed writes
	lastError errs.Kind // error of the latest failure
	reported  uint64    // number of failures that fsync has reported
}

// idle collects the results of delivered writes and reports whether none is pending.
func (w *pendingWrites) idle() bool {
	if w.count.Load() == 0 {
		return true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reapLocked()
	return len(w.queue) == 0
}

// add queues a submitted write.
func (w *pendingWrites) add(p pendingWrite) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seq++
	p.seq = w.seq
	w.queue = append(w.queue, p)
	w.count.Store(int32(len(w.queue)))
}

// newest returns the newest write if it is still undelivered, and otherwise nil.
func (w *pendingWrites) newest() state.Call {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) == 0 || w.queue[len(w.queue)-1].call.Ready() {
		return nil
	}
	return w.queue[len(w.queue)-1].call
}

// oldest returns the oldest undelivered write among those numbered up to upTo, or nil.
func (w *pendingWrites) oldest(upTo uint64) state.Call {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reapLocked()
	if len(w.queue) == 0 || w.queue[0].seq > upTo {
		return nil
	}
	return w.queue[0].call
}

// lastSeq returns the sequence number of the newest write.
func (w *pendingWrites) lastSeq() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.seq
}

// afterDelivery is the non-blocking form of drain: it calls fn once the writes numbered up to upTo
// are delivered. It checks every write and not just the last, because concurrent requests may add
// their writes to the queue in another order than they have submitted them.
func (w *pendingWrites) afterDelivery(upTo uint64, fn func()) {
	w.mu.Lock()
	for i := len(w.queue) - 1; i >= 0; i-- {
		if p := w.queue[i]; p.seq <= upTo && !p.call.Ready() {
			w.mu.Unlock()
			p.call.Then(func() { w.afterDelivery(upTo, fn) })
			return
		}
	}
	w.mu.Unlock()
	fn()
}

// awaitCapacity waits until fewer than limit writes are pending.
func (w *pendingWrites) awaitCapacity(ctx context.Context, limit int) error {
	if int(w.count.Load()) < limit {
		return nil
	}
	for {
		w.mu.Lock()
		if len(w.queue) >= limit {
			w.reapLocked()
		}
		if len(w.queue) < limit {
			w.mu.Unlock()
			return nil
		}
		oldest := w.queue[0].call
		w.mu.Unlock()
		if err := waitDelivered(ctx, oldest); err != nil {
			return err
		}
	}
}

// drain waits until the writes pending now are delivered. It fails only if ctx ends; write errors
// are recorded in their handles.
func (w *pendingWrites) drain(ctx context.Context) error {
	if w.count.Load() == 0 {
		return nil
	}
	w.mu.Lock()
	upTo := w.seq
	w.mu.Unlock()
	for {
		w.mu.Lock()
		w.reapLocked()
		if len(w.queue) == 0 || w.queue[0].seq > upTo {
			w.mu.Unlock()
			return nil
		}
		last := 0 // the last write is usually delivered last, so one wakeup is enough
		for i := range w.queue {
			if w.queue[i].seq <= upTo {
				last = i
			}
		}
		call := w.queue[last].call
		if call.Ready() {
			call = w.queue[0].call
		}
		w.mu.Unlock()
		if err := waitDelivered(ctx, call); err != nil {
			return err
		}
	}
}

// waitDelivered waits for a call and ignores its result. It fails only if ctx ends.
func waitDelivered(ctx context.Context, c state.Call) error {
	if _, err := state.Await(ctx, c); err != nil && !c.Ready() {
		return errs.Wrap(errs.Interrupted, err, "waiting for earlier writes")
	}
	return nil
}

// reapLocked removes delivered writes from the front of the queue and records their errors.
func (w *pendingWrites) reapLocked() {
	n := 0
	for n < len(w.queue) && w.queue[n].call.Ready() {
		if k := w.finish(&w.queue[n]); k != errs.OK {
			w.queue[n].fail(k)
			w.failures++
			w.lastError = k
		}
		n++
	}
	if n == 0 {
		return
	}
	left := copy(w.queue, w.queue[n:])
	clear(w.queue[left:])
	w.queue = w.queue[:left]
	w.count.Store(int32(left))
}

// finish returns a delivered write's result, and runs its callback on success.
func (w *pendingWrites) finish(p *pendingWrite) errs.Kind {
	res, err := p.call.Wait(context.Background())
	switch {
	case err != nil:
		return state.KindOf(err)
	case res.Kind == errs.OK && p.done != nil:
		p.done(res)
	}
	if contents.Grew(res.Body) {
		w.growths.Add(1)
	}
	return res.Kind
}

// opened initializes a new handle, so that its first fsync returns only errors that no fsync has
// reported. A program may write, close, reopen and then sync a file, and must still learn of a
// failed write.
func (w *pendingWrites) opened(h *Handle) {
	w.mu.Lock()
	defer w.mu.Unlock()
	h.errorsSeen = w.reported
}

// everFailed reports whether any write to the file has failed after it returned.
func (w *pendingWrites) everFailed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failures > 0
}

// takeSyncError returns the file's latest write error, from any handle, unless an fsync through h
// has already seen it.
func (w *pendingWrites) takeSyncError(h *Handle) errs.Kind {
	w.mu.Lock()
	defer w.mu.Unlock()
	if h.errorsSeen == w.failures {
		return errs.OK
	}
	h.errorsSeen = w.failures
	w.reported = w.failures
	return w.lastError
}
