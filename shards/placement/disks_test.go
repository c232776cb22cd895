package placement

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/ids"
)

// newShelves returns a settled cluster whose nodes have the given disks, in GiB.
func newShelves(t *testing.T, replicas int, nodes ...[]int64) *world {
	w := newWorld(t, 0, replicas, 128)
	for i, disks := range nodes {
		w.join(disks[0]*gib, "")
		for _, size := range disks[1:] {
			w.addDisks(ids.NodeID(i+1), size*gib)
		}
	}
	w.settle()
	return w
}

var fourDisks = []int64{100, 100, 100, 100}

// checkDisks checks that the disks which work are all in use, and no others.
func (w *world) checkDisks() {
	w.t.Helper()
	w.checkSettled()
	w.measure()
	for _, n := range w.Nodes {
		for _, d := range n.Disks {
			if usable := !d.Lost && !d.Leaving; usable != (len(d.Groups) > 0) || d.Free < 0 {
				w.t.Fatalf("node %d has the disk %+v in %+v", n.ID, d, w.layout.Groups)
			}
		}
	}
}

// PL4: every disk is used, and so is most of their space.
func TestAllDisksAreUsed(t *testing.T) {
	for _, c := range []struct {
		nodes  [][]int64
		groups int // at most
		holds  int64
	}{
		{[][]int64{fourDisks}, 4, 400},
		{[][]int64{fourDisks, fourDisks, fourDisks}, 4, 400},
		{[][]int64{{100, 100, 200, 400}, {400, 100, 200, 100}, {100, 200, 100, 400}}, 4, 800},
		{[][]int64{fourDisks, {200, 200}, {400}}, 4, 400},
		{[][]int64{slices.Repeat(fourDisks, 3), {1200}, {600, 600}}, 12, 1200},
		{slices.Repeat([][]int64{fourDisks}, 5), 10, 666},
		{slices.Repeat([][]int64{slices.Repeat(fourDisks, 3)}, 12), 49, 4800}, // one is for the namespace
	} {
		w := newShelves(t, 3, c.nodes...)
		if w.checkDisks(); len(w.layout.Groups) > c.groups || w.space().Total < c.holds*gib*85/100 {
			t.Errorf("%v hold %d GiB in %+v", c.nodes, w.space().Total/gib, w.layout.Groups)
		}
	}
}

// Disks that are added one at a time to a cluster with data get their share of it.
func TestDisksAreAdded(t *testing.T) {
	w := newShelves(t, 3, []int64{100}, []int64{100}, []int64{100})
	w.write(60 * gib)
	for i := range 9 {
		w.addDisks(ids.NodeID(1+i%3), 100*gib)
		w.settle()
		w.checkDisks()
	}
	for _, d := range w.node(1).Disks {
		if used := d.Capacity - d.Free; used < 10*gib || used > 20*gib {
			t.Errorf("disk %d has %d GiB of 60", d.Number, used/gib)
		}
	}
}

// A failed disk costs one copy of its data, and so does the disk that replaces it.
func TestFailedDiskCostsItsReplicas(t *testing.T) {
	w := newShelves(t, 3, fourDisks, fourDisks, fourDisks)
	w.write(80 * gib)
	w.settle()
	w.copied, w.node(2).Disks[1].Down = 0, true
	if w.settle(); w.copied != 0 {
		t.Errorf("copied %d GiB before the disk was lost", w.copied/gib)
	}
	w.node(2).Disks[1].Lost = true
	w.settle()
	if w.checkDisks(); w.copied > 35*gib {
		t.Errorf("copied %d GiB for 20", w.copied/gib)
	}
	w.copied = 0
	w.addDisks(2, 100*gib)
	w.settle()
	if w.checkDisks(); w.copied > 35*gib {
		t.Errorf("copied %d GiB for 20", w.copied/gib)
	}
}

// PL7: a replica that fits on no other disk is split among them.
func TestReplicaOfFailedDiskIsSplit(t *testing.T) {
	w := newShelves(t, 3, fourDisks, fourDisks, fourDisks)
	w.write(230 * gib)
	w.settle()
	w.node(2).Disks[1].Lost = true
	w.settle()
	w.checkDisks()
}

// A node that the cluster cannot do without keeps its disks as they are, however long it is away.
func TestLostNodeKeepsItsDisks(t *testing.T) {
	w := newShelves(t, 3, fourDisks, fourDisks, fourDisks)
	w.write(80 * gib)
	w.settle()
	w.copied, w.node(3).Lost = 0, true
	w.settle()
	w.node(3).Lost = false
	if w.settle(); w.copied != 0 {
		t.Errorf("copied %d GiB to reach %+v", w.copied/gib, w.layout.Groups)
	}
}

