package fusefs

import (
	"context"
	"testing"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// eventually polls ok for up to a minute. It is for background work that signals no completion.
func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	deadline := time.After(time.Minute)
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-deadline:
			t.Fatalf("timed out waiting until %s", what)
		case <-tick.C:
		}
	}
}

// orphans returns the unlinked inodes that have not been reaped yet.
func (s *fakeStore) orphans() []ids.Ino {
	var all []ids.Ino
	r, err := s.ReadLatest(context.Background(), ids.Namespace)
	if err != nil {
		panic(err)
	}
	namespace.Orphans(r, 0, func(ino ids.Ino, _ namespace.Orphan) bool {
		all = append(all, ino)
		return true
	})
	return all
}

// awaitOrphans waits until exactly left orphans remain.
func (m *testMount) awaitOrphans(t testing.TB, left int) {
	t.Helper()
	eventually(t, "the orphans are reaped", func() bool { return len(m.store.orphans()) == left })
}
