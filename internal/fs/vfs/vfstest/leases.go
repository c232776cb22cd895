package vfstest

import (
	"context"
	"sync"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Leases implements vfs.Leases without any operation. It grants every intent, the lease on the Paths of every
// directory, and any that Want asks for. Another node's operation recalls them. Package lease tests the real protocol.
type Leases struct {
	noQueue

	// OnRecall, if set, is called by Recall. Set it before the Store is in use.
	OnRecall func([]namespace.Claim)

	store *Store

	mu        sync.Mutex
	observer  lease.Observer
	recalling int
	wanted    sync.Map // of namespace.Claim
	users     map[ids.Ino]int
}

// Leases implements vfs.Store.
func (s *Store) Leases() vfs.Leases { return &s.Holder }

// Rights implements vfs.Store. The operations of other nodes recall nothing.
func (s *Store) Rights() vfs.Rights { return vfs.SoleRights{} }

// Observe implements vfs.Leases.
func (l *Leases) Observe(o lease.Observer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.observer = o
}

// recallFor recalls the leases on the names that an operation changes, until it has been queued.
func (l *Leases) recallFor(encoded []byte) (queued func()) {
	add := func(n int) func([]namespace.Claim) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.recalling += n
		return l.observer.Recalled
	}
	recalled := add(1)
	for _, name := range namespace.DirNamesRemoved(encoded) {
		if recalled != nil {
			recalled([]namespace.Claim{{Dir: name.Dir, Parts: namespace.Paths}})
		}
	}
	if op, err := namespace.Decode(encoded); err == nil && recalled != nil {
		for _, dir := range op.Footprint().Dirs() {
			c := namespace.Claim{Dir: dir, Parts: namespace.Listing}
			if _, ok := l.wanted.LoadAndDelete(c); ok {
				recalled([]namespace.Claim{c})
			}
		}
	}
	return func() { add(-1) }
}

// Remaining implements vfs.Leases.
func (l *Leases) Remaining(c namespace.Claim) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, wanted := l.wanted.Load(c)
	if c.Parts != namespace.Paths && !wanted || l.recalling > 0 || l.store.pending[ids.Namespace].Load() > 0 {
		return 0
	}
	return namespace.LeaseTerm
}

// Missed does nothing.
func (l *Leases) Missed(index.Scope, namespace.Claim, ids.Ino) {}

// Want implements vfs.Leases.
func (l *Leases) Want(c namespace.Claim, _ time.Duration) { l.wanted.Store(c, true) }

// ReturnAll does nothing.
func (l *Leases) ReturnAll(context.Context) error { return nil }

// Intend implements vfs.Leases.
func (l *Leases) Intend(_ context.Context, claims ...namespace.Claim) error {
	l.count(claims, 1)
	return nil
}

// Recall implements vfs.Leases.
func (l *Leases) Recall(ctx context.Context, claims ...namespace.Claim) error {
	if l.OnRecall != nil {
		l.OnRecall(claims)
	}
	return l.Intend(ctx, claims...)
}

// TryIntend implements vfs.Leases.
func (l *Leases) TryIntend(claims ...namespace.Claim) bool {
	l.count(claims, 1)
	return true
}

// Release implements vfs.Leases. It panics if a claim has no intent.
func (l *Leases) Release(claims ...namespace.Claim) { l.count(claims, -1) }

func (l *Leases) count(claims []namespace.Claim, delta int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.users == nil {
		l.users = map[ids.Ino]int{}
	}
	for _, c := range claims {
		if l.users[c.Dir] += delta; l.users[c.Dir] < 0 || c.Dir == 0 {
			panic("vfstest: an intent has no directory, or was released twice")
		}
	}
}

// Users returns the number of intents on a directory that have not been released.
func (l *Leases) Users(dir ids.Ino) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.users[dir]
}

// Settle does nothing.
func (l *Leases) Settle(index.Scope, namespace.Claim) (hlc.Timestamp, error) { return 0, nil }

// noQueue is a vfs.Queue that takes nothing. The tests of write-back need the real Store.
type noQueue struct{}

func (noQueue) WritesBack() bool                            { return false }
func (noQueue) Write(ids.Ino, int64, []byte) bool           { return false }
func (noQueue) SetTimes(_ ids.Ino, _, _ contents.Time) bool { return false }
func (noQueue) Close(ids.Ino) bool                          { return false }
func (noQueue) QueuedAttr(ids.Ino) (contents.Attr, bool)    { return contents.Attr{}, false }
func (noQueue) AwaitCreated(context.Context, ids.Ino) error { return nil }
func (noQueue) Drain(context.Context) error                 { return nil }
func (noQueue) IsDrained() bool                             { return true }
func (noQueue) Draft(index.Scope) index.Reader              { return nil }

func (noQueue) Queue(index.Scope, lease.Change) (lease.Outcome, bool, error) {
	return lease.Outcome{}, false, nil
}
