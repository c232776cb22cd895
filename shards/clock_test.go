package shards

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"dfs/internal/errs"
	"dfs/internal/fabric"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/namespace"
	"dfs/views"
)

// The timestamps of all do not follow the clock of one node that is set to a wrong time. It takes part again when its clock is right.
func TestClockIsSetForward(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	wrong := &c.members[0].ahead
	wrong.Store(int64(time.Hour))
	create := func(by int, name string) {
		t.Helper()
		r := c.do(by, ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: name, Mode: 0o100644}.Encode())
		if off := time.Duration(r.Timestamp - hlc.FromTime(time.Now())); off > mostSet {
			t.Fatalf("what node %d does is stamped %v ahead", by+1, off)
		}
	}
	for left := false; !left; { // the node whose clock is wrong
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

// Who asked about the past by a clock that was wrong hears that the moment has not come, when the node is back with the right time. The others do not
// follow it there.
func TestPastByAWrongClock(t *testing.T) {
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
	asked, err := node.AskAt(ids.Namespace, hlc.FromTime(time.Now().Add(time.Hour-time.Minute)))
	if err != nil {
		t.Fatal(err)
	}
	wrong.Store(0)
	for k := range 3 {
		r := c.do(k, ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: fmt.Sprint(k), Mode: 0o100644}.Encode())
		if off := time.Duration(r.Timestamp - hlc.FromTime(time.Now())); off > mostSet {
			t.Fatalf("what node %d does is stamped %v ahead", k+1, off)
		}
	}
	if _, err := asked.Wait(t.Context()); errs.KindOf(err) != errs.Future {
		t.Errorf("the past of a wrong clock: %v, want %v", err, errs.Future)
	}
}

// tableFabric has the memory that others write their rows to.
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

// A member whose time runs away, its clocks and all, is out until they are compared again. With it no view would last.
func TestTimeRunsAway(t *testing.T) {
	f := &tableFabric{}
	n, _ := alone(t, f, 3)
	members := []views.Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}, {Node: 3, Incarnation: 1}}
	n.activate(views.View{ID: 2, Members: members, Nodes: n.cfg.Nodes}, false)
	n.view.open = true
	l := n.view.table.Layout()
	f.table[2*l.RowWords()+int(l.Frontier(0))] = uint64(n.cfg.Physical() + hlc.Timestamp(time.Hour))
	n.Step()
	if !slices.Equal(f.severed, []ids.NodeID{3}) {
		t.Errorf("the links to nodes %v are given up, want 3", f.severed)
	}
}
