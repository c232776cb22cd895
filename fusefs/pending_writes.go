package fusefs

import (
	"context"
	"sync"
	"sync/atomic"

	"dfs/internal/errs"
)

// pendingWrite is an operation on a file's contents that was answered but maybe not delivered yet.
type pendingWrite struct {
	call Call
	seq  uint64
	h    *handle
	done func(Result) // or nil; called when it was delivered
}

// writes are the pending writes of one inode, oldest first (U7). Everything else that asks for the inode's
// contents or attributes settles them first, so this node sees its own writes at once.
type pendingWrites struct {
	count atomic.Int32 // len(queue), so that the common case takes no lock

	mu    sync.Mutex
	queue []pendingWrite
	seq   uint64
	writeErrors
}

// losses are the writes of a file that went wrong.
type writeErrors struct {
	failures  uint64    // how many
	lastError errs.Kind // the last of those
	reported  uint64    // how many of those fsync has told of
}

// quiet says that nothing is pending.
func (w *pendingWrites) idle() bool {
	if w.count.Load() == 0 {
		return true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reapLocked()
	return len(w.queue) == 0
}

// add notes a write that was submitted.
func (w *pendingWrites) add(p pendingWrite) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seq++
	p.seq = w.seq
	w.queue = append(w.queue, p)
	w.count.Store(int32(len(w.queue)))
}

// newest returns the last write that is not delivered, or nil.
func (w *pendingWrites) newest() Call {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) == 0 || w.queue[len(w.queue)-1].call.Ready() {
		return nil
	}
	return w.queue[len(w.queue)-1].call
}

// last returns the number of the newest write.
func (w *pendingWrites) lastSeq() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.seq
}

// then is settle for who does not wait: it has fn called when the writes up to a number are delivered. Those that were made at the same
// time may be noted in another order than they are delivered in.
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

// room waits until less than limit writes are pending.
func (w *pendingWrites) awaitCapacity(ctx context.Context, limit int) error {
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

// settle waits until the writes that are pending now are delivered. What went wrong with them is for the handles
// they were made through; the error is only that ctx ended.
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
		last := 0 // one file's writes are delivered in order: waiting for the last is waking up once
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

// waitDelivered waits for a call whatever its result; the error is only that ctx ended.
func waitDelivered(ctx context.Context, c Call) error {
	if _, err := await(ctx, c); err != nil && !c.Ready() {
		return errs.Wrap(errs.Interrupted, err, "waiting for earlier writes")
	}
	return nil
}

// reapLocked takes what was delivered off the front.
func (w *pendingWrites) reapLocked() {
	n := 0
	for n < len(w.queue) && w.queue[n].call.Ready() {
		if k := w.queue[n].finish(); k != errs.OK {
			w.queue[n].h.fail(k)
			w.failures, w.lastError = w.failures+1, k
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

// finish takes a delivered write's result.
func (p *pendingWrite) finish() errs.Kind {
	res, err := p.call.Wait(context.Background())
	switch {
	case err != nil:
		return kindOf(err)
	case res.Kind == errs.OK && p.done != nil:
		p.done(res)
	}
	return res.Kind
}

// opened is told of a new handle: an fsync through it tells what none has told yet.
func (w *pendingWrites) opened(h *handle) {
	w.mu.Lock()
	defer w.mu.Unlock()
	h.errorsSeen = w.reported
}

// everFailed reports whether a write to the file has failed after it was answered.
func (w *pendingWrites) everFailed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failures > 0
}

// lost returns what went wrong with writes to the file, through any handle, since an fsync through this one was last told.
func (w *pendingWrites) takeSyncError(h *handle) errs.Kind {
	w.mu.Lock()
	defer w.mu.Unlock()
	if h.errorsSeen == w.failures {
		return errs.OK
	}
	h.errorsSeen, w.reported = w.failures, w.failures
	return w.lastError
}
