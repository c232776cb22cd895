package vfstest

import (
	"context"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
)

// softTimeout is the router.Config.Timeout of Self. Only a jump of the router's clock reaches it.
const softTimeout = 24 * time.Hour

// Cut breaks the link from Self to the group of a remote subgroup, until Heal. The router's clock
// jumps, so that the group counts as down at once. If Soft is set, calls to the group also time out.
func (s *Store) Cut(sub ids.Subgroup) {
	s.linksMu.Lock()
	defer s.linksMu.Unlock()
	s.cut = append(s.cut, sub)
	s.cluster.Disconnect(Self, s.nodeOf(s.groupOf(sub)))
	s.routerClock.advance(time.Minute)
	if s.Soft.Load() {
		s.routerClock.advance(softTimeout)
	}
}

// TakeDown is Cut for the shard of a file, until the test ends. TakeDown syncs first, because the
// router would not write to any other group while that shard has changes that may not be durable.
func (s *Store) TakeDown(t testing.TB, path string) ids.Subgroup {
	sub := s.DataShard(s.InoAt(t, path))
	s.check(s.Store.Sync(t.Context(), sub))
	s.Cut(sub)
	t.Cleanup(s.Heal)
	return sub
}

// Heal restores the links that Cut has broken, and waits for the new sessions.
func (s *Store) Heal() {
	s.linksMu.Lock()
	defer s.linksMu.Unlock()
	for _, sub := range s.cut {
		s.cluster.Reconnect(Self, s.nodeOf(s.groupOf(sub)))
		s.await("the router has a session", func() bool {
			outage, _ := s.Outage(sub)
			return outage == 0
		})
	}
	s.cut = nil
}

// FailOver ends all sessions of Self, calls meanwhile, and opens new sessions. No gateway reports
// the changes that meanwhile makes.
func (s *Store) FailOver(meanwhile func()) {
	s.Drain()
	s.linksMu.Lock()
	for sub := range s.subgroups() {
		s.cut = append(s.cut, sub)
		s.cluster.Disconnect(Self, s.nodeOf(s.groupOf(sub)))
	}
	s.linksMu.Unlock()
	meanwhile()
	s.Heal()
}

// ReportAll returns once the gateways have reported all changes so far to the mount.
func (s *Store) ReportAll() {
	for sub := range s.subgroups() {
		s.check(s.PeekLatest(index.NewScope(context.Background()), sub))
	}
}
