package index

import (
	"sync"

	"dfs/internal/index/btree"
)

// memtable is a KV that buffers recent changes in memory and drains them to the underlying store in
// large sorted batches. A row that changes in every transaction (a counter, a busy directory)
// reaches the store once per batch, and a row that is created and deleted between drains never
// does. A sorted batch is also much cheaper for the store than individual rows.
//
//	Apply --> active --> draining --> store        each layer shadows those to its right
//
// Batches are applied atomically and in order, so the store always holds a prefix of the
// transactions (X2).
type memtable struct {
	store KV
	limit int // size of active, in bytes, that starts a drain

	mu         sync.Mutex
	drained    *sync.Cond // signaled when a drain ends
	active     btree.Tree[memEntry]
	size       int                   // approximate bytes in active
	openIters  int                   // open iterators that share active's mutable nodes
	generation uint64                // incremented by detachIters
	draining   *btree.Tree[memEntry] // immutable batch being applied to store, or nil
	err        error                 // error of a failed drain, whose batch stays readable
}

// memEntry is a value or tombstone in the memtable.
type memEntry struct {
	value   []byte
	deleted bool
	fresh   bool // no lower layer has the key, so deleting it needs no tombstone
}

// memEntryOverhead is the approximate size of an entry in bytes, excluding key and value.
const memEntryOverhead = 96

func newMemtable(store KV, limit int) *memtable {
	b := &memtable{store: store, limit: limit}
	b.drained = sync.NewCond(&b.mu)
	return b
}

// Err returns the fatal error of a drain or of the underlying store.
func (b *memtable) Err() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.errLocked()
}

func (b *memtable) errLocked() error {
	if b.err != nil {
		return b.err
	}
	return b.store.Err()
}

// Apply applies the changes atomically. It blocks only if draining falls behind.
func (b *memtable) Apply(changes []Change) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.size >= 2*b.limit && b.draining != nil && b.errLocked() == nil {
		b.drained.Wait()
	}
	if err := b.errLocked(); err != nil {
		return err
	}
	if b.openIters > 0 {
		b.active.Share()
		b.detachIters()
	}
	for i := range changes {
		b.applyLocked(&changes[i])
	}
	if b.size >= b.limit && b.draining == nil {
		go b.drain(b.beginDrain())
	}
	return nil
}

// applyLocked applies one change. b.mu must be held.
func (b *memtable) applyLocked(c *Change) {
	h, existed := b.active.Slot(c.Key)
	if !existed {
		h.fresh = c.New
		b.size += memEntryOverhead + len(c.Key)
	}
	b.size += len(c.Value) - len(h.value)
	h.value = c.Value
	h.deleted = c.Delete
	if h.deleted && h.fresh {
		b.active.Delete(c.Key)
		b.size -= memEntryOverhead + len(c.Key)
	}
}

// detachIters stops counting the open iterators, once active no longer shares mutable nodes with
// them. b.mu must be held.
func (b *memtable) detachIters() {
	b.openIters = 0
	b.generation++
}

// beginDrain turns the active tree into the draining one and returns it. b.mu must be held, and no
// drain may be in progress.
func (b *memtable) beginDrain() *btree.Tree[memEntry] {
	t := b.active
	b.draining = &t
	b.active = btree.Tree[memEntry]{}
	b.size = 0
	b.detachIters()
	return &t
}

// drain applies the tree from beginDrain to the store.
func (b *memtable) drain(t *btree.Tree[memEntry]) {
	changes := make([]Change, 0, t.Len())
	t.Each(func(key []byte, h memEntry) {
		changes = append(changes, Change{Key: key, Value: h.value, Delete: h.deleted})
	})
	err := b.store.Apply(changes)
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
func (b *memtable) awaitDrain() error {
	for b.draining != nil && b.errLocked() == nil {
		b.drained.Wait()
	}
	return b.errLocked()
}

// Get returns the value of key.
func (b *memtable) Get(key []byte) ([]byte, bool, error) {
	b.mu.Lock()
	h, ok := b.active.Get(key)
	if !ok && b.draining != nil {
		h, ok = b.draining.Get(key)
	}
	b.mu.Unlock()
	if ok {
		return h.value, !h.deleted, nil
	}
	return b.store.Get(key) // includes anything drained since the unlock
}

// Iter returns a merged snapshot of all layers. Holding the lock keeps a new drain from starting
// before the store's iterator exists, so the store can gain only rows that the snapshot already has
// from draining.
func (b *memtable) Iter(from, to []byte) (Iter, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	it, err := b.store.Iter(from, to)
	if err != nil {
		return nil, err
	}
	if b.draining != nil {
		it = newOverlayIter(*b.draining, it, from, to)
	}
	if b.active.Len() > 0 {
		b.openIters++
		it = &memtableIter{newOverlayIter(b.active, it, from, to), b, b.generation}
	}
	return it, nil
}

// memtableIter prevents in-place updates of the active tree while it is open. Most iterators are
// closed before the next Apply, which then copies no nodes.
type memtableIter struct {
	*overlayIter
	b          *memtable
	generation uint64
}

func (i *memtableIter) Close() error {
	i.b.mu.Lock()
	if i.generation == i.b.generation {
		i.b.openIters--
	}
	i.b.mu.Unlock()
	return i.overlayIter.Close()
}

// Flush makes everything applied so far durable.
func (b *memtable) Flush() error {
	b.mu.Lock()
	if err := b.awaitDrain(); err != nil {
		b.mu.Unlock()
		return err
	}
	t := b.beginDrain()
	b.mu.Unlock()
	b.drain(t)
	if err := b.Err(); err != nil {
		return err
	}
	return b.store.Flush()
}

// Close waits for a drain in progress and closes the store.
func (b *memtable) Close() error {
	b.mu.Lock()
	for b.draining != nil && b.err == nil {
		b.drained.Wait()
	}
	err := b.err
	b.mu.Unlock()
	if closeErr := b.store.Close(); err == nil {
		err = closeErr
	}
	return err
}
