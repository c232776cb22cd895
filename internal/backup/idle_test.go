package backup

import (
	"testing"
	"time"

	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
)

// checkWhole extracts a moment from a copy of a store, and returns how many objects that has read.
func (m *model) checkWhole(s *memStore, at hlc.Timestamp) (reads int) {
	m.Helper()
	s = s.clone()
	result, err := m.checkExtracted(open(s), at)
	if err != nil || len(result.LostFiles) > 0 || result.At != at {
		m.Fatalf("the moment %v: %+v, %v", at, result, err)
	}
	return s.reads
}

// BS6: a cluster that only thins its history adds no objects, and the backup has each moment all the same.
func TestIdleCluster(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		name := m.fill(3, 100)[0]
		m.do(retain.SetPolicy{Policy: retention.Policy{All: 3 * time.Second}})
		m.startBackup(settings)
		idle := func(rounds int) (latest hlc.Timestamp) {
			for range rounds {
				m.pass(time.Second / 2)
				m.do(retain.Thin{Now: now()})
				m.collect()
				latest = m.sync(false).Latest
			}
			return latest
		}
		early := idle(5)
		objects := len(m.store.names(""))
		reads := m.checkWhole(m.store, early)
		late := idle(30)
		if got := m.checkWhole(m.store, late); got != reads || len(m.store.names("")) != objects {
			t.Errorf("%d reads of %d objects have become %d of %q", reads, objects, got, m.store.names(""))
		}
		m.checkLatest(m.store)

		// The idle time is no part of a gap that follows it.
		m.write(name, 0, m.random(100))
		m.write(name, 0, m.random(100))
		m.thin()
		m.collect()
		m.sync(false)
		for _, at := range []hlc.Timestamp{early, late - 1, late} {
			m.checkWhole(m.store, at)
			restored, _, err := restore(t, open(m.store), at)
			m.must(err)
			m.checkRestored(restored, at, false)
		}
	})
}

// BS1: after idleness, the retention row is uploaded again as soon as it matters.
func TestRetentionAfterIdleness(t *testing.T) {
	for name, change := range map[string]func(m *model){
		"policy": func(m *model) { m.do(retain.SetPolicy{Policy: retention.Policy{All: time.Hour}}) },
		"write": func(m *model) {
			m.write("file1", 0, m.random(100))
			m.sync(false)
		},
		"gap": func(m *model) {
			m.store.setDown(true)
			m.write("file1", 0, m.random(100))
			m.pass(5 * time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				m.fill(1, 100)
				m.do(retain.SetPolicy{Policy: retention.Policy{All: 3 * time.Second}})
				m.startBackup(settings)
				for range 5 {
					m.pass(time.Second)
					m.do(retain.Thin{Now: now()})
					m.sync(false)
				}
				change(m)
				m.do(retain.Thin{Now: now()})
				m.store.setDown(false)
				m.sync(false)
				restored, _, err := restore(t, open(m.store), 0)
				m.must(err)
				gotPolicy, got := retain.Retained(restored.latest(ids.Namespace))
				wantPolicy, want := retain.Retained(m.latest(ids.Namespace))
				if gotPolicy.All != wantPolicy.All || got.From != want.From {
					t.Errorf("restored %v and %v, want %v and %v", gotPolicy, got, wantPolicy, want)
				}
			})
		})
	}
}

// BS6: under object lock the notes are rare. The status is not late, and names only a moment that the store has.
func TestIdleUnderObjectLock(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(1, 100)
		quick := settings
		quick.Interval = 100 * time.Millisecond
		m.startBackup(quick)
		m.store.change(func() { m.store.locked = true })
		m.pass(150 * quick.Interval)
		b := m.status()
		if notes := m.store.names("/idle/"); len(notes) > 5 || b.Age > quick.Interval || b.Unchanged <= b.Latest {
			t.Errorf("the notes are %q, and the status is %+v", notes, b)
		}
		m.checkWhole(m.store, b.Latest)
		asked := now()
		m.sync(false)
		m.checkWhole(m.store, asked)

		m.store.change(func() { m.store.locked = false })
		m.pass(62 * quick.Interval)
		if notes := m.store.names("/idle/"); len(notes) != 2 {
			t.Errorf("after the end of the lock, the notes are %q", notes)
		}
	})
}

// The age of a chain counts from its last moment, and not from its last change.
func TestIdleChainExpiresByItsNote(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		old := format.Chain(m.sync(false).Chain)
		idle := m.sync(false).Latest
		current := format.Chain(m.sync(true).Chain)
		for _, before := range []hlc.Timestamp{idle, hlc.Latest} {
			_, err := archive.Expire(t.Context(), m.store, current, before, nil)
			if left := m.store.names(old.Prefix()); err != nil || (len(left) > 0) != (before == idle) {
				t.Errorf("an expiry before %v has left %q: %v", before, left, err)
			}
		}
	})
}
