package fusefs

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/objects"
)

// gatherer makes one operation of small writes to a file, as Nagle's algorithm does with small packets
// (RFC 896): the first goes out at once, those after it when that is delivered. A program that writes a line or a page at a time
// would otherwise have all nodes log and apply each.
//
// What is gathered was answered, so it comes before whatever this mount submits afterwards (U17).
type writeCoalescer struct {
	f        *filesystem
	wake     chan struct{}
	hasBatch atomic.Bool // something is gathered, so that the common case takes no lock

	mu    killableMutex // held until what was gathered is submitted
	batch *writeBatch   // or nil
	data  []byte        // of open
}

// gathered is an operation that is not submitted yet. To who waits for one of its writes it is the Call of that.
type writeBatch struct {
	coalescer *writeCoalescer
	h         *handle
	quota     ids.Quota
	parts     []objects.Part
	atEnd     bool // an Append; its one part is where the kernel takes the end to be
	prev      Call // it is submitted when that is delivered

	submitted chan struct{} // closed when call or err is there
	call      Call
	err       error
}

const (
	maxCoalescedWrite = 32 << 10  // bytes; larger writes go out by themselves
	maxBatchBytes     = 128 << 10 // bytes in one operation
	maxBatchParts     = 256       // places in the file
)

// add takes a write if it is small and others of the file are under way.
func (c *writeCoalescer) add(ctx context.Context, w fileWrite) (taken bool, err error) {
	if len(w.data) > maxCoalescedWrite || !w.h.continuesRun() {
		return false, nil
	}
	if err := c.mu.lock(ctx); err != nil {
		return false, err
	}
	defer c.mu.unlock()
	if c.addLocked(w) {
		return true, nil
	}
	if err := c.submitLocked(ctx); err != nil {
		return false, err
	}
	return c.addLocked(w), nil
}

// addNow is add for who must not wait.
func (c *writeCoalescer) tryAdd(w fileWrite) (taken bool) {
	if len(w.data) > maxCoalescedWrite || !w.h.continuesRun() || !c.mu.tryLock() {
		return false
	}
	defer c.mu.unlock()
	return c.addLocked(w) || c.trySubmitLocked() && c.addLocked(w)
}

// takeLocked adds a write to what is gathered, or begins with it if nothing is.
func (c *writeCoalescer) addLocked(w fileWrite) bool {
	if !c.f.store.HasRoom() {
		return false // who writes is to be told now
	}
	part := objects.Part{Off: w.off, Len: int64(len(w.data))}
	if b := c.batch; b != nil {
		if b.h != w.h || b.quota != w.quota || b.atEnd != w.atEnd || len(c.data)+len(w.data) > maxBatchBytes || !b.addPart(part) {
			return false
		}
		c.data = append(c.data, w.data...)
		return true
	}
	prev := w.h.n.mutableFile().writes.newest()
	if prev == nil {
		return false
	}
	if earlier, ok := prev.(*writeBatch); ok {
		prev = earlier.call // or each would keep all those before it
	}
	c.batch = &writeBatch{coalescer: c, h: w.h, quota: w.quota, parts: []objects.Part{part}, atEnd: w.atEnd, prev: prev, submitted: make(chan struct{})}
	c.data = append(slices.Grow(c.data[:0], maxBatchBytes), w.data...)
	c.hasBatch.Store(true)
	c.f.trackWrite(w, c.batch)
	select {
	case c.wake <- struct{}{}:
	default:
	}
	return true
}

