package history

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// A relative time resolves to the same timestamp for one process, for a limited period.
func TestRelativeTimes(t *testing.T) {
	m := newPins(vfstest.NewStore(t))
	resolve := func(key resolutionKey, now hlc.Timestamp) hlc.Timestamp {
		ctx := index.NewScope(t.Context())
		at, _ := m.resolve(ctx, m.store.Retained(ctx), key, now, now-hlc.Timestamp(10*time.Minute), true)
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
	testStore
	now *hlc.Timestamp
}

func (s steppedStore) Physical() hlc.Timestamp { return *s.now }

// A relative time stays fixed as long as the process keeps opening new files under it, so that a
// long copy is consistent.
func TestLongWalk(t *testing.T) {
	const minute = hlc.Timestamp(time.Minute)
	now := 100 * minute
	m := newPins(steppedStore{vfstest.NewStore(t), &now})
	resolve := func() hlc.Timestamp {
		key := resolutionKey{process: 1, dir: 1, name: "@t=-10m"}
		ctx := index.NewScope(t.Context())
		at, _ := m.resolve(ctx, m.store.Retained(ctx), key, now, now-10*minute, true)
		return at
	}
	first := resolve()
	file := Node{Kind: Historical, At: first}
	read := func(visits *Visits, takes hlc.Timestamp) {
		must(t, m.Opened(index.NewScope(t.Context()), file, visits, false))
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
	s := vfstest.NewStore(t)
	const then = 5
	pins, file, visits := newHistory(s).Pins, Node{Kind: Historical, At: then}, new(Visits)
	pins.Restore(SavedPins{Resolutions: []SavedResolution{{1, 1, "@t=-10m", then, then, then, then}}})
	pins.RestoreHandle(file, visits, false)
	pins.Closed(file, visits)
	now := s.Physical()
	key := resolutionKey{process: 1, dir: 1, name: "@t=-10m"}
	ctx := index.NewScope(t.Context())
	if at, _ := pins.resolve(ctx, pins.store.Retained(ctx), key, now, now, true); at != then {
		t.Errorf("the timestamp changed to %v", at)
	}
}

// pin opens a file at a timestamp, and waits until the pins are stored.
func pin(t *testing.T, m *Pins, at hlc.Timestamp) {
	t.Helper()
	must(t, m.Opened(index.NewScope(t.Context()), Node{Kind: Historical, At: at, Ino: ids.RootIno}, new(Visits), false))
	must(t, m.flush(t.Context(), m.store.Physical()))
}

func isPinned(s Store, at hlc.Timestamp) bool {
	return retain.Pinned(s.Applied(index.NewScope(context.Background()), ids.Namespace), s.Self(), at, 0)
}

// A mount keeps its pins across a live upgrade, but does not renew those of the node's previous mount.
func TestPinsOfPreviousMount(t *testing.T) {
	s := vfstest.NewStore(t)
	at, first, upgraded := s.Physical(), newPins(s), newPins(s)
	pin(t, first, at)
	upgraded.Restore(first.Save())
	if pin(t, upgraded, at+1); !isPinned(s, at) || !isPinned(s, at+1) {
		t.Error("a pin is missing after the upgrade")
	}
	if pin(t, newPins(s), at+1); isPinned(s, at) || !isPinned(s, at+1) {
		t.Error("the pins are not those of the new mount")
	}
}

// A mount that could not renew its term, as in a long outage, stores its pins again.
func TestPinsAfterTerm(t *testing.T) {
	s := vfstest.NewStore(t)
	at, m := s.Physical(), newPins(s)
	pin(t, m, at)
	pin(t, newPins(s), at+1) // removes the pin, like the end of its term
	if must(t, m.flush(t.Context(), s.Physical()+hlc.Timestamp(retain.PinTerm))); !isPinned(s, at) {
		t.Error("the pin is missing")
	}
}

// A timestamp may be released and come into use again while its first pin is in flight. That pin then counts
// as stored, and the release is still queued.
func TestPinAfterLateRelease(t *testing.T) {
	s := vfstest.NewStore(t)
	at, m := s.Physical(), newPins(s)
	pin(t, m, at)
	m.released = append(m.released, at)
	s.ExpireHistory()
	if must(t, m.flush(t.Context(), s.Physical())); !isPinned(s, at) {
		t.Error("the pin is missing")
	}
}

// A file must not open on the strength of a pin whose release or reduction is on its way.
func TestOpenWhilePinShrinks(t *testing.T) {
	for name, otherOpen := range map[string]bool{"released": false, "reduced to another file": true} {
		t.Run(name, func(t *testing.T) {
			s := &interceptedStore{Store: vfstest.NewStore(t)}
			ctx, m, at := index.NewScope(t.Context()), newPins(s), s.Physical()
			if pin(t, m, at); !otherOpen {
				m.Closed(Node{Kind: Historical, At: at, Ino: ids.RootIno}, new(Visits))
			}
			s.ExpireHistory()
			file := Node{Kind: Historical, At: at, Ino: 7}
			var err error
			s.beforeNext = func() error {
				err = m.Opened(ctx, file, new(Visits), false)
				return nil
			}
			must(t, m.Update(ctx, at+hlc.Timestamp(time.Hour), true))
			if readable := m.has(ctx, at, file.Ino); readable || errs.KindOf(err) != errs.Stale {
				t.Errorf("Opened = %v, and readable = %v", err, readable)
			}
		})
	}
}

// Run repeats a release that has failed, even if it was that of the last pin.
func TestReleaseIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &interceptedStore{Store: vfstest.NewStore(t)}
		m, at := newPins(s), s.Physical()
		pin(t, m, at)
		m.Closed(Node{Kind: Historical, At: at, Ino: ids.RootIno}, new(Visits))
		s.beforeNext = func() error { return errs.Unavailable }
		if m.Update(t.Context(), at+hlc.Timestamp(time.Hour), false) == nil {
			t.Fatal("the pin was not released")
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*updatePeriod)
		defer cancel()
		if m.Run(ctx); isPinned(s, at) {
			t.Error("the pin remains")
		}
	})
}

// interceptedStore is a Store that lets a test act before the next operation, or refuse it.
type interceptedStore struct {
	*vfstest.Store
	beforeNext func() error
}

func (s *interceptedStore) Submit(
	ctx context.Context, sub ids.Subgroup, op []byte, opts state.SubmitOptions,
) (state.Call, error) {
	if before := s.beforeNext; before != nil {
		s.beforeNext = nil
		if err := before(); err != nil {
			return nil, err
		}
	}
	return s.Store.Submit(ctx, sub, op, opts)
}
