package shards

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/arbiter"
	"dfs/sst"
	"dfs/views"
)

// AR1, G2: a view of one member opens only when it is confirmed, and old leases have passed.
func TestArbitratedViewWaits(t *testing.T) {
	for _, confirmAt := range []time.Duration{0, 2 * time.Second} {
		n, now := newManualNode(t, &silentFabric{}, 1)
		var standing arbiter.Standing
		n.cfg.OnStanding = func(s arbiter.Standing) { standing = s }
		for ; !n.view.isOpen() && *now < time.Minute; n.Step() {
			*now += 50 * time.Millisecond
			if standing.Phase == arbiter.Unconfirmed && *now >= confirmAt {
				n.arbitration.Confirm(standing.View.ID)
			}
		}
		if want := max(confirmAt, n.lease.grantDuration()); *now != want {
			t.Errorf("the view opened at %v, want %v", *now, want)
		}
	}
}

// G2: the echoes of a quorum do not make a lease.
func TestArbitratedLeaseNeedsAllMembers(t *testing.T) {
	n, _ := newManualNode(t, &silentFabric{}, 3)
	n.cfg.OnStanding = func(arbiter.Standing) {}
	n.activate(viewOf(n, 2, 3), false)
	v, l := n.view, n.view.table.Layout()
	mem := make([]uint64, l.Words())
	v.table = sst.New(l, 0, mem)
	n.heartbeats.send(v, n.wall.now(), false)
	row := func(r ids.Rank) []uint64 { return mem[int(r)*len(v.table.Row()):] }
	row(1)[l.Heartbeat()], row(2)[l.Heartbeat()] = 1, 1
	for r := ids.Rank(1); r <= 2; r++ {
		row(r)[l.Echo(0)] = 1
		if err := v.table.Snapshot(v.snap); err != nil {
			t.Fatal(err)
		}
		n.heartbeats.receive(v)
		if got, want := n.lease.valid(), r == 2; got != want {
			t.Errorf("with %d echoes, the lease is valid: %v", r, got)
		}
	}
}

// A confirmation that comes late does not make the engine forget that a later view has opened, whose
// trim must wait for the registry.
func TestArbitratedTrimAfterLateConfirm(t *testing.T) {
	n, _ := newManualNode(t, &silentFabric{}, 3)
	n.cfg.OnStanding = func(arbiter.Standing) {}
	n.arbitration.Confirm(5)
	n.arbitration.Confirm(4)
	n.Step()
	if !n.arbitration.holdTrim(views.Effect{Kind: views.DeliverTrim, Trim: &views.Trim{View: 5}}) {
		t.Error("the trim is not held")
	}
}

// A takeover keeps all that the survivor has received, unless the registry has a trim of its view.
// Other replicas may have logged that trim.
func TestArbitratedSalvage(t *testing.T) {
	for _, registered := range []bool{false, true} {
		n, _ := newManualNode(t, &rowFabric{}, 3)
		n.activate(viewOf(n, 2, 3), false)
		n.open()
		trim := &views.Trim{View: n.view.ID, Upto: n.order.mc.ReceivedVector(nil), Pending: n.order.mc.PendingSlots()}
		if call, _, err := n.trySubmit(ids.Namespace, namespace.Init{}.Encode(), nil, SubmitOptions{}); call == nil {
			t.Fatal("submit failed:", err)
		}
		n.Step()
		if !registered {
			trim = nil
		}
		n.wedge() // the core does not know of the view
		n.Salvage(trim)
		n.Step()
		applied := n.applier.subgroups[ids.Namespace].Applied
		if !errors.Is(n.Err(), ErrSalvaged) || (applied == 0) != registered {
			t.Errorf("with the trim %+v, %d operations are applied: %v", trim, applied, n.Err())
		}
	}
}

// M16: a replica that takes its group over passes the nulls that it has missed, but no missed message.
func TestSalvagePassesMissedNulls(t *testing.T) {
	for _, c := range []struct {
		peer [][2]uint64 // the pending slots of the second member
		want uint64      // operations that are applied
	}{
		{nil, 2},
		{[][2]uint64{{0, 1}}, 1},
	} {
		n, _ := newManualNode(t, &rowFabric{}, 3)
		n.activate(viewOf(n, 2, 3), false)
		n.open()
		for range 2 { // the first slots of the peers lie between these operations
			if call, _, err := n.trySubmit(ids.Namespace, namespace.Init{}.Encode(), nil, SubmitOptions{}); call == nil {
				t.Fatal("submit failed:", err)
			}
			n.Step()
		}
		own := n.wedge().Pending[0]
		entry, err := json.Marshal(views.Trim{
			View: n.view.ID, Upto: []uint64{2, 1, 1}, Pending: [][][2]uint64{own, c.peer, nil},
		})
		var registered views.Trim
		if err := errors.Join(err, json.Unmarshal(entry, &registered)); err != nil {
			t.Fatal(err)
		}
		n.Salvage(&registered)
		n.Step()
		if got := n.order.last.Seq(); !errors.Is(n.Err(), ErrSalvaged) || uint64(got) != c.want {
			t.Errorf("with the trim %s, %d operations are applied, want %d: %v", entry, got, c.want, n.Err())
		}
	}
}

// A takeover may undo a trim, so a reader must not count as having seen it before the next view opens.
func TestTrimIsNotVisible(t *testing.T) {
	n, _ := newManualNode(t, &silentFabric{}, 3)
	n.activate(viewOf(n, 2, 3), false)
	before, trimmed := ids.MakeVersion(1, 7), ids.MakeVersion(1, 9)
	n.order.version.Store(uint64(before))
	for range 2 { // a ballot may be repeated
		n.endLease()
		n.order.version.Store(uint64(trimmed))
		if p := n.Progress(); p.Visible != before {
			t.Errorf("during the view change, version %v is visible, want %v", p.Visible, before)
		}
	}
	if n.open(); n.Progress().Visible != trimmed {
		t.Errorf("in the next view, version %v is visible, want %v", n.Progress().Visible, trimmed)
	}
}