// join adds a part if it fits.
func (b *writeBatch) addPart(p objects.Part) bool {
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

func (b *writeBatch) encode() []byte {
	ino := b.h.n.ino
	switch {
	case b.atEnd:
		return objects.Append{Ino: ino, Quota: b.quota}.Encode()
	case len(b.parts) == 1:
		return objects.Write{Ino: ino, Off: b.parts[0].Off, Quota: b.quota}.Encode()
	}
	return objects.WriteMany{Ino: ino, Parts: b.parts, Quota: b.quota}.Encode()
}

// flush submits what is gathered. An error means that ctx ended before.
func (c *writeCoalescer) flush(ctx context.Context) error {
	if !c.hasBatch.Load() {
		return nil
	}
	if err := c.mu.lock(ctx); err != nil {
		return err
	}
	defer c.mu.unlock()
	return c.submitLocked(ctx)
}

// flushNow is flush for who must not wait. It reports whether nothing is gathered any more.
func (c *writeCoalescer) tryFlush() bool {
	if !c.hasBatch.Load() {
		return true
	}
	if !c.mu.tryLock() {
		return false
	}
	defer c.mu.unlock()
	return c.trySubmitLocked()
}

// trySubmitLocked submits what is gathered if that needs no waiting. It reports whether nothing is gathered any more.
func (c *writeCoalescer) trySubmitLocked() bool {
	b := c.batch
	if b == nil {
		return true
	}
	call, ok := c.f.store.TrySubmit(c.f.store.DataShard(b.h.n.ino), b.encode(), c.data)
	if ok {
		c.finishLocked(call, nil)
	}
	return ok
}

func (c *writeCoalescer) submitLocked(ctx context.Context) error {
	b := c.batch
	if b == nil {
		return nil
	}
	var call Call
	err := waitKillable(ctx, func(ctx context.Context) (err error) {
		call, err = c.f.store.SubmitOwed(ctx, c.f.store.DataShard(b.h.n.ino), b.encode(), c.data)
		return err
	})
	if kindOf(err) == errs.Interrupted {
		return err
	}
	c.finishLocked(call, err)
	return nil
}

// sentLocked notes what became of what was gathered.
func (c *writeCoalescer) finishLocked(call Call, err error) {
	c.batch.call, c.batch.err = call, err
	close(c.batch.submitted)
	c.batch = nil
	c.hasBatch.Store(false)
}

// gatherPatience is for how long the end of a mount waits for room for what was gathered.
const coalescerFinalTimeout = time.Second

// last submits what is gathered when no more comes: it was answered, so it must not be lost with the mount.
func (c *writeCoalescer) finalFlush() {
	ctx, cancel := context.WithTimeout(context.Background(), coalescerFinalTimeout)
	defer cancel()
	if err := c.flush(ctx); err != nil {
		c.f.log.Warn("small writes are lost: they could not be submitted before the filesystem was unmounted", "error", err)
	}
}

// run submits what is gathered in time, until the mount is gone.
func (c *writeCoalescer) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.wake:
		}
		if c.mu.lock(ctx) != nil {
			return
		}
		b := c.batch
		c.mu.unlock()
		if b == nil || waitDelivered(ctx, b.prev) != nil {
			continue
		}
		if c.mu.lock(ctx) != nil {
			return
		}
		if c.batch == b {
			_ = c.submitLocked(ctx) // fails only if the mount is gone
		}
		c.mu.unlock()
	}
}

// Then has fn called when the operation is delivered, or cannot be submitted.
func (b *writeBatch) Then(fn func()) {
	select {
	case <-b.submitted:
	default:
		go func() {
			<-b.submitted
			b.Then(fn)
		}()
		return
	}
	if b.err != nil {
		fn()
		return
	}
	b.call.Then(fn)
}

// Ready says that the operation is delivered, or cannot be submitted.
func (b *writeBatch) Ready() bool {
	select {
	case <-b.submitted:
		return b.err != nil || b.call.Ready()
	default:
		return false
	}
}

// Wait submits the operation, if nobody has yet, and waits for it.
func (b *writeBatch) Wait(ctx context.Context) (Result, error) {
	select {
	case <-b.submitted:
	default:
		if err := b.coalescer.flush(ctx); err != nil {
			return Result{}, err
		}
	}
	if b.err != nil {
		return Result{}, b.err
	}
	return b.call.Wait(ctx)
}
