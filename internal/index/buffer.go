package index

import "sync"

// memtable is a KV that buffers recent changes in memory and drains them to the underlying store in
// large sorted batches. A row that changes in every transaction (a counter, a busy directory)
// reaches the store once per batch, and a row that is created and deleted between drains never
// does. A sorted batch is also much cheaper for the store than individual rows.
//
//	Apply --> active --> draining --> store        each layer shadows those to its right
//
// Batches are applied atomically and in order, so the store always holds a prefix of the
// transactions (X2).
type buffer struct {
	low   KV
	limit int // size of active, in bytes, that starts a drain

	mu       sync.Mutex
	drained  *sync.Cond // signaled when a drain ends
	top      tree[held]
	size     int         // approximate bytes in active
	shown    int         // open iterators that share active's mutable nodes
	era      uint64      // incremented by detachIters
	draining *tree[held] // immutable batch being applied to store, or nil
	err      error       // error of a failed drain, whose batch stays readable
}

// memEntry is a value or tombstone in the memtable.
type held struct {
	value   []byte
	deleted bool
	fresh   bool // no lower layer has the key, so deleting it needs no tombstone
}

// memEntryOverhead is the approximate size of an entry in bytes, excluding key and value.
const heldCost = 96

func newBuffer(low KV, limit int) *buffer {
	b := &buffer{low: low, limit: limit}
	b.drained = sync.NewCond(&b.mu)
	return b
}

// Err returns the fatal error of a drain or of the underlying store.
func (b *buffer) Err() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.errLocked()
}

func (b *buffer) errLocked() error {
	if b.err != nil {
		return b.err
	}
	return b.low.Err()
}

// Apply applies the changes atomically. It blocks only if draining falls behind.
func (b *buffer) Apply(changes []Change) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.size >= 2*b.limit && b.draining != nil && b.errLocked() == nil {
		b.drained.Wait()
	}
	if err := b.errLocked(); err != nil {
		return err
	}
	if b.shown > 0 {
		b.top.share()
		b.leave()
	}
	for i := range changes {
		b.hold(&changes[i])
	}
	if b.size >= b.limit && b.draining == nil {
		go b.drain(b.beginDrain())
	}
	return nil
}

// applyLocked applies one change. b.mu must be held.
func (b *buffer) hold(c *Change) {
	h, was := b.top.slot(c.Key)
	if !was {
		h.fresh = c.New
		b.size += heldCost + len(c.Key)
	}
	b.size += len(c.Value) - len(h.value)
	h.value, h.deleted = c.Value, c.Delete
	if h.deleted && h.fresh {
		b.top.delete(c.Key)
		b.size -= heldCost + len(c.Key)
	}
}

// detachIters stops counting the open iterators, once active no longer shares mutable nodes with
// them. b.mu must be held.
func (b *buffer) leave() {
	b.shown = 0
	b.era++
}

// beginDrain turns the active tree into the draining one and returns it. b.mu must be held, and no
// drain may be in progress.
func (b *buffer) beginDrain() *tree[held] {
	t := b.top
	b.draining, b.top, b.size = &t, tree[held]{}, 0
	b.leave()
	return &t
}

// drain applies the tree from beginDrain to the store.
func (b *buffer) drain(t *tree[held]) {
	changes := make([]Change, 0, t.count)
	t.each(func(key []byte, h held) {
		changes = append(changes, Change{Key: key, Value: h.value, Delete: h.deleted})
	})
	err := b.low.Apply(changes)
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil {
		b.err = err
	} else {
		b.draining = nil
	}
	b.drained.Broadcast()
}

// awaitDrain waits until no drain is in progress. b.mu must be held.
func (b *buffer) settle() error {
	for b.draining != nil && b.errLocked() == nil {
		b.drained.Wait()
	}
	return b.errLocked()
}

// Get returns the value of key.
func (b *buffer) Get(key []byte) ([]byte, bool, error) {
	b.mu.Lock()
	h, ok := b.top.get(key)
	if !ok && b.draining != nil {
		h, ok = b.draining.get(key)
	}
	b.mu.Unlock()
	if ok {
		return h.value, !h.deleted, nil
	}
	return b.low.Get(key) // includes anything drained since the unlock
}

// Iter returns a merged snapshot of all layers. Holding the lock keeps a new drain from starting
// before the store's iterator exists, so the store can gain only rows that the snapshot already has
// from draining.
func (b *buffer) Iter(from, to []byte) (Iter, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	it, err := b.low.Iter(from, to)
	if err != nil {
		return nil, err
	}
	if b.draining != nil {
		it = newOverIter(*b.draining, it, from, to)
	}
	if b.top.count > 0 {
		b.shown++
		it = &shownIter{newOverIter(b.top, it, from, to), b, b.era}
	}
	return it, nil
}

// memtableIter prevents in-place updates of the active tree while it is open. Most iterators are
// closed before the next Apply, which then copies no nodes.
type shownIter struct {
	*overIter
	b   *buffer
	era uint64
}

func (i *shownIter) Close() error {
	i.b.mu.Lock()
	if i.era == i.b.era {
		i.b.shown--
	}
	i.b.mu.Unlock()
	return i.overIter.Close()
}

// Flush makes everything applied so far durable.
func (b *buffer) Flush() error {
	b.mu.Lock()
	if err := b.settle(); err != nil {
		b.mu.Unlock()
		return err
	}
	t := b.beginDrain()
	b.mu.Unlock()
	b.drain(t)
	if err := b.Err(); err != nil {
		return err
	}
	return b.low.Flush()
}

// Close waits for a drain in progress and closes the store.
func (b *buffer) Close() error {
	b.mu.Lock()
	for b.draining != nil && b.err == nil {
		b.drained.Wait()
	}
	err := b.err
	b.mu.Unlock()
	if closed := b.low.Close(); err == nil {
		err = closed
	}
	return err
}
