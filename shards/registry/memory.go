package registry

import (
	"context"
	"maps"
	"sync"

	"dfs/internal/leaf/errs"
)

// Memory is a Store that is not replicated, for tests. The zero value is empty.
type Memory struct {
	mu       sync.Mutex
	entries  Snapshot
	revision uint64
	clients  []*Client
}

// NewClient returns a client of m that is notified of every change.
func (m *Memory) NewClient() *Client {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := New(m, nil)
	m.clients = append(m.clients, c)
	return c
}

// Load implements Store.
func (m *Memory) Load(context.Context) (Snapshot, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.entries), nil
}

// Put implements Store.
func (m *Memory) Put(_ context.Context, key string, revision uint64, value []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.entries[key].Revision != revision {
		return errs.Stale
	}
	if m.entries == nil {
		m.entries = Snapshot{}
	}
	m.revision++
	m.entries[key] = Entry{Revision: m.revision, Value: value}
	if value == nil {
		delete(m.entries, key)
	}
	for _, c := range m.clients {
		c.Notify()
	}
	return nil
}
