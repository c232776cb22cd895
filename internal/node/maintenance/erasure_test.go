package maintenance

import (
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
)

// erased returns how many purges a replica claims to have erased.
func (w *world) erased(g ids.Group) uint64 {
	e, _ := w.nodes[g].erasers.Load(g)
	if n := e.(*eraser).erased.Load(); n != nil {
		return *n
	}
	return 0
}

// purge purges the history of a file.
func (f file) purge() {
	f.pass(time.Millisecond)
	files := []retain.PurgedFile{{Ino: f.ino, Before: hlc.FromTime(time.Now())}}
	f.do(retain.Purge{PurgeRequest: retain.PurgeRequest{ID: uint64(f.ino), Path: "f", Total: 1}, Files: files})
}

// awaitErased waits until the file's group claims to have erased a purge.
func (f file) awaitErased() {
	f.Helper()
	for began := time.Now(); f.erased(f.group) == 0; f.pass(erasureReportPeriod) {
		if time.Since(began) > time.Minute {
			f.Fatalf("group %d has not erased the purge", f.group)
		}
	}
}

// MT5: by the time a replica claims a purge, the data is gone, even from a snapshot.
func TestPurgeIsErased(t *testing.T) {
	for _, g := range bothGroups {
		simulate(t, func(w *world) {
			f, other := w.file(ids.RootIno, g), w.file(ids.RootIno, g)
			f.write("secret")
			other.write("old")
			at := w.snapshot("s")
			f.write("current")
			other.write("current")
			w.pass(5 * time.Second)
			f.purge()
			f.awaitErased()
			f.expectStored(false, "secret")
			f.expectVersion(hlc.Latest, "current")
			other.expectVersion(at, "old")
		})
	}
}

// MT5: an erasure of release 0.2.0 may have missed purged data, so it counts for no purge.
func TestErasureOfEarlierRelease(t *testing.T) {
	want := erasureScope{purges: 1, moves: 2, at: 3, reach: 4}
	if got, ok := decodeErasureScope(want.encode()); !ok || got != want {
		t.Errorf("the label of this release gives %+v, %v", got, ok)
	}
	want.purges = 0
	if got, ok := decodeErasureScope([]byte{1, 2, 3, 4}); !ok || got != want {
		t.Errorf("the earlier label gives %+v, %v", got, ok)
	}
}

// MT5: a shard that arrives may bring purged data along, so its new replica withdraws its claim.
func TestMoveAfterPurge(t *testing.T) {
	simulate(t, func(w *world) {
		f := w.file(ids.RootIno, far)
		f.write("secret")
		f.write("current")
		heal := w.cutOff()
		f.purge()
		file{w, 0, near}.awaitErased()
		if w.erased(far) != 0 {
			w.Error("a replica claims a purge that it does not know")
		}
		heal()
		w.Move(near, f.shard())
		f.group = near
		w.pass(gcPollPeriod)
		f.awaitErased()
		f.expectStored(false, "secret")
		f.expectVersion(hlc.Latest, "current")
	})
}

// Data leaves the disk as soon as a shorter policy is in effect, however little of it there is.
func TestShorterPolicyIsErased(t *testing.T) {
	simulate(t, func(w *world) {
		f := w.file(ids.RootIno, near)
		f.write("old")
		f.write("current")
		w.pass(20 * time.Second)
		f.expectStored(true, "old")
		w.keepAll(10 * time.Second)
		w.pass(5 * time.Second)
		f.expectStored(false, "old")
	})
}

type fakeStaging struct{ hasData atomic.Bool }

func (s *fakeStaging) HasStagedData() bool { return s.hasData.Load() }
func (s *fakeStaging) DiscardStagedData()  { s.hasData.Store(false) }

