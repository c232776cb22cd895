package vfs

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// writeCoalescer merges small writes to a file into one operation, like Nagle's algorithm (RFC
// 896): the first write is submitted immediately, and later writes are batched until the first is
// delivered. Otherwise every node would log and apply each line or page that an application writes.
//
// The first write to a new file in a remote shard is batched too. Most such files are small, and
// are closed right after they were written. The batch then carries the whole file and the report of
// its close. A separate report would cost a later rename an operation, and often a sync.
//
// Batched writes have already returned, so they must be flushed before the mount submits anything
// else (U17). Suppose that a program writes a file and then renames it. If the rename overtook the
// batch, a crash could leave an incomplete file under the new name.
type writeCoalescer struct {
	store      Store
	trackWrite func(Write, state.Call) // adds a batch to its file's pending writes
	log        *slog.Logger

	wake chan struct{}

	mu    state.Mutex                // guards the fields below; held while submitting
	batch atomic.Pointer[writeBatch] // the unsubmitted batch, or nil; may be loaded without mu
	data  []byte                     // payload of batch
}

func newWriteCoalescer(store Store, trackWrite func(Write, state.Call), log *slog.Logger) *writeCoalescer {
	return &writeCoalescer{
		store: store, trackWrite: trackWrite, log: log, wake: make(chan struct{}, 1),
		mu: state.Mutex{Scheduler: store.Scheduler()},
	}
}

// writeBatch is a group of coalesced writes. It implements Call, even before it is submitted.
type writeBatch struct {
	coalescer *writeCoalescer
	h         *Handle
	quota     ids.Quota
	parts     []contents.Part
	atEnd     bool       // an append; its only part starts at the kernel's end of file
	prev      state.Call // the previous write, whose delivery triggers submission; nil if there is none
	begins    bool       // the batch begins the handle's write run
	closes    bool       // the batch also ends that run, and takes no further write

	aloneUntil hlc.Timestamp // of the first write
	buffered   bool          // likewise

	submitted chan struct{} // closed once call or err is set
	call      state.Call
	err       error
}

const (
	maxCoalescedWrite = 32 << 10  // bytes; larger writes are submitted directly
	maxBatchBytes     = 128 << 10 // payload of one batch
	maxBatchParts     = 256       // disjoint ranges in one batch
	// batchDelay is how long a batch collects writes unless it fills up or is waited for.
	batchDelay = 4 * time.Millisecond
)

// add batches a write if it is small, and either follows a write that is in flight or is the first
// to a new file. If taken is false, the caller must submit the write.
func (c *writeCoalescer) add(ctx context.Context, w Write) (taken bool, err error) {
	first := w.Handle.created.Swap(false) && w.aloneUntil != 0 && !w.Append
	if len(w.Data) > maxCoalescedWrite || !first && !w.Handle.continuesRun() {
		return false, nil
	}
	if err := c.mu.Lock(ctx); err != nil {
		return false, err
	}
	defer c.mu.Unlock()
	if c.addLocked(w, first) {
		return true, nil
	}
	if !c.trySubmitLocked() {
		if err := c.submitLocked(ctx); err != nil {
			return false, err
		}
	}
	return c.addLocked(w, first), nil
}

// addLocked adds a write to the batch, or starts a batch if there is none. It reports whether it
// has taken the write. first says that the write is the first to a new file.
func (c *writeCoalescer) addLocked(w Write, first bool) bool {
	// A batch skips the check for disk space (SubmitOptions.Admitted). So a write for a full group must go
	// alone. The Store then sends its data to another group, or fails write(2) with ENOSPC.
	if !c.store.HasDiskSpace(c.store.DataShard(w.Handle.File.Ino)) {
		return false
	}
	part := contents.Part{Off: w.Off, Len: int64(len(w.Data))}
	if b := c.batch.Load(); b != nil {
		if b.h != w.Handle || b.quota != w.quota || b.atEnd != w.Append || (b.aloneUntil == 0) != (w.aloneUntil == 0) {
			return false
		}
		if b.closes {
			return false
		}
		if last := b.parts[len(b.parts)-1]; !b.atEnd && last.Off <= w.Off && w.end() <= last.Off+last.Len {
			copy(c.data[int64(len(c.data))-last.Len+w.Off-last.Off:], w.Data) // w lies within the last part
			return true
		}
		if len(c.data)+len(w.Data) > maxBatchBytes || !b.addPart(part) {
			return false
		}
		c.data = append(c.data, w.Data...)
		return true
	}
	prev := w.Handle.File.mutableState().writes.newest()
	if prev == nil && !first {
		return false
	}
	if earlier, ok := prev.(*writeBatch); ok {
		prev = earlier.call // avoid keeping a chain of batches alive
	}
	b := &writeBatch{
		coalescer: c, h: w.Handle, quota: w.quota, parts: []contents.Part{part}, atEnd: w.Append, prev: prev,
		aloneUntil: w.aloneUntil, buffered: w.returnsFirst(), submitted: make(chan struct{}),
	}
	b.begins = first && w.Handle.beginRun(b)
	c.data = append(slices.Grow(c.data[:0], maxBatchBytes), w.Data...)
	c.batch.Store(b)
	c.trackWrite(w, b)
	tasks.Poke(c.wake)
	return true
}

// addPart adds a range to the batch, and reports whether it fit.
func (b *writeBatch) addPart(p contents.Part) bool {
	last := &b.parts[len(b.parts)-1]
	switch {
	case last.Off+last.Len == p.Off:
		last.Len += p.Len
	case b.atEnd || len(b.parts) == maxBatchParts:
		return false
	default:
		b.parts = append(b.parts, p)
	}
	return true
}

