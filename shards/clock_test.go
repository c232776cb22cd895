package shards

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/views"
)

// Timestamps do not follow one node's clock when it jumps forward. That node rejoins once its clock
// is corrected.
func TestClockIsSetForward(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	wrong := &c.members[0].ahead
	wrong.Store(int64(time.Hour))
	create := func(by int, name string) {
		t.Helper()
		r := c.do(by, ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: name, Mode: 0o100644}.Encode())
		if off := time.Duration(r.Timestamp - hlc.FromTime(time.Now())); off > maxClockJump {
			t.Fatalf("operation of node %d is stamped %v ahead", by+1, off)
		}
	}
	for left := false; !left; { // until node 1 is excluded
		create(1, "by node 2")
		s, err := c.members[1].node.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		left = s.View.Rank(1) < 0
	}
	for k := range 10 {
		create(1+k%2, fmt.Sprint(k))
	}
	wrong.Store(0)
	create(0, "by node 1")
}

// A historical read that was accepted under a wrong clock fails with errs.Future once the clock is
// corrected, and does not drag the cluster's time forward.
func TestHistoricalReadWithWrongClock(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	wrong, node := &c.members[0].ahead, c.members[0].node
	wrong.Store(int64(time.Hour))
	for out := false; !out; {
		s, err := c.members[1].node.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		out = s.Open && s.View.Rank(1) < 0
	}
	asked, err := node.ReadAtAsync(ids.Namespace, hlc.FromTime(time.Now().Add(time.Hour-time.Minute)))
	if err != nil {
		t.Fatal(err)
	}
	wrong.Store(0)
	for k := range 3 {
		r := c.do(k, ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: fmt.Sprint(k), Mode: 0o100644}.Encode())
		if off := time.Duration(r.Timestamp - hlc.FromTime(time.Now())); off > maxClockJump {
			t.Fatalf("operation of node %d is stamped %v ahead", k+1, off)
		}
	}
	if _, err := asked.Wait(t.Context()); errs.KindOf(err) != errs.Future {
		t.Errorf("read at a future timestamp: %v, want %v", err, errs.Future)
	}
}

// tableFabric exposes the table of view 2, so that a test can write the peers' rows.
type tableFabric struct {
	silentFabric
	table []uint64
}

func (f *tableFabric) Register(id fabric.RegionID, mem []byte) {
	if id == tableRegion(2) {
		f.table = fabric.Words(mem)
	}
}

func (f *tableFabric) WriteWords(ids.NodeID, fabric.RegionID, int, []uint64) {}

// A member whose wall and monotonic clocks both run away is disconnected. It would otherwise break
// every view.
func TestRunawayClock(t *testing.T) {
	f := &tableFabric{}
	n, _ := newManualNode(t, f, 3)
	members := []views.Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}, {Node: 3, Incarnation: 1}}
	n.activate(views.View{ID: 2, Members: members, Nodes: n.cfg.Nodes}, false)
	n.view.open = true
	l := n.view.table.Layout()
	f.table[2*l.RowWords()+int(l.Frontier())] = uint64(n.cfg.Physical() + hlc.Timestamp(time.Hour))
	n.Step()
	if !slices.Equal(f.disconnected, []ids.NodeID{3}) {
		t.Errorf("disconnected nodes %v, want 3", f.disconnected)
	}
}