// MT5: a purge deletes the files of an interrupted state transfer. Other erasures leave them.
func TestPurgeDiscardsStagedData(t *testing.T) {
	simulate(t, func(w *world) {
		f := w.file(ids.RootIno, near)
		f.write("secret")
		w.pass(time.Second)
		staged := &fakeStaging{}
		staged.hasData.Store(true)
		e, _ := w.nodes[near].erasers.Load(near)
		e.(*eraser).staging = staged
		w.keepAll(time.Second)
		w.pass(time.Minute)
		if !staged.HasStagedData() {
			w.Fatal("the files were deleted without a purge")
		}
		f.purge()
		f.awaitErased()
		if staged.HasStagedData() {
			w.Error("the files have outlasted the purge")
		}
	})
}

// MT5: a node reports no more than the replica that is furthest behind, and nothing while one is
// stopped, or a disk may have other data.
func TestErasedHere(t *testing.T) {
	all := true
	w := &worker{Tasks: &Tasks{cfg: Config{Stored: func() ([]ids.Group, bool) { return []ids.Group{5}, all }}}}
	staged := &fakeStaging{}
	root := eraser{staging: staged}
	five := eraser{staging: &fakeStaging{}}
	root.erased.Store(new(uint64(3)))
	w.erasers.Store(ids.Group(0), &root)
	if _, _, ok := w.erasedHere(); ok {
		t.Error("a stopped replica is left out")
	}
	w.erasers.Store(ids.Group(5), &five)
	if _, _, ok := w.erasedHere(); ok {
		t.Error("a starting replica is left out")
	}
	five.erased.Store(new(uint64(2)))
	if least, most, ok := w.erasedHere(); !ok || least != 2 || most != 3 {
		t.Errorf("got %d, %d, %v", least, most, ok)
	}
	staged.hasData.Store(true)
	if least, most, ok := w.erasedHere(); !ok || least != 0 || most != 3 {
		t.Errorf("with the files of a state transfer: got %d, %d, %v", least, most, ok)
	}
	all = false
	if _, _, ok := w.erasedHere(); ok {
		t.Error("a disk that does not work is left out")
	}
}

func TestErasureIsDue(t *testing.T) {
	policy := retention.Default()
	last := erasureScope{purges: 1, moves: 1, at: hlc.FromTime(time.Unix(1e9, 0)), reach: reachOf(policy)}
	for _, c := range []struct {
		what           string
		later          time.Duration
		purges, moves  uint64
		copied, rested bool
		want           bool
	}{
		{"no change", time.Hour, 1, 1, false, true, false},
		{"no change for a day", maxErasurePeriod, 1, 1, false, true, true},
		{"the same during the pause", maxErasurePeriod, 1, 1, false, false, false},
		{"a purge during the pause", time.Second, 2, 1, false, false, true},
		{"purged data was defragmented", time.Second, 1, 1, true, false, true},
		{"a shard has arrived", time.Second, 1, 2, false, true, true},
		{"a shard is arriving", time.Second, 1, importing, false, true, false},
	} {
		next := erasureScope{c.purges, c.moves, last.at + hlc.Timestamp(c.later), last.reach}
		if got := (&eraser{copied: c.copied}).due(last, next, policy, retention.Retained{}, c.rested); got != c.want {
			t.Errorf("%s: due = %v", c.what, got)
		}
	}
}

// A replica that loses the namespace during an erasure may fall back on older rules. A run by those rules keeps the
// purged data, so it must not complete the erasure.
func TestErasureNeedsRulesWithItsPurge(t *testing.T) {
	simulate(t, func(w *world) {
		collector := &worker{Tasks: w.nodes[far].Tasks, Replica: Replica{Replica: w.Replica(far)}}
		collector.eraser.scope.purges = 1
		collector.eraser.active = collector.Engine.GC().NewErasure(collector.eraser.scope.encode())
		collector.scheduleErasure(w.Context(), &rules{}, false)
		if collector.eraser.active != nil {
			w.Error("the erasure goes on")
		}
	})
}