// The replicas leave a disk that another program has filled.
func TestFullDiskIsLeft(t *testing.T) {
	w := newShelves(t, 3, fourDisks, fourDisks, fourDisks)
	w.write(40 * gib)
	w.settle()
	w.node(1).Disks[2].Capacity = 10 * gib
	w.settle()
	if w.checkSettled(); w.node(1).Disks[2].Free < gib/2 || len(w.routes().Full()) > 0 {
		t.Errorf("the disk is %+v", w.node(1).Disks[2])
	}
}

// The replicas leave a full disk on which they cannot run, although its capacity is then out of date. They go to
// other nodes if they must, and stay if the cluster would be left with too few copies.
func TestOverfullDiskIsLeft(t *testing.T) {
	one := []int64{100}
	for _, c := range []struct {
		nodes            [][]int64
		replicas         int
		overfull, leaves bool
	}{
		{[][]int64{fourDisks, fourDisks, fourDisks}, 3, false, true},
		{[][]int64{fourDisks, fourDisks, fourDisks}, 3, true, true},
		{[][]int64{fourDisks}, 1, true, true},
		{[][]int64{{100, 45}, {100, 45}}, 3, true, true},
		{[][]int64{one, one, one, one, one}, 3, true, true},
		{[][]int64{one, one, one}, 3, true, false},
		{[][]int64{one, one, one}, 2, true, false}, // the namespace needs three
	} {
		w := newShelves(t, c.replicas, c.nodes...)
		w.write(40 * gib)
		w.settle()
		id := DiskID{1, ids.Disk(len(c.nodes[0]) - 1)}
		d := &w.node(id.Node).Disks[id.Number]
		w.foreign, d.Overfull = map[DiskID]int64{id: 101 * gib}, c.overfull
		if w.settle(); c.leaves != (len(d.Groups) == 0) {
			t.Errorf("%+v: the disk is %+v in %+v", c, *d, w.layout.Groups)
		}
		w.checkSettled()
		w.foreign, d.Overfull = nil, false
		w.settle()
		w.checkDisks()
	}
}

// A group whose disks are all overfull gets a replica that runs, if one of its nodes has another disk.
func TestOverfullGroupIsRescued(t *testing.T) {
	for _, c := range []struct {
		nodes, replicas int
		data            int64
	}{{1, 3, 90}, {2, 3, 90}, {2, 1, 40}, {5, 2, 40}, {7, 3, 40}} {
		w := newShelves(t, c.replicas, slices.Repeat([][]int64{{100, 100}}, c.nodes)...)
		w.write(c.data * gib)
		w.settle()
		g, _ := w.layout.Group(w.layout.OwnerOf(1))
		w.foreign = map[DiskID]int64{}
		for _, id := range g.wanted() {
			w.foreign[id], w.node(id.Node).Disks[id.Number].Overfull = 101*gib, true
		}
		groups := w.layout.LastGroup
		w.settle()
		for _, g := range w.layout.Groups {
			if w.overfull(g.ID) || w.layout.LastGroup > groups+4 {
				t.Fatalf("%+v: the groups are %+v", c, w.layout.Groups)
			}
		}
	}
}

// The only member of a group stays on its node and leaves its overfull disk, although the other replicas have
// space: they are still empty.
func TestOnlyMemberIsRescued(t *testing.T) {
	for _, nodes := range []int{3, 5, 7} {
		w := newShelves(t, 3, slices.Repeat([][]int64{{100, 100}}, nodes)...)
		w.write(40 * gib)
		w.settle()
		for _, g := range w.layout.Groups {
			id := g.wanted()[0]
			d := &w.node(id.Node).Disks[id.Number]
			w.foreign, d.Overfull, w.Members[g.ID] = map[DiskID]int64{id: 101 * gib}, true, g.Nodes[:1]
			for _, retired := range []bool{false, true} {
				l := w.layout.Clone()
				l.group(g.ID).Retired = retired
				w.measure()
				if next, _ := Plan(l, w.Cluster).Group(g.ID); !slices.Contains(next.wanted(), DiskID{id.Node, 1 - id.Number}) {
					t.Errorf("with %d nodes, %+v becomes %+v", nodes, g, next)
				}
			}
			d.Overfull, w.Members[g.ID] = false, g.Nodes
		}
	}
}

// overfullTaker returns a cluster in which node 1 has taken over a group, whose disk has then become overfull.
func overfullTaker(t *testing.T) (*world, Group) {
	w := newShelves(t, 3, slices.Repeat([][]int64{{100, 100}}, 3)...)
	w.write(40 * gib)
	w.settle()
	g := w.layout.Groups[0]
	id := g.wanted()[0]
	w.foreign, w.node(1).Disks[id.Number].Overfull = map[DiskID]int64{id: 101 * gib}, true
	w.measure()
	w.Actual[g.ID], w.Members[g.ID], w.Former = g.Nodes[:1], g.Nodes[:1], map[ids.Group][]ids.NodeID{g.ID: g.Nodes[1:]}
	return w, g
}

