package shards

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
)

// floorFixture is a serving single node with one durable operation, whose floor file the test sees.
type floorFixture struct {
	*testing.T
	n     *Node
	now   *time.Duration
	saved []hlc.Timestamp
	err   error // the result of the next saves
}

func newFloorFixture(t *testing.T) *floorFixture {
	f := &floorFixture{T: t}
	f.n, f.now = newManualNode(t, &silentFabric{}, 1)
	f.n.cfg.Sync = func() { f.n.Synced(f.n.cfg.Log.End(), nil) }
	f.n.cfg.SaveFloor = func(floor hlc.Timestamp) error {
		if f.err == nil {
			f.saved = append(f.saved, floor)
		}
		return f.err
	}
	stepUntilServing(t, f.n, f.now)
	f.n.Synced(f.n.cfg.Log.End(), nil)
	f.write()
	return f
}

func (f *floorFixture) write() {
	if _, _, err := f.n.trySubmit(ids.Namespace, create("file"), nil, SubmitOptions{}); err != nil {
		f.Fatal(err)
	}
	f.pass(time.Second)
}

func (f *floorFixture) pass(d time.Duration) {
	for end := *f.now + d; *f.now < end; *f.now += f.n.cfg.Heartbeat {
		for range 4 {
			f.n.Step()
		}
	}
}

// read starts a historical read, and gives it a second.
func (f *floorFixture) read(at hlc.Timestamp) *Pending {
	p, err := f.n.ReadAtAsync(ids.Namespace, at)
	if err != nil {
		f.Fatal(err)
	}
	f.pass(time.Second)
	return &p
}

// G3: only a moment after the last operation and after the floor costs a sync.
func TestFloorIsSavedForReaders(t *testing.T) {
	f := newFloorFixture(t)
	if !f.read(f.n.order.appliedTime()).Ready() || len(f.saved) != 0 {
		t.Fatalf("a read of the last operation waits, or has saved the floors %v", f.saved)
	}
	at := f.n.cfg.Physical()
	for range 2 {
		if !f.read(at).Ready() || len(f.saved) != 1 || f.saved[0] < at {
			t.Fatalf("a read at %v waits, or has saved the floors %v", at, f.saved)
		}
	}
}

func TestFloorIsSavedOnlyWhenIdle(t *testing.T) {
	f := newFloorFixture(t)
	for range 3 * idleFloorEvery / time.Second {
		f.write()
	}
	if len(f.saved) != 0 {
		t.Errorf("a busy group has saved the floors %v", f.saved)
	}
	if f.pass(3 * idleFloorEvery); len(f.saved) != 3 {
		t.Errorf("an idle group has saved the floors %v, want three", f.saved)
	}
}

// A full disk delays the read, and any other error stops the replica.
func TestFloorCannotBeSaved(t *testing.T) {
	f := newFloorFixture(t)
	f.err = errs.NoSpace
	p := f.read(f.n.cfg.Physical())
	if p.Ready() || f.n.Err() != nil {
		t.Fatalf("on a full disk, the read has returned or the replica has stopped: %v", f.n.Err())
	}
	f.err = nil
	if f.pass(time.Second); !p.Ready() {
		t.Error("the read still waits when there is space")
	}
	f.err = errs.IO
	if f.read(f.n.cfg.Physical()).Ready() || errs.KindOf(f.n.Err()) != errs.IO {
		t.Errorf("on a broken disk, the read has returned or the replica has not stopped: %v", f.n.Err())
	}
}

// G3: a member that has just joined has no floor of its own. It keeps the promises of the earlier
// members through the floor of its view.
func TestFloorOfTheViewSurvivesRestart(t *testing.T) {
	n, _ := newManualNode(t, &silentFabric{}, 3)
	cfg := n.cfg
	cfg.Log, cfg.Index = &memLog{}, index.New(index.NewMem(), index.Config{})
	cfg.ViewState.View = viewOf(n, 2, 3)
	cfg.ViewState.View.Floor = cfg.Physical() + hlc.Timestamp(time.Minute)
	n, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := n.logStatus().Floor, cfg.ViewState.View.Floor; got != want {
		t.Errorf("the node reports the floor %v, want %v", got, want)
	}
}

// G3: the next view may start without this node, so its own floor is not enough.
func TestFloorOfEveryMemberCounts(t *testing.T) {
	n, _ := newManualNode(t, &silentFabric{}, 3)
	n.activate(viewOf(n, 2, 3), false)
	n.floor.own = 9
	n.floor.onMessage(2, wire.Floor{Saved: 8})
	if got := n.floor.reachedByAll(n.view); got != 0 {
		t.Errorf("without a word from node 3, all have reached %d", got)
	}
	n.floor.onMessage(3, wire.Floor{Saved: 7})
	if got := n.floor.reachedByAll(n.view); got != 7 {
		t.Errorf("all have reached %d, want 7", got)
	}
}

// A new view starts after its floor. Its members learn each other's floors again, or a reader would
// wait for a floor that was saved long ago.
func TestFloorInNewView(t *testing.T) {
	f := &silentFabric{}
	n, _ := newManualNode(t, f, 2)
	connect(n, 2)
	n.Step()
	n.floor.own, f.sent = 9, nil
	v := viewOf(n, 2, 2)
	v.Floor = n.cfg.Physical() + hlc.Timestamp(time.Second)
	n.activate(v, false)
	n.open()
	if got := n.applier.clock.Last(); got != v.Floor {
		t.Errorf("the clock is at %v, want %v", got, v.Floor)
	}
	if !slices.Contains(f.sent, wire.Message(wire.Floor{Saved: 9})) {
		t.Errorf("the node has sent %+v, but not its floor", f.sent)
	}
}

// A member that cannot save its floor leaves the view, but only if that helps a reader.
func TestFloorOnHungDisk(t *testing.T) {
	n, _ := newManualNode(t, &silentFabric{}, 3)
	n.loop.Work = func(func()) {}
	n.activate(viewOf(n, 2, 3), false)
	n.view.open = true
	at := n.cfg.Physical()
	n.applier.clock.Observe(at)
	n.floor.onMessage(2, wire.Floor{Saved: at, Wanted: at})
	n.floor.saveIfWanted()
	if n.tickEviction(2 * hungSyncFactor * n.cfg.SuspectAfter); n.eviction.evicted {
		t.Fatal("the node has left the view, although the others are no quorum with floors")
	}
	n.floor.onMessage(3, wire.Floor{Saved: at})
	if n.tickEviction(0); !n.eviction.evicted {
		t.Error("the node stays in the view")
	}
}
