package vfstest

import (
	"context"
	"sync"
	"time"

	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// StartClock lets the time of the mount's leases pass as in production.
func (s *Store) StartClock() { s.leaseClock.start() }

// TakeLease returns once the mount has a lease. It skips the pauses that the Holder makes between
// two requests and after a recall.
func (s *Store) TakeLease(c namespace.Claim) {
	var skipped time.Time
	s.await("the mount has the lease", func() bool {
		if s.Leases().Remaining(c) > 0 {
			return true
		}
		if time.Since(skipped) > time.Second { // a request that was under way may begin another pause
			skipped = time.Now()
			s.leaseClock.advance(20 * time.Second)
		}
		s.Leases().Want(c, time.Hour)
		return false
	})
}

// TakeRights gives the mount the intent and the rights to write the files of a directory, as its
// first file there would. Later requests need not wait for those.
func (s *Store) TakeRights(dir ids.Ino) {
	ctx := index.NewScope(context.Background())
	claim := namespace.Claim{Dir: dir, Parts: namespace.Listing | namespace.Contents}
	s.check(s.Leases().Intend(ctx, claim))
	s.Leases().Release(claim)
	file := namespace.FileRef{Home: dir, Ino: unusedIno}
	s.check(s.Rights().BeforeChange(ctx, file))
	s.check(s.Rights().Cache(ctx, file))
	s.Drain()
}

// Leases implements vfs.Store.
func (s *Store) Leases() vfs.Leases { return &s.intents }

// Intents returns the number of the mount's intents on a directory that have not been released.
func (s *Store) Intents(dir ids.Ino) int {
	s.intents.mu.Lock()
	defer s.intents.mu.Unlock()
	return s.intents.users[dir]
}

// intentCounter counts the intents that the mount gets from its lease.Holder. It panics if the mount
// releases an intent twice.
type intentCounter struct {
	vfs.Leases

	mu    sync.Mutex
	users map[ids.Ino]int
}

func (l *intentCounter) Intend(ctx context.Context, claims ...namespace.Claim) error {
	err := l.Leases.Intend(ctx, claims...)
	if err == nil {
		l.count(claims, 1)
	}
	return err
}

func (l *intentCounter) Recall(ctx context.Context, claims ...namespace.Claim) error {
	err := l.Leases.Recall(ctx, claims...)
	if err == nil {
		l.count(claims, 1)
	}
	return err
}

func (l *intentCounter) TryIntend(claims ...namespace.Claim) bool {
	ok := l.Leases.TryIntend(claims...)
	if ok {
		l.count(claims, 1)
	}
	return ok
}

func (l *intentCounter) Release(claims ...namespace.Claim) {
	l.count(claims, -1)
	l.Leases.Release(claims...)
}

func (l *intentCounter) count(claims []namespace.Claim, delta int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.users == nil {
		l.users = map[ids.Ino]int{}
	}
	for _, c := range claims {
		l.users[c.Dir] += delta
		if l.users[c.Dir] < 0 || c.Dir == 0 {
			panic("vfstest: an intent has no directory, or was released twice")
		}
	}
}