// The replicas that a takeover has dropped are the only other copies, so a rescue still wants them.
func TestRescueKeepsFormerReplicas(t *testing.T) {
	for _, retired := range []bool{false, true} {
		w, g := overfullTaker(t)
		w.layout.group(g.ID).Retired = retired
		next, _ := Plan(w.layout, w.Cluster).Group(g.ID)
		if !slices.Equal(next.Nodes, g.Nodes) || next.Disks[1] == g.Disks[1] {
			t.Errorf("%+v becomes %+v", g, next)
		}
	}
}

// A rescue keeps its target while the copy fills that, but not if the operator adds a larger disk or removes it.
func TestRescueChangesItsTarget(t *testing.T) {
	for _, c := range []struct {
		added            int64
		removed, changes bool
	}{{100, false, false}, {1000, false, true}, {100, true, true}} {
		w, g := overfullTaker(t)
		w.layout = Plan(w.layout, w.Cluster)
		n, first := w.node(1), w.layout.group(g.ID).Disks[1]
		n.Disks = append(n.Disks, Disk{Number: 2, Capacity: c.added * gib, Free: c.added * gib})
		n.Disks[first].Free, n.Disks[first].Leaving = n.Disks[first].Free-20*gib, c.removed
		if next, _ := Plan(w.layout, w.Cluster).Group(g.ID); c.changes != (next.Disks[1] == 2) {
			t.Errorf("%+v: the group is %+v", c, next)
		}
	}
}

// PL8: the shards on a failed disk wait for it, until the operator gives it up.
func TestLastReplicaWaitsForItsDisk(t *testing.T) {
	w := newShelves(t, 1, fourDisks)
	d := &w.node(1).Disks[2]
	g := d.Groups[0]
	d.Lost = true
	if w.settle(); !slices.Contains(d.Groups, g) || len(w.layout.Owned(g)) == 0 {
		t.Fatalf("group %d is given up: %+v", g, w.layout)
	}
	d.Abandoned = true
	if l := Plan(w.layout, w.Cluster); !slices.ContainsFunc(l.Moves, func(m Move) bool { return m.From == g && m.Lost }) {
		t.Errorf("group %d keeps its shards: %+v", g, l)
	}
	w.settle()
	w.checkDisks()
}

// PL4: copies are on different machines, whatever tells those apart, and within zones too.
func TestCopiesAreOnDifferentMachines(t *testing.T) {
	for name, describe := range map[string]func(n *Node, machine string){
		"address":             func(n *Node, machine string) { n.Host = machine },
		"address on one host": func(n *Node, machine string) { n.Machine, n.Host = "same", machine },
		"several addresses":   func(n *Node, machine string) { n.Machine, n.Host = machine, fmt.Sprint(n.ID) },
		"containers":          func(n *Node, machine string) { n.Machine, n.Host = fmt.Sprint("c", n.ID), machine },
		"in one zone":         func(n *Node, machine string) { n.Zone, n.Machine = "same", machine },
		"in two zones":        func(n *Node, machine string) { n.Zone, n.Machine = fmt.Sprint(machine == "0"), machine },
	} {
		w := newWorld(t, 0, 3, 128)
		for id := range ids.NodeID(6) {
			w.join(100*gib, "")
			describe(w.node(id+1), fmt.Sprint(id/2))
			w.settle()
		}
		for _, g := range w.layout.Groups {
			if n := g.Nodes; len(w.layout.Groups) < 2 || (n[0]-1)/2 == (n[1]-1)/2 || (n[1]-1)/2 == (n[2]-1)/2 {
				t.Errorf("%s: the groups are %+v", name, w.layout.Groups)
			}
		}
	}
}

// PL4, PL5: any sequence of changes to disks, also during rebalancing, ends with the data on those that stay.
func TestRandomDisks(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(uint64(seed), 1))
			size := func() int64 { return (1 + rng.Int64N(4)) * 100 }
			nodes := make([][]int64, 3+rng.IntN(5))
			for i := range nodes {
				for range 1 + rng.IntN(5) {
					nodes[i] = append(nodes[i], size())
				}
			}
			w := newShelves(t, 3, nodes...)
			w.write(rng.Int64N(40 * gib))
			w.rng = rng
			for lost := false; rng.IntN(8) > 0; {
				n := &w.Nodes[rng.IntN(len(w.Nodes))]
				switch i := rng.IntN(len(n.Disks)); {
				case i == 0:
					w.addDisks(n.ID, size()*gib)
				case !lost && rng.IntN(2) == 0:
					n.Disks[i].Lost, lost = true, true
				default:
					n.Disks[i].Leaving = true
				}
				for range rng.IntN(6) {
					w.step()
				}
			}
			w.settle()
			w.checkSettled()
			for _, n := range w.Nodes {
				if slices.ContainsFunc(n.Disks, func(d Disk) bool { return (d.Lost || d.Leaving) && len(d.Groups) > 0 }) {
					t.Errorf("node %+v in %+v", n, w.layout.Groups)
				}
			}
		})
	}
}
