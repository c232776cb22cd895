package backup

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

var seeds = flag.Int("seeds", 6, "how many random histories to back up")

// stripes reports whether the files of a random history have chunks.
func stripes(seed uint64) bool { return seed/4%2 == 1 }

// A cluster changes files and discards history, while its uploads are held up and fail, its nodes restart and its
// shards move. The site is then lost at an arbitrary point. Whatever the backup offers is right, and it offers all
// that the cluster retained at its last cut (BS1, BS2, BS4, BA1, BI2). In every other history, the store also
// refuses requests, loses replies and has stale listings (BA6).
func TestRandomHistories(t *testing.T) {
	for seed := range uint64(*seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testRandomHistory(t, seed) })
		})
	}
}

func testRandomHistory(t *testing.T, seed uint64) {
	m := newModel(newCluster(t, 2), seed)
	m.partBytes = []int{200, 2000, 0}[seed%3]
	m.stripes = stripes(seed)
	discardOneIn := []int{1, 4, 1, 1 << 30}[seed%4]
	for range 30 {
		m.change(discardOneIn)
	}
	m.startBackup(settings)
	if seed%2 == 1 {
		m.store.change(func() {
			m.store.weather = rand.New(rand.NewPCG(seed, 1))
			m.store.unconditional = seed%4 == 3
		})
	}
	var cuts []hlc.Timestamp
	for range 60 {
		for range m.rng.IntN(8) {
			m.change(discardOneIn)
		}
		if m.rng.IntN(8) == 0 {
			m.scatter(discardOneIn != 1<<30)
		}
		m.disturb()
		m.checkPurged()
		if b := m.status(); b.Latest != 0 && (len(cuts) == 0 || b.Latest != cuts[len(cuts)-1]) {
			cuts = append(cuts, b.Latest)
		}
	}
	cutOff := m.store.clone()

	m.store.setDown(false)
	m.store.allow(-1)
	final := m.sync(false).Latest
	if b := m.status(); b.Damaged {
		t.Fatal(b.Damage)
	}
	if v, err := open(m.store).Verify(t.Context(), 0, 0); err != nil || len(v.Problems) > 0 {
		t.Fatalf("Verify: %+v, %v", v, err)
	}
	restored, result, err := restore(t, open(m.store), 0, 1, 3)
	if m.must(err); result.At != final || len(result.Damage)+len(result.LostFiles)+result.LostHistory > 0 {
		t.Fatalf("the result is %+v, want the moment %d and no loss", result, final)
	}
	restored.freeChunks()
	restored.collect()
	if got, want := m.checkRestored(restored, final, false), m.checkRestored(m.cluster, final, false); got != want {
		t.Errorf("the restored cluster has %d versions, and the original %d", got, want)
	}
	if got, want := namespace.Digest(restored.latest(ids.Namespace)), namespace.Digest(m.latest(ids.Namespace)); got != want {
		t.Error("the restored namespace differs")
	}

	if len(cuts) > 0 {
		restored, result, err := restore(t, open(cutOff), 0, 1, 2, 3) // the namespace has a group of its own
		if m.must(err); result.At < cuts[len(cuts)-1] {
			t.Fatalf("the backup ends at %d, although the status showed %d", result.At, cuts[len(cuts)-1])
		}
		m.checkRestored(restored, result.At, false)
	}
	for _, i := range m.rng.Perm(len(cuts))[:min(len(cuts), 4)] {
		cut := cuts[i]
		if result, err := m.checkExtracted(open(m.store), cut); err != nil || len(result.LostFiles) > 0 {
			t.Fatalf("the cut %d is not whole: %+v, %v", cut, result, err)
		}
	}
	snapshots := retain.SnapshotTimes(m.latest(ids.Namespace))
	for i := range 6 {
		at := m.moments[m.rng.IntN(len(m.moments))].at
		if i < min(2, len(snapshots)) {
			at = snapshots[m.rng.IntN(len(snapshots))]
		}
		restored, result, err := restore(t, open(m.store), at, 3)
		if err == nil {
			restored.freeChunks()
			restored.collect()
			m.checkRestored(restored, at, len(result.LostFiles) > 0)
			for name, f := range m.filesAt(at) {
				_, err := restored.read(f.ino, hlc.Latest)
				if lost := slices.Contains(result.LostFiles, "/"+name); lost != (err != nil) ||
					lost && !retain.RulesOf(m.latest(ids.Namespace)).Purged(f.ino, at) {
					t.Fatalf("restored to %d: reading %s: %v; the lost files are %q", at, name, err, result.LostFiles)
				}
			}
		}
		_, extractErr := m.checkExtracted(open(m.store), at)
		for _, err := range []error{err, extractErr} {
			if err != nil && (errs.KindOf(err) != errs.Stale || discardOneIn == 1<<30) {
				t.Fatalf("the moment %d: %v", at, err)
			}
		}
	}
}

// scatter copies a file and a part of it. In random order, it then moves the shards of the three files, and may purge
// the original while that is open.
func (m *model) scatter(purge bool) {
	name := m.pick(m.files())
	m.writeMany(name)
	f := m.files()[name]
	whole := m.create()
	m.clone(f, 0, whole)
	part := m.create()
	off := m.rng.IntN(len(f.data))
	m.cloneRange(f, 0, off, 1+m.rng.IntN(len(f.data)-off), part)
	inos := []ids.Ino{f.ino, m.files()[whole].ino, m.files()[part].ino}
	for _, step := range m.rng.Perm(len(inos) + 1) {
		if step < len(inos) {
			m.moveAway(shardOf(inos[step]))
		} else if purge {
			m.purgeOpen(name)
			m.erase()
		}
	}
}

// disturb lets the backup go on a little, or gets in its way.
func (m *model) disturb() {
	switch n := m.rng.IntN(20); {
	case n < 8: // a round begins, and stops after some objects
		m.store.setDown(false)
		m.store.allow(m.rng.IntN(12))
		_, err := m.shippers[1].Sync(m.Context(), m.rng.IntN(25) == 0)
		m.must(err)
		m.pass(time.Second)
	case n < 13:
		m.store.setDown(false)
		m.store.allow(-1)
		m.pass(time.Duration(m.rng.IntN(70)) * time.Second)
	case n < 15:
		m.store.setDown(true)
		m.pass(time.Second)
	case n < 18:
		m.restart(groups[m.rng.IntN(len(groups))])
	default:
		m.moveAway(ids.Subgroup(m.rng.IntN(dataShards + 1)))
	}
}
