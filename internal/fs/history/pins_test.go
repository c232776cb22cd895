package history

import (
	"testing"
	"time"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/hlc"
)

// A relative time resolves to the same timestamp for one process, for a limited period.
func TestRelativeTimes(t *testing.T) {
	m := newPins(newStore(t))
	resolve := func(key resolutionKey, now hlc.Timestamp) hlc.Timestamp {
		at, _ := m.resolve(key, now, now-hlc.Timestamp(10*time.Minute), true)
		return at
	}
	key := resolutionKey{process: 1, dir: 1, name: "@t=-10m"}
	const minute = hlc.Timestamp(time.Minute)
	first := resolve(key, 100*minute)
	if first != 90*minute {
		t.Errorf("resolved to %v", first)
	}
	if again := resolve(key, 101*minute); again != first {
		t.Errorf("timestamp drifted to %v", again)
	}
	if later := resolve(key, 101*minute+1); later != 91*minute+1 {
		t.Errorf("timestamp after expiry = %v", later)
	}
	other := key
	other.process = 2
	if got := resolve(other, 101*minute); got != 91*minute {
		t.Errorf("another process got %v", got)
	}
	key.process = 0
	if got := resolve(key, 101*minute); got != 91*minute {
		t.Errorf("an unknown process got %v", got)
	}
}

// steppedStore is a Store whose clock the test sets.
type steppedStore struct {
	vfs.Store
	now *hlc.Timestamp
}

func (s steppedStore) Physical() hlc.Timestamp { return *s.now }

// A relative time stays fixed as long as the process keeps opening new files under it, so that a
// long copy is consistent.
func TestLongWalk(t *testing.T) {
	const minute = hlc.Timestamp(time.Minute)
	now := 100 * minute
	m := newPins(steppedStore{newStore(t), &now})
	resolve := func() hlc.Timestamp {
		at, _ := m.resolve(resolutionKey{process: 1, dir: 1, name: "@t=-10m"}, now, now-10*minute, true)
		return at
	}
	first := resolve()
	file := Node{Kind: Historical, At: first}
	read := func(visits *Visits, takes hlc.Timestamp) {
		must(t, m.Opened(file, visits, false))
		now += takes
		must(t, m.Update(t.Context(), now, false))
		m.Closed(file, visits)
	}
	var n *Visits
	for range 5 {
		n = new(Visits)
		read(n, 7*minute)
		now += minute
		if at := resolve(); at != first {
			t.Fatalf("after %v the timestamp drifted by %v", time.Duration(now-100*minute), time.Duration(at-first))
		}
	}
	read(n, 1)
	if at := resolve(); at != now-10*minute {
		t.Errorf("rereading a file kept the timestamp at %v", at)
	}
}

// A long copy keeps its timestamp across a live upgrade that happens while a file is open.
func TestLongWalkAndReload(t *testing.T) {
	s := newStore(t)
	const then = 5
	pins, file, visits := newHistory(s).Pins, Node{Kind: Historical, At: then}, new(Visits)
	pins.Restore(SavedPins{Resolutions: []SavedResolution{{1, 1, "@t=-10m", then, then, then, then}}})
	pins.RestoreHandle(file, visits, false)
	pins.Closed(file, visits)
	now := s.Physical()
	if at, _ := pins.resolve(resolutionKey{process: 1, dir: 1, name: "@t=-10m"}, now, now, true); at != then {
		t.Errorf("the timestamp changed to %v", at)
	}
}