// reportClose makes the batch report that a handle was closed, if the batch has the handle's whole
// write run. It reports whether it could, and does not block.
//
// The batch must have the whole run because a write can fail. Watchers would then hear of the
// earlier writes, and never of the close.
func (c *writeCoalescer) reportClose(h *Handle) bool {
	if c.batch.Load() == nil || !c.mu.TryLock() {
		return false
	}
	defer c.mu.Unlock()
	b := c.batch.Load()
	if b == nil || b.h != h || !b.begins || len(b.parts) > 1 {
		return false
	}
	b.closes = true
	return true
}

func (b *writeBatch) encode() []byte {
	op := contents.WithAuthor(b.op().Encode(), b.h.author)
	if b.begins {
		return contents.Begin(op)
	}
	return op
}

func (b *writeBatch) options() state.SubmitOptions {
	return state.SubmitOptions{Off: b.parts[0].Off, Buffered: b.buffered}
}

func (b *writeBatch) op() contents.Op {
	ino := b.h.File.Ino
	switch {
	case b.atEnd:
		return contents.Append{Ino: ino, Quota: b.quota}
	case len(b.parts) == 1:
		return contents.Write{Ino: ino, Off: b.parts[0].Off, Quota: b.quota, AloneUntil: b.aloneUntil, Closes: b.closes}
	}
	return contents.WriteMany{Ino: ino, Parts: b.parts, Quota: b.quota, AloneUntil: b.aloneUntil}
}

// flush submits the batch, if any. It fails only if ctx ends.
func (c *writeCoalescer) flush(ctx context.Context) error {
	if c.batch.Load() == nil {
		return nil
	}
	if err := c.mu.Lock(ctx); err != nil {
		return err
	}
	defer c.mu.Unlock()
	return c.submitLocked(ctx)
}

// tryFlush is the non-blocking form of flush. It returns false if a batch remains.
func (c *writeCoalescer) tryFlush() bool {
	if c.batch.Load() == nil {
		return true
	}
	if !c.mu.TryLock() {
		return false
	}
	defer c.mu.Unlock()
	return c.trySubmitLocked()
}

// trySubmitLocked submits the batch without blocking. It returns false if a batch remains.
func (c *writeCoalescer) trySubmitLocked() bool {
	b := c.batch.Load()
	if b == nil {
		return true
	}
	sub := c.store.DataShard(b.h.File.Ino)
	opts := b.options()
	opts.NoWait = true
	call, err := c.store.Submit(context.Background(), sub, b.encode(), c.data, opts)
	if err != nil {
		return false
	}
	c.finishLocked(call, nil)
	return true
}

func (c *writeCoalescer) submitLocked(ctx context.Context) error {
	b := c.batch.Load()
	if b == nil {
		return nil
	}
	var call state.Call
	err := state.WaitKillable(ctx, func(ctx context.Context) (err error) {
		opts := b.options()
		opts.Admitted = true
		call, err = c.store.Submit(ctx, c.store.DataShard(b.h.File.Ino), b.encode(), c.data, opts)
		return err
	})
	if state.KindOf(err) == errs.Interrupted {
		return err
	}
	c.finishLocked(call, err)
	return nil
}

// finishLocked records the outcome of submitting the batch.
func (c *writeCoalescer) finishLocked(call state.Call, err error) {
	b := c.batch.Load()
	b.call = call
	b.err = err
	close(b.submitted)
	c.batch.Store(nil)
}

// coalescerFinalTimeout bounds finalFlush.
const coalescerFinalTimeout = time.Second

// finalFlush submits the batch at unmount. Its writes have returned, so they must not be dropped.
func (c *writeCoalescer) finalFlush() {
	ctx, cancel := context.WithTimeout(context.Background(), coalescerFinalTimeout)
	defer cancel()
	if err := c.flush(ctx); err != nil {
		c.log.Warn("failed to submit coalesced writes before unmount; they are lost", "error", err)
	}
}

// run submits each batch after batchDelay, once its previous write is delivered, until ctx ends.
func (c *writeCoalescer) run(ctx context.Context) {
	for {
		if s := c.store.Scheduler(); !s.Select(ctx, 0, c.wake, nil, nil) || s.Sleep(ctx, batchDelay) != nil {
			return
		}
		b := c.batch.Load() // without the lock, for which a writer would have to wait
		if b == nil || b.prev != nil && waitDelivered(ctx, b.prev) != nil || c.batch.Load() != b {
			continue
		}
		if c.mu.Lock(ctx) != nil {
			return
		}
		if c.batch.Load() == b {
			_ = c.submitLocked(ctx) // fails only if ctx ends
		}
		c.mu.Unlock()
	}
}

// Then calls fn once the batch is delivered or its submission has failed.
func (b *writeBatch) Then(fn func()) {
	select {
	case <-b.submitted:
	default:
		s := b.coalescer.store.Scheduler()
		s.Go(func() {
			_ = s.Wait(context.Background(), b.submitted) // cannot fail
			b.Then(fn)
		})
		return
	}
	if b.err != nil {
		fn()
		return
	}
	b.call.Then(fn)
}

// Ready reports whether the batch is delivered or its submission has failed.
func (b *writeBatch) Ready() bool {
	return tasks.Closed(b.submitted) && (b.err != nil || b.call.Ready())
}

// Wait submits the batch if necessary and waits for its result.
func (b *writeBatch) Wait(ctx context.Context) (state.Result, error) {
	select {
	case <-b.submitted:
	default:
		if err := b.coalescer.flush(ctx); err != nil {
			return state.Result{}, err
		}
	}
	if b.err != nil {
		return state.Result{}, b.err
	}
	return b.call.Wait(ctx)
}
