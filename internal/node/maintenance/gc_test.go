package maintenance

import (
	"fmt"
	"testing"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
	"dfs/shards"
)

// MT2: every group frees the versions that have expired, and keeps those of snapshots and the present.
func TestExpiredDataIsFreed(t *testing.T) {
	for _, g := range bothGroups {
		simulate(t, func(w *world) {
			w.keepAll(20 * time.Second)
			f := w.file(ids.RootIno, g)
			f.write("snapshot")
			at := w.snapshot("s")
			for i := range 40 { // several segments
				f.write(fmt.Sprint(i))
			}
			f.write("current")
			w.pass(15 * time.Second)
			f.expectStored(true, "0", "39")

			w.pass(2 * minErasurePeriod)
			f.expectStored(false, "0", "39")
			f.expectVersion(at, "snapshot")
			f.expectVersion(hlc.Latest, "current")
			if gc := w.nodes[g].LastGC(); gc == nil || gc.Freed == 0 {
				w.Errorf("group %d reports the collection %+v", g, gc)
			}

			w.do(retain.RemoveSnapshot{Name: "s"})
			w.pass(2 * minErasurePeriod)
			f.expectStored(false, "snapshot")
			f.expectVersion(hlc.Latest, "current")
		})
	}
}

// MT2: a group that cannot reach the namespace does not go by its own clock, for there may be a snapshot
// that it does not know.
func TestCollectionWithoutNamespace(t *testing.T) {
	simulate(t, func(w *world) {
		w.keepAll(10 * time.Second)
		f := w.file(ids.RootIno, far)
		f.write("expired")
		f.write("snapshot")
		w.pass(5 * time.Second)
		heal := w.cutOff()
		at := w.snapshot("s")
		f.write("current")
		w.pass(2 * minErasurePeriod)
		f.expectStored(true, "expired")
		f.expectVersion(at, "snapshot")

		heal()
		w.pass(2 * minErasurePeriod)
		f.expectStored(false, "expired")
		f.expectVersion(at, "snapshot")
	})
}

// The source of a move gets its space back long before the history expires.
func TestMovedDataIsFreed(t *testing.T) {
	simulate(t, func(w *world) {
		f := w.file(ids.RootIno, far)
		first := f.write("first")
		for i := range 40 {
			f.write(fmt.Sprint(i))
		}
		w.Move(near, f.shard())
		w.pass(10 * time.Second)
		f.expectStored(false, "first")
		if n := w.nodes[far].compactions.Load(); n != 1 {
			w.Errorf("the index was compacted %d times", n)
		}
		f.group = near
		f.expectVersion(first, "first")
	})
}

func TestCollectionIsDue(t *testing.T) {
	const total = 100 << 30
	began, roots := time.Unix(1e9, 0), gcRoots{retained: retention.Retained{From: 1}}
	expired, trimmed := gcRoots{retained: retention.Retained{From: 2}}, gcRoots{retained: roots.retained, trims: 1}
	for _, c := range []struct {
		what         string
		idle         time.Duration
		roots        gcRoots
		before, free int64
		want         bool
	}{
		{"no change", time.Hour, roots, total, total, false},
		{"no change for a day", gcMaxInterval, roots, total, total, true},
		{"history has expired", time.Hour, expired, total, total, true},
		{"the same during the pause", time.Second, expired, total, total, false},
		{"the same on a low disk", time.Second, expired, 1 << 30, 1 << 30, true},
		{"a low disk", time.Second, roots, 1 << 30, 1 << 30, false},
		{"a low disk that fills up", time.Second, roots, 1 << 30, 1 << 29, true},
		{"a disk that has just become full", time.Second, roots, 1, 0, true},
		{"a disk that stays full", time.Second, roots, 0, 0, false},
		{"a trim during the pause", time.Second, trimmed, total, total, false},
		{"the same while space is used up", time.Second, trimmed, total, total - 1<<30, true},
	} {
		last := lastRun{gcRoots: roots, began: began, idleUntil: began.Add(time.Minute), free: c.before}
		if got := last.due(began.Add(c.idle), c.roots, shards.Disk{Total: total, Available: c.free}); got != c.want {
			t.Errorf("%s: due = %v", c.what, got)
		}
	}
}
