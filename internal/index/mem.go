package index

import (
	"fmt"
	"sync"

	"dfs/internal/index/btree"
)

// Mem is a deterministic in-memory KV for tests and simulation.
type Mem struct {
	mu      sync.Mutex
	current btree.Tree[[]byte]
	flushed btree.Tree[[]byte]
}

// NewMem returns an empty store.
func NewMem() *Mem { return new(Mem) }

// Get returns the value of key.
func (m *Mem) Get(key []byte) ([]byte, bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	v, ok := m.current.Get(key)
	return v, ok, nil
}

// Iter iterates over a snapshot.
func (m *Mem) Iter(from, to []byte) (Iter, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &memIter{treeIter[[]byte]{tree: m.current.Snapshot(), from: from, to: to}}, nil
}

// Apply applies the changes atomically. It panics if a key marked New exists.
func (m *Mem) Apply(changes []Change) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range changes {
		if c.Delete {
			m.current.Delete(c.Key)
		} else {
			if _, ok := m.current.Get(c.Key); ok && c.New {
				panic(fmt.Sprintf("index: %q was added but exists", c.Key))
			}
			m.current.Set(c.Key, c.Value)
		}
	}
	return nil
}

// Flush takes the snapshot that Crash returns.
func (m *Mem) Flush() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.flushed = m.current.Snapshot()
	return nil
}

// Crash returns a new store with the contents as of the last Flush. m is unchanged.
func (m *Mem) Crash() *Mem {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &Mem{current: m.flushed.Snapshot(), flushed: m.flushed.Snapshot()}
}

// Len returns the number of rows in all tables.
func (m *Mem) Len() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.current.Len()
}

// Close does nothing.
func (m *Mem) Close() error { return nil }

// Err returns nil.
func (m *Mem) Err() error { return nil }

type memIter struct{ treeIter[[]byte] }

func (i *memIter) Value() []byte { return i.val }
func (i *memIter) Close() error  { return nil }
