package shards

import (
	"testing"
	"time"

	"dfs/shards/internal/wire"
	"dfs/sst"
	"dfs/views"
)

// G10: ReadLeaseRemaining never exceeds the read lease, nor Config.LeaseFor on a single node.
func TestReadLeaseRemaining(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	if d := n.ReadLeaseRemaining(); d != n.cfg.LeaseFor {
		t.Errorf("G10: single node reports a lease of %v, want %v", d, n.cfg.LeaseFor)
	}
	left := n.cfg.LeaseFor / 4
	n.lease.expiry.Store(int64(*now + left))
	if d := n.ReadLeaseRemaining(); d != left {
		t.Errorf("G10: the lease lasts another %v, but the node reports %v", left, d)
	}
}

// A new view does not wait for the lease of a node that announced its shutdown, even if one of its
// earlier heartbeats is seen afterwards.
func TestShutdownReleasesLease(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 3)
	n.activate(viewOf(n, 2, 2), false)
	v := n.view
	mem := make([]uint64, v.table.Layout().Words())
	v.table = sst.New(v.table.Layout(), 0, mem)
	theirs := mem[len(v.table.Row()):]
	beat := func() {
		theirs[v.table.Layout().Heartbeat()]++
		if err := v.table.Snapshot(v.snap); err != nil {
			t.Fatal(err)
		}
		n.heartbeats.receive(v)
	}
	*now = time.Hour
	next := &activeView{View: viewOf(n, 3, 1), mustAwaitLeases: true}
	beat()
	if n.lease.earliestOpen(next, n.core.Incarnation) != *now+n.lease.grantDuration() {
		t.Fatal("G2: view does not wait for a granted lease")
	}
	n.onMessage(2, wire.Shutdown{}.Encode())
	beat()
	if n.lease.earliestOpen(next, n.core.Incarnation) > *now {
		t.Error("view waits for the lease of a node that has shut down")
	}
}

// A view does not wait for the lease of a removed node that took part in the view change.
func TestRemovedNodeHoldsNoLease(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	*now = time.Hour
	n.wedge()
	n.lease.granted[views.Member{Node: 2, Incarnation: 1}] = *now
	next := viewOf(n, 3, 1)
	n.applyEffects([]views.Effect{{Kind: views.Activate, View: next}})
	if at := n.lease.earliestOpen(n.view, n.core.Incarnation); at > *now {
		t.Errorf("the view waits for %v", at-*now)
	}
}

// G2: a restarted node has forgotten its grants, so it waits out a full lease if an excluded node
// may hold one.
func TestRestartForgetsGrants(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 5)
	*now = time.Millisecond
	v := &activeView{View: viewOf(n, 3, 1)}
	if n.lease.earliestOpen(v, n.core.Incarnation) > *now {
		t.Error("waits although no excluded node can hold a lease")
	}
	v.mustAwaitLeases = true
	if n.lease.earliestOpen(v, n.core.Incarnation) != n.lease.grantDuration() {
		t.Error("G2: restarted node does not wait for a full lease")
	}
}

// A heartbeat is echoed at once if its sender needs a lease, and otherwise with the next push.
func TestEcho(t *testing.T) {
	f := &rowFabric{}
	n, now := newManualNode(t, f, 2)
	n.activate(viewOf(n, 2, 2), false)
	v, l := n.view, n.view.table.Layout()
	v.open = true
	n.stepView(v) // sends this node's heartbeat
	peer := f.table[l.RowWords():]
	for beat := uint64(1); beat <= 4; beat++ {
		*now += n.cfg.Heartbeat / 16
		needed := beat%2 == 0
		peer[l.Heartbeat()] = beat
		if needed {
			peer[l.WantEcho()] = beat
		}
		f.pushes = 0
		n.stepView(v)
		if v.table.Get(l.Echo(1)) != beat || (f.pushes == 1) != needed {
			t.Errorf("heartbeat %d, echo wanted = %v: echo = %d, pushes = %d",
				beat, needed, v.table.Get(l.Echo(1)), f.pushes)
		}
	}
}

// G2: reads and held results wait until all members have opened the view. The last one may be
// waiting out the lease of an excluded node that still serves reads.
func TestReadsWhenAllHaveOpened(t *testing.T) {
	f := &rowFabric{}
	n, now := newManualNode(t, f, 4)
	members := []views.Member{n.cfg.Self, {Node: 2, Incarnation: 1}, {Node: 3, Incarnation: 1}}
	n.activate(views.View{ID: 2, Members: members, Nodes: n.cfg.Nodes}, false)
	v, l := n.view, n.view.table.Layout()
	v.open = true
	call := &Call{latch: newLatch()} // delivered between two views
	n.callers.held = []heldResult{{call: call}}
	n.stepView(v) // sends this node's heartbeat
	for r := 1; r <= 2; r++ {
		if n.lease.valid() || call.Ready() {
			t.Errorf("G2: leased = %v, call done = %v, with the view open on %d of 3 members",
				n.lease.valid(), call.Ready(), r)
		}
		peer := f.table[r*l.RowWords():]
		peer[l.Heartbeat()], peer[l.Echo(0)] = 1, v.table.Get(l.Heartbeat())
		*now += n.cfg.Heartbeat / 16
		n.stepView(v)
	}
	if !n.lease.valid() || !call.Ready() {
		t.Errorf("leased = %v, call done = %v, with the view open on all members", n.lease.valid(), call.Ready())
	}
}
