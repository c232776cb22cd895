package shards

import (
	"strconv"
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A silent peer is disconnected, but time during which this node was paused does not count.
func TestFailureDetection(t *testing.T) {
	f := &silentFabric{}
	n, now := newManualNode(t, f, 2)
	connect(n, 2)
	n.Step()
	*now += 5 * n.cfg.SuspectAfter
	n.Step()
	if len(f.disconnected) > 0 {
		t.Error("disconnected node 2 after a local pause")
	}
	for began := *now; *now < began+2*n.cfg.SuspectAfter; n.Step() {
		*now += n.cfg.Heartbeat
		f.received++
	}
	if len(f.disconnected) > 0 {
		t.Error("disconnected node 2 while receiving its traffic")
	}
	for began := *now; *now < began+n.cfg.SuspectAfter; n.Step() {
		*now += n.cfg.Heartbeat
	}
	if len(f.disconnected) != 1 || f.disconnected[0] != 2 {
		t.Errorf("after %v of silence, disconnected %v, want node 2", n.cfg.SuspectAfter, f.disconnected)
	}
}

// A step applies a bounded batch. A trim, which applies everything, sends heartbeats between
// batches.
func TestHeartbeatsDuringTrim(t *testing.T) {
	f := &silentFabric{}
	n, now := newManualNode(t, f, 1)
	stepUntilServing(t, n, now)
	connect(n, 2)
	n.Step()
	for i := range 4*maxApplyBatch - 1 {
		op := namespace.Create{Parent: ids.RootIno, Name: strconv.Itoa(i), Mode: 0o100644}.Encode()
		call, _, err := n.trySubmit(ids.Namespace, op, nil, SubmitOptions{})
		if err != nil || call == nil {
			t.Fatal("submit failed:", err)
		}
	}
	before := n.applier.subgroups[ids.Namespace].Applied
	if !n.Step() {
		t.Error("Step reported no more work after the first batch")
	}
	if did := n.applier.subgroups[ids.Namespace].Applied - before; did != maxApplyBatch {
		t.Errorf("a step applies %d operations", did)
	}
	f.pings = 0
	if !n.deliverTrim(wedgeAlone(n)) {
		t.Fatal("trim was not delivered")
	}
	if did := n.applier.subgroups[ids.Namespace].Applied - before; did != 4*maxApplyBatch-1 {
		t.Errorf("%d operations are applied", did)
	}
	if f.pings != 2 {
		t.Errorf("%d pings while applying %d operations, want 2", f.pings, 3*maxApplyBatch-1)
	}
}
