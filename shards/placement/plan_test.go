package placement

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

var seeds = flag.Int("seeds", 25, "number of random clusters in TestRandomChanges")

const gib = int64(1) << 30

// A world carries out the plans for a cluster.
type world struct {
	t *testing.T
	Cluster
	layout Layout
	copied int64      // bytes written to new replicas
	rng    *rand.Rand // if set, steps are skipped at random

	foreign map[DiskID]int64 // bytes of other programs for which the capacity of a disk does not account yet
}

func newWorld(t *testing.T, nodes, replicas, shards int) *world {
	w := &world{t: t, Cluster: Cluster{
		Now: 1, Born: 1, Shards: shards, Replicas: replicas,
		Sizes: map[ids.Subgroup]int64{}, Actual: map[ids.Group][]ids.NodeID{}, Members: map[ids.Group][]ids.NodeID{},
	}}
	for range nodes {
		w.join(100*gib, "")
	}
	return w
}

func (w *world) join(capacity int64, zone string) {
	id := ids.NodeID(1)
	if len(w.Nodes) > 0 {
		id += w.Nodes[len(w.Nodes)-1].ID
	}
	w.Nodes = append(w.Nodes, Node{ID: id, Disks: []Disk{{Capacity: capacity}}, Zone: zone})
}

// addDisks gives a node further disks.
func (w *world) addDisks(id ids.NodeID, capacities ...int64) {
	for n := w.node(id); len(capacities) > 0; capacities = capacities[1:] {
		n.Disks = append(n.Disks, Disk{Number: ids.Disk(len(n.Disks)), Capacity: capacities[0]})
	}
}

func (w *world) node(id ids.NodeID) *Node {
	return &w.Nodes[slices.IndexFunc(w.Nodes, func(n Node) bool { return n.ID == id })]
}

// write spreads bytes evenly over shards, by default over all.
func (w *world) write(bytes int64, shards ...ids.Subgroup) {
	if shards == nil {
		for s := range w.Shards {
			shards = append(shards, ids.Subgroup(s+1))
		}
	}
	for _, s := range shards {
		w.Sizes[s] += bytes / int64(len(shards))
	}
}

func (w *world) bytes(id ids.Group) (total int64) {
	for _, sub := range w.layout.Owned(id) {
		total += w.Sizes[sub]
	}
	return total
}

func (w *world) measure() {
	bytes := map[ids.Group]int64{}
	for sub, g := range w.layout.Owner {
		bytes[g] += w.Sizes[ids.Subgroup(sub)]
	}
	for _, n := range w.Nodes {
		for i, d := range n.Disks {
			n.Disks[i].Free = d.Capacity - w.foreign[DiskID{n.ID, d.Number}]
			for _, g := range d.Groups {
				n.Disks[i].Free -= bytes[g]
			}
		}
	}
}

// place gives a group its wanted replicas.
func (w *world) place(g Group) {
	for _, n := range w.Nodes {
		for i, d := range n.Disks {
			has, wanted := slices.Contains(d.Groups, g.ID), slices.Contains(g.wanted(), DiskID{n.ID, d.Number})
			if wanted && !has {
				n.Disks[i].Groups, w.copied = append(d.Groups, g.ID), w.copied+w.bytes(g.ID)
			} else if has && !wanted {
				n.Disks[i].Groups = slices.DeleteFunc(d.Groups, func(id ids.Group) bool { return id == g.ID })
			}
		}
	}
	w.Actual[g.ID], w.Members[g.ID] = g.Nodes, g.Nodes
}

// step plans once, checks the plan and advances each piece of work. It reports whether anything was
// left to do.
func (w *world) step() bool {
	w.Now += hlc.Timestamp(restFor)
	w.measure()
	before := w.layout.Clone()
	next := Plan(w.layout, w.Cluster)
	if !reflect.DeepEqual(before, w.layout) {
		w.t.Fatal("Plan modified its argument")
	}
	w.layout = next
	w.checkSafety(before)
	busy := !reflect.DeepEqual(before, next) || len(next.Moves) > 0
	skip := func() bool { return w.rng != nil && w.rng.IntN(3) == 0 }
	for _, g := range next.Groups {
		busy = busy || g.EmptySince != 0 || g.Next != nil || !w.InPlace(g)
		has := func(n ids.NodeID) bool { return slices.Contains(w.Actual[g.ID], n) }
		if w.overfull(g.ID) { // no other node can get a copy
			g.Nodes = slices.DeleteFunc(slices.Clone(g.Nodes), func(n ids.NodeID) bool { return !has(n) })
		}
		if !skip() && len(g.Nodes) > 0 {
			w.place(g)
		}
	}
	for _, g := range before.Groups {
		if next.group(g.ID) == nil {
			w.place(Group{ID: g.ID})
		}
	}
	for _, m := range slices.Clone(next.Moves) {
		switch {
		case skip():
		case w.overfull(m.From):
		case m.Phase == Copying:
			w.layout.Advance(m.ID, Sealing, w.Now)
			w.copied += m.Bytes * int64(len(w.Actual[m.To]))
		case m.Phase == Sealing:
			w.layout.Advance(m.ID, Activating, w.Now)
			w.layout.Advance(m.ID, Done, w.Now)
		case m.Phase == Reverting:
			w.layout.Advance(m.ID, Reverted, w.Now)
		default:
			w.layout.Forget(m.ID)
		}
	}
	return busy
}

// overfull reports whether a group has replicas, and none of them has the space to run.
func (w *world) overfull(g ids.Group) (overfull bool) {
	for _, n := range w.Nodes {
		for _, d := range n.Disks {
			if slices.Contains(d.Groups, g) {
				if overfull = d.Overfull; !overfull {
					return false
				}
			}
		}
	}
	return overfull
}

func (w *world) settle() {
	w.t.Helper()
	for steps := 0; w.step(); steps++ {
		if steps > 3000 {
			w.t.Fatalf("no convergence: %+v", w.layout)
		}
	}
}

// checkSafety checks PL5 and PL6 for a plan.
func (w *world) checkSafety(before Layout) {
	l := w.layout
	moving := map[ids.Subgroup]ids.Group{}
	for _, m := range l.Moves {
		for _, sub := range m.Shards {
			if m.Active() && (moving[sub] != 0 || l.Owner[sub] != m.From || m.To == m.From || l.group(m.To) == nil) {
				w.t.Fatalf("move %+v conflicts with %+v", m, l)
			} else if m.Active() {
				moving[sub] = m.To
			}
		}
	}
	for _, m := range l.Moves {
		for _, sub := range m.Shards {
			if to := moving[sub]; !m.Active() && to != 0 && to == m.Actor() {
				w.t.Fatalf("subgroup %d moves into group %d, which has yet to drop it", sub, to)
			}
		}
	}
	if g, ok := l.Group(l.OwnerOf(ids.Namespace)); ok && len(g.Nodes) < 3 && len(w.Nodes) > 7 {
		w.t.Fatalf("the namespace is on %v", g.Nodes)
	}
	for sub, id := range l.Owner {
		if id != before.OwnerOf(ids.Subgroup(sub)) || l.group(id) == nil {
			w.t.Fatalf("subgroup %d is in group %d of %+v", sub, id, l)
		}
	}
}

// checkSettled checks PL4, and returns the number of data groups of each node.
func (w *world) checkSettled() map[ids.NodeID]int {
	w.t.Helper()
	if !w.Settled(w.layout) {
		w.t.Fatalf("not settled: %+v", w.layout)
	}
	staying := slices.DeleteFunc(slices.Clone(w.Nodes), func(n Node) bool { return n.Leaving })
	zones, count := map[string]bool{}, map[ids.NodeID]int{}
	zone := func(n Node) string {
		if n.Zone == "" {
			return fmt.Sprint(n.ID)
		}
		return n.Zone
	}
	mostDisks := 1
	for _, n := range staying {
		if mostDisks = max(mostDisks, len(n.Disks)); !n.Lost {
			zones[zone(n)] = true
		}
	}
	for _, g := range w.layout.Groups {
		want, spread := w.Wanted(w.layout), map[string]bool{}
		if g.ID == w.layout.Owner[0] {
			want = namespaceReplicas(want)
		}
		for _, n := range g.Nodes {
			spread[zone(*w.node(n))] = true
			if !g.Dedicated {
				count[n]++
			}
			if w.node(n).Leaving || count[n] > maxGroups*mostDisks {
				w.t.Fatalf("node %d is in too many groups: %+v", n, w.layout.Groups)
			}
		}
		if len(g.Nodes) != min(want, len(staying)) || len(zones) >= want && len(spread) < want {
			w.t.Fatalf("group %+v should have %d replicas in distinct zones: %+v", g, want, w.Nodes)
		}
	}
	return count
}

func (w *world) space() Space { return w.routes().Space() }

func (w *world) routes() Map {
	w.measure()
	disks := map[DiskID]int64{}
	for _, n := range w.Nodes {
		for _, d := range n.Disks {
			disks[DiskID{n.ID, d.Number}] = d.Capacity
		}
	}
	return NewMap(w.layout, w.Cluster, disks)
}

// PL3: a cluster grows to three nodes in its first group. A fourth node then moves the share of the three
// new groups, and nothing that stays in the first.
func TestGrowthKeepsTheFirstGroup(t *testing.T) {
	w := newWorld(t, 0, 3, 128)
	for nodes := 1; nodes <= 3; nodes++ {
		w.join(100*gib, "")
		if w.settle(); len(w.layout.Groups) != 1 || len(w.layout.Groups[0].Nodes) != nodes || w.layout.LastMove != 0 {
			t.Fatalf("%d nodes: %+v", nodes, w.layout)
		}
	}
	w.write(32 * gib)
	w.join(100*gib, "")
	w.settle()
	if kept := len(w.layout.Owned(first)); w.layout.Owner[0] != first || kept < 32 || w.copied > 3*24*gib {
		t.Errorf("copied %d GiB; the first group has kept %d subgroups of %+v", w.copied/gib, kept, w.layout)
	}
}

// A group that loses shards and changes its replicas loses the shards first.
func TestShardsLeaveBeforeReplicasChange(t *testing.T) {
	w := newWorld(t, 3, 3, 128)
	w.settle()
	w.write(32 * gib)
	w.join(300*gib, "")
	w.settle()
	w.checkSettled()
	kept := w.bytes(first)
	if !slices.Contains(w.Actual[first], 4) || w.copied > 3*(32*gib-kept)+kept {
		t.Errorf("copied %d GiB, of which %d stay in the first of %+v", w.copied/gib, kept/gib, w.layout.Groups)
	}
}

// A shard with the only large file stays, wherever it is and however full the disks are.
func TestLargeShardStays(t *testing.T) {
	for sub := ids.Subgroup(1); sub <= 16; sub++ {
		w := newWorld(t, 3, 3, 16)
		w.settle()
		w.write(int64(sub)*4*gib, sub)
		w.join(100*gib, "")
		w.settle()
		if w.checkSettled(); w.copied != 0 || len(w.layout.Owned(first)) > 6 {
			t.Errorf("shard %d: copied %d GiB to reach %+v", sub, w.copied/gib, w.layout)
		}
	}
}

// Shards that share their data reach each group in one move, and only where another copy has room.
func TestCopiesMoveTogether(t *testing.T) {
	for image, moves := range map[int64]int{gib: 3, 45 * gib: 0} {
		w := newWorld(t, 3, 3, 16)
		w.settle()
		w.join(100*gib, "")
		w.write(16 * image)
		w.Stored = map[ids.Group]int64{first: image}
		for i := range w.Nodes {
			w.Nodes[i].Disks[0].Free = w.Nodes[i].Disks[0].Capacity - image
		}
		l := Plan(w.layout, w.Cluster)
		for _, g := range l.Groups {
			w.Actual[g.ID] = g.Nodes
		}
		l = Plan(l, w.Cluster)
		partial := func(m Move) bool { return len(m.Shards) < 3 || m.Bytes != image }
		if data, _ := w.Usage(l); len(l.Moves) != moves || slices.ContainsFunc(l.Moves, partial) || data != image {
			t.Errorf("an image of %d GiB counts as %d, and moves in %+v", image/gib, data/gib, l.Moves)
		}
	}
}

// Compressed data arrives uncompressed, so a move counts at its full size. The shards share
// nothing, and move in turn.
func TestCompressedDataMoves(t *testing.T) {
	w := newWorld(t, 3, 3, 16)
	w.settle()
	w.join(100*gib, "")
	w.write(16 * gib)
	w.Stored = map[ids.Group]int64{first: gib}
	w.Saved = map[ids.Group]int64{first: 15 * gib}
	for i := range w.Nodes {
		w.Nodes[i].Disks[0].Free = w.Nodes[i].Disks[0].Capacity - gib
	}
	l := Plan(w.layout, w.Cluster)
	for _, g := range l.Groups {
		w.Actual[g.ID] = g.Nodes
	}
	l = Plan(l, w.Cluster)
	data, _ := w.Usage(l)
	if len(l.Moves) != 1 || len(l.Moves[0].Shards) != 1 || l.Moves[0].Bytes != gib || data != gib {
		t.Errorf("got the moves %+v", l.Moves)
	}
}

// Shards reach a group from one source at a time, so that the later moves can borrow shared data. That
// holds whatever the sizes say, but a move that cannot go on loses its turn.
func TestCopiesArriveInTurn(t *testing.T) {
	for _, written := range []int64{0, 24 << 20, 24 * gib} {
		w := newWorld(t, 6, 3, 24)
		w.settle()
		for range 3 {
			w.join(100*gib, "")
		}
		w.write(written)
		w.Stored = map[ids.Group]int64{first: written / 24, first + 1: written / 24}
		w.measure()
		l := Plan(w.layout, w.Cluster)
		for _, g := range l.Groups {
			w.Actual[g.ID] = g.Nodes
		}
		l = Plan(Plan(l, w.Cluster), w.Cluster)
		if len(l.Groups) != 3 || len(l.Moves) != 1 || len(l.Moves[0].Shards) < 3 {
			t.Fatalf("%d bytes: %d groups have the moves %+v", written, len(l.Groups), l.Moves)
		}

		w.Failing = map[uint64]bool{l.Moves[0].ID: true}
		if moves := Plan(l, w.Cluster).Moves; len(moves) != 2 {
			t.Errorf("%d bytes: beside a failing move, the moves are %+v", written, moves)
		}
		w.Failing = nil
		source, _ := l.Group(l.Moves[0].From)
		w.Members[source.ID] = source.Nodes[:2] // the third replica runs, but is out of date
		for _, node := range w.Members[source.ID] {
			w.Nodes[node-1].Down = true
		}
		if moves := Plan(l, w.Cluster).Moves; len(moves) != 2 {
			t.Errorf("%d bytes: beside a move whose source is down, the moves are %+v", written, moves)
		}
	}
}

// PL4: a new cluster uses all its nodes and most of their space, in few groups.
func TestNewCluster(t *testing.T) {
	for _, c := range []struct{ nodes, groups int }{{4, 4}, {5, 3}, {6, 2}, {7, 3}, {12, 5}, {48, 17}, {128, 44}} {
		w := newWorld(t, c.nodes, 3, 128)
		w.settle()
		if used := w.checkSettled(); len(used) != c.nodes || len(w.layout.Groups) != c.groups {
			t.Errorf("%d nodes: %d are used by %+v", c.nodes, len(used), w.layout.Groups)
		}
		if got, all := w.space().Total, int64(c.nodes)*100*gib/3; got < all*85/100 {
			t.Errorf("%d nodes hold %d GiB of %d", c.nodes, got/gib, all/gib)
		}
		if int(w.layout.LastMove) != c.groups-1 {
			t.Errorf("%d nodes took %d moves for %d groups", c.nodes, w.layout.LastMove, c.groups)
		}
	}
}

func TestSmallDiskLimitsNothing(t *testing.T) {
	w := newWorld(t, 5, 3, 128)
	w.node(2).Disks[0].Capacity = gib
	w.settle()
	if count := w.checkSettled(); count[2] != 0 || w.space().Total < 130*gib {
		t.Errorf("%d GiB in %+v", w.space().Total/gib, w.layout.Groups)
	}
}

// A join or a loss copies a small multiple of one node's data, whatever the size of the cluster.
func TestMovementIsSmall(t *testing.T) {
	for _, nodes := range []int{12, 13, 14, 48, 127} {
		w := newWorld(t, nodes, 3, 128)
		w.write(int64(nodes) * gib) // 3 GiB on each node
		w.settle()
		for _, change := range []func(){func() { w.join(100*gib, "") }, func() { w.node(2).Lost = true }} {
			w.copied = 0
			change()
			w.settle()
			if count := w.checkSettled(); w.copied == 0 || w.copied > 4*3*gib || count[ids.NodeID(nodes+1)] == 0 {
				t.Errorf("%d nodes: copied %d GiB to reach %+v", nodes, w.copied/gib, w.layout.Groups)
			}
		}
	}
}

// PL10: the twelfth node gives the namespace a group of its own. That copies only the namespace, costs no
// capacity, and is undone only when a third of the nodes have left.
func TestLargeClusterDedicatesNamespace(t *testing.T) {
	for _, replicas := range []int{3, 5} {
		w := newWorld(t, dedicateFrom-1, replicas, 128)
		w.Sizes[ids.Namespace] = gib
		home := func() Group {
			w.settle()
			w.checkSettled()
			g, _ := w.layout.Group(w.layout.OwnerOf(ids.Namespace))
			return g
		}
		if home().Dedicated {
			t.Fatalf("%d nodes have a dedicated group", len(w.Nodes))
		}
		w.copied = 0
		w.join(100*gib, "")
		g := home()
		if !g.Dedicated || len(w.layout.Owned(g.ID)) != 1 || w.copied > 2*int64(replicas)*gib {
			t.Fatalf("copied %d GiB to reach %+v", w.copied/gib, w.layout)
		}
		all := int64(dedicateFrom) * 100 * gib / int64(replicas)
		if space := w.space(); space.Total < all*80/100 || space.Total-space.Free < gib {
			t.Errorf("%d replicas: %+v of %d bytes", replicas, space, all)
		}
		for len(w.Nodes) >= dedicateDownTo {
			if got := home(); got.ID != g.ID {
				t.Fatalf("with %d nodes, the namespace has moved to %+v", len(w.Nodes), got)
			}
			last := &w.Nodes[len(w.Nodes)-1]
			last.Leaving = true
			w.settle()
			w.Cluster = w.Without(last.ID)
		}
		if home().Dedicated {
			t.Errorf("%d nodes still have a dedicated group", len(w.Nodes))
		}
	}
}

// PL10: the namespace stays in its group while one of three zones is lost, and when the zone returns.
func TestZoneOutageKeepsNamespaceGroup(t *testing.T) {
	w := newWorld(t, dedicateFrom, 3, 128)
	for i := range w.Nodes {
		w.Nodes[i].Zone = []string{"a", "b", "c"}[i%3]
	}
	w.settle()
	home := w.layout.OwnerOf(ids.Namespace)
	for _, lost := range []bool{true, false} {
		for i := range w.Nodes {
			w.Nodes[i].Lost = lost && w.Nodes[i].Zone == "c"
		}
		w.settle()
		if g, _ := w.layout.Group(w.layout.OwnerOf(ids.Namespace)); g.ID != home || !g.Dedicated || g.Retired {
			t.Fatalf("zone lost: %t: the namespace was in group %d, and is in %+v", lost, home, g)
		}
	}
}

// The namespace keeps three replicas at all times while the data goes down to one.
func TestFewerReplicas(t *testing.T) {
	w := newWorld(t, 9, 3, 128)
	w.settle()
	w.layout.Replicas = 1
	w.settle()
	w.checkSettled()
}

func TestRestartMovesNothing(t *testing.T) {
	for nodes := 4; nodes <= 13; nodes++ {
		w := newWorld(t, nodes, 3, 128)
		w.write(10 * gib)
		w.settle()
		w.copied = 0
		for i := range w.Nodes {
			w.Nodes[i].Down = true
			w.settle()
			w.Nodes[i].Down = false
		}
		if w.copied != 0 {
			t.Errorf("%d nodes: copied %d bytes", nodes, w.copied)
		}
	}
}

// PL7: shards move away from a group that fills up, and the namespace from a full disk.
func TestFullGroup(t *testing.T) {
	w := newWorld(t, 6, 3, 128)
	w.settle()
	first := w.layout.Owner[0]
	w.write(99*gib, w.layout.Owned(first)[1:]...)
	w.settle()
	for _, n := range w.Nodes {
		if d := (disk{Disk: n.Disks[0]}); d.used(0) > pressed {
			t.Errorf("node %d has %d GiB free", n.ID, d.Free/gib)
		}
	}
	if w.layout.Owner[0] == first {
		t.Error("the namespace stayed on the full disks")
	}
}

// PL7: if no node has room for a whole group, its shards are spread over new groups.
func TestLeaveSplitsLargeGroup(t *testing.T) {
	w := newWorld(t, 6, 3, 128)
	w.write(110 * gib)
	w.settle()
	if data, capacity := w.Without(6).Usage(w.layout); data != 110*gib || capacity < data || capacity > 170*gib {
		t.Errorf("%d GiB of data, %d GiB of capacity", data/gib, capacity/gib)
	}
	for w.node(6).Leaving = true; w.step(); {
		if i := slices.IndexFunc(w.Nodes, func(n Node) bool { return n.Disks[0].Free < 0 }); i >= 0 {
			t.Fatalf("node %d is overfull", w.Nodes[i].ID)
		}
	}
	w.checkSettled()
}

// PL8: the only replica of a group is not replaced while it is lost.
func TestLastReplicaIsKept(t *testing.T) {
	w := newWorld(t, 3, 1, 16)
	w.settle()
	groups := w.OnlyOn(w.layout, 2)
	w.node(2).Lost = true
	w.join(100*gib, "")
	w.Now += hlc.Timestamp(time.Hour)
	w.settle()
	if len(groups) != 1 || !slices.Equal(w.Holding(w.layout, 2), groups) ||
		len(w.layout.Owned(groups[0])) == 0 {
		t.Errorf("node 2 had %v; now %+v", groups, w.layout)
	}

	// Once the operator has given it up, its shards start empty in other groups.
	w.Cluster = w.Without(2)
	for w.step() {
		if slices.ContainsFunc(w.layout.Moves, func(m Move) bool { return m.Lost != (m.From == groups[0]) }) {
			t.Fatalf("moves: %+v", w.layout.Moves)
		}
	}
	w.checkSettled()
}

// PL9: whichever side of a move is down or removed in whichever phase, the next step is up to a group
// that can take it, or that has the only copy.
func TestMoveLosesASide(t *testing.T) {
	const source, destination = 1, 2 // each is a group and its only node
	for _, c := range []struct {
		phase         Phase
		down, removed []ids.NodeID
		want          Phase
		actor         ids.Group
	}{
		{Copying, nil, []ids.NodeID{destination}, Canceled, destination},
		{Copying, nil, []ids.NodeID{source}, Copying, destination},
		{Sealing, []ids.NodeID{destination}, nil, Reverting, source},
		{Sealing, nil, []ids.NodeID{destination}, Reverting, source},
		{Sealing, []ids.NodeID{source}, nil, Sealing, source},
		{Sealing, []ids.NodeID{source, destination}, nil, Sealing, source}, // the destination may have the only copy
		{Sealing, nil, []ids.NodeID{source}, Sealing, destination},
		{Sealing, []ids.NodeID{destination}, []ids.NodeID{source}, Sealing, destination},
		{Sealing, nil, []ids.NodeID{source, destination}, Reverting, source},
		{Activating, []ids.NodeID{destination}, nil, Activating, destination},
		{Activating, nil, []ids.NodeID{source}, Activating, destination},
		{Activating, nil, []ids.NodeID{destination}, Reverting, source},
		{Activating, []ids.NodeID{source}, []ids.NodeID{destination}, Reverting, source},
		{Reverting, nil, []ids.NodeID{source}, Reverted, destination},
	} {
		l := Layout{Owner: []ids.Group{source, source, source, destination}, LastGroup: 2, LastMove: 1}
		cluster := Cluster{Now: 1, Shards: 3, Replicas: 1, Actual: map[ids.Group][]ids.NodeID{}}
		for id := ids.NodeID(1); id <= 3; id++ {
			if nodes := []ids.NodeID{id}; id <= destination {
				l.Groups, cluster.Actual[ids.Group(id)] = append(l.Groups, Group{ID: ids.Group(id), Nodes: nodes}), nodes
			}
			if !slices.Contains(c.removed, id) {
				cluster.Nodes = append(cluster.Nodes, Node{
					ID: id, Disks: []Disk{{Capacity: gib, Free: gib}}, Condition: Condition{Down: slices.Contains(c.down, id)},
				})
			}
		}
		l.Moves = []Move{{ID: 1, From: source, To: destination, Shards: []ids.Subgroup{1}, Phase: c.phase}}
		if c.phase == Activating {
			l.Owner[1] = destination
		}
		if m := Plan(l, cluster).Moves[0]; m.Phase != c.want || m.Actor() != c.actor {
			t.Errorf("%+v: the move is %+v", c, m)
		}
	}
}

// PL8: a wanted node that has not caught up does not keep a group from being given up.
func TestGroupIsGivenUpWithoutItsLearner(t *testing.T) {
	w := newWorld(t, 3, 1, 16)
	w.settle()
	lost := w.OnlyOn(w.layout, 2)[0]
	w.layout.group(lost).Nodes = []ids.NodeID{1}
	if l := Plan(w.layout, w.Without(2)); !slices.ContainsFunc(l.Moves, func(m Move) bool { return m.Lost }) {
		t.Errorf("the shards of group %d stay where they are: %+v", lost, l)
	}
}

// PL8: a group is not given up while a replica that a takeover has dropped is in the cluster.
func TestFormerReplicaKeepsItsGroup(t *testing.T) {
	w := newWorld(t, 3, 1, 16)
	w.settle()
	w.Former = map[ids.Group][]ids.NodeID{}
	for _, g := range w.OnlyOn(w.layout, 2) {
		w.Former[g] = []ids.NodeID{1}
	}
	l := Plan(Plan(w.layout, w.Without(2)), w.Without(2))
	if slices.ContainsFunc(l.Moves, func(m Move) bool { return m.Lost }) {
		t.Errorf("shards are given up: %+v", l)
	}
}

// PL6: a move takes only the steps of its diagram, and its phase decides the owner.
func TestPhasesOfAMove(t *testing.T) {
	next := map[Phase][]Phase{
		Copying: {Sealing, Canceled}, Sealing: {Activating, Reverting}, Activating: {Done, Reverting},
		Reverting: {Reverted}, Done: nil, Canceled: nil, Reverted: nil,
	}
	owner := map[Phase]ids.Group{Activating: 1, Done: 1}
	for from := range next {
		for to := range next {
			l := Layout{
				Owner: []ids.Group{0, owner[from]}, Moves: []Move{{ID: 1, To: 1, Shards: []ids.Subgroup{1}, Phase: from}},
			}
			allowed := from == to || slices.Contains(next[from], to)
			if ok := l.Advance(1, to, 1); ok != allowed || l.Owner[1] != owner[l.Moves[0].Phase] ||
				l.Moves[0].Served != (from == Activating && to == Reverting) {
				t.Errorf("from %s to %s: %v, %+v", from, to, ok, l)
			}
		}
	}
}

// PL4, PL5: any sequence of changes, also during rebalancing, ends in a good layout.
func TestRandomChanges(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(uint64(seed), 0))
			w := newWorld(t, 0, 1+rng.IntN(5), []int{1, 4, 16, 128}[rng.IntN(4)])
			w.rng = rng
			zones, sizes := rng.IntN(6), 1+rng.Int64N(4)
			join := func() {
				zone := ""
				if zones > 0 {
					zone = fmt.Sprint("zone", rng.IntN(zones))
				}
				w.join((1+rng.Int64N(sizes))*100*gib, zone)
			}
			for range 6 + rng.IntN([]int{3, 10, 10, 10, 10, 10, 10, 118}[rng.IntN(8)]) {
				join()
			}
			w.write(rng.Int64N(4 * gib))
			for range 5 {
				switch n := &w.Nodes[rng.IntN(len(w.Nodes))]; rng.IntN(5) {
				case 0:
					n.Leaving = true
				case 1:
					n.Disks[0].Capacity = n.Disks[0].Capacity/2 + 10*gib
				case 2:
					w.layout.Replicas = 1 + rng.IntN(5)
				default:
					join()
				}
				for range rng.IntN(12) {
					w.step()
				}
			}
			w.settle()
			w.checkSettled()
		})
	}
}

// PL5: the shards of a slow move count for its destination, but a node that joins meanwhile does not get them.
func TestJoinDuringMove(t *testing.T) {
	w := newWorld(t, 1, 1, 16)
	w.settle()
	for range 2 {
		w.join(100*gib, "")
		for range 5 { // the groups start, and no move advances
			w.measure()
			before := w.layout.Clone()
			w.layout = Plan(w.layout, w.Cluster)
			w.checkSafety(before)
			for _, g := range w.layout.Groups {
				w.Actual[g.ID] = g.Nodes
			}
		}
	}
	if len(w.layout.Moves) < 2 {
		t.Errorf("the moves are %+v", w.layout.Moves)
	}
	w.settle()
	w.checkSettled()
}

// One writer can use about the space that was promised, even if no shard moves meanwhile.
func TestOneWriterFillsTheCluster(t *testing.T) {
	for i := range 12 {
		nodes, singleFiles := 4+i/2, i%2 == 1
		w := newWorld(t, nodes, 3, 16)
		w.settle()
		promised, written := w.space().Free, int64(0)
		var shards []ids.Subgroup
		for m := w.routes(); m.Space().Free > 0; m = w.routes() {
			shards = m.Preferred(1, shards)
			if beside := m.NamespaceShards(); singleFiles && beside != nil {
				w.write(gib, beside[0])
			} else {
				w.write(gib, shards[0])
			}
			written += gib
		}
		if written < promised*85/100 {
			t.Errorf("%d nodes, single files %v: %d GiB fitted, %d were promised",
				nodes, singleFiles, written/gib, promised/gib)
		}
	}
}

func TestNamespaceShards(t *testing.T) {
	for what, c := range map[string]struct {
		change func(*Map)
		want   []ids.Subgroup
	}{
		"even disks":         {func(*Map) {}, []ids.Subgroup{1, 3}},
		"a fuller disk":      {func(m *Map) { m.Disks[1].Free = 80 }, []ids.Subgroup{1, 3}},
		"a much fuller disk": {func(m *Map) { m.Disks[1].Free = 50 }, nil},
		"a full disk":        {func(m *Map) { m.Disks[1].Free = 0 }, nil},
		"a replica is down":  {func(m *Map) { m.Disks = m.Disks[1:] }, nil},
		"it is dedicated":    {func(m *Map) { m.Closed = []ids.Group{1} }, nil},
	} {
		m := Map{
			Owner: []ids.Group{1, 1, 2, 1, 3},
			Nodes: map[ids.Group][]ids.NodeID{1: {1, 2}, 2: {3}, 3: {4}},
			Disks: []DiskSpace{
				{1, []ids.Group{1}, 100, 100}, {2, []ids.Group{1}, 100, 100},
				{3, []ids.Group{2}, 100, 100}, {4, []ids.Group{3}, 100, 100},
			},
		}
		c.change(&m)
		if got := m.NamespaceShards(); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", what, got, c.want)
		}
	}
}

func TestRoomyShards(t *testing.T) {
	m := Map{
		Owner: []ids.Group{1, 1, 2, 2, 3},
		Nodes: map[ids.Group][]ids.NodeID{1: {1}, 2: {2}, 3: {3, 4}},
		Disks: []DiskSpace{
			{1, []ids.Group{1}, 100, 100}, {2, []ids.Group{2}, 100, 25}, {3, []ids.Group{3}, 100, 100},
			{4, []ids.Group{3}, 100, 100},
		},
	}
	check := func(why, want string) {
		t.Helper()
		if got := fmt.Sprint(m.Roomy()); got != want {
			t.Errorf("%s: got %s, want %s", why, got, want)
		}
	}
	check("all have room", "[[1] [2 3] [4]]")
	m.Disks[1].Free--
	check("one is much fuller than the others", "[[1] [4]]")
	m.Disks[1].Total = 4 * m.Disks[1].Free
	check("one is small, but not filling up", "[[1] [2 3] [4]]")
	m.Disks[1].Total = 100
	m.Disks = m.Disks[:3]
	check("one has no majority", "[[1]]")
	m.Closed = []ids.Group{1}
	check("one is being emptied", "[[2 3]]")
	m.Disks[1].Free = 0
	check("the last one is full", "[]")
}

func TestPreferredShards(t *testing.T) {
	m := Map{
		Owner: []ids.Group{1, 1, 2, 2, 3},
		Nodes: map[ids.Group][]ids.NodeID{1: {1, 2}, 2: {2, 3}, 3: {3, 4}},
		Disks: []DiskSpace{
			{1, []ids.Group{1}, 100, 90}, {2, []ids.Group{1, 2}, 100, 100}, {3, []ids.Group{2, 3}, 100, 100},
			{4, []ids.Group{3}, 100, 100},
		},
	}
	check := func(self ids.NodeID, previous []ids.Subgroup, want ...ids.Subgroup) {
		t.Helper()
		if got := m.Preferred(self, previous); !slices.Equal(got, want) {
			t.Errorf("node %d prefers %v, want %v", self, got, want)
		}
	}
	check(2, []ids.Subgroup{2, 3}, 1)
	check(3, []ids.Subgroup{2}, 2, 3)
	check(3, []ids.Subgroup{4}, 4)
	m.Disks[0].Free = 0
	check(2, []ids.Subgroup{1}, 2, 3)
	m.Disks = m.Disks[:3]
	check(1, []ids.Subgroup{4}, 2, 3)
	if full := m.Full(); len(full) != 1 || !full[1] || m.Space() != (Space{Total: 150, Free: 100, FileFree: 100}) {
		t.Errorf("full: %v, space: %+v", full, m.Space())
	}
}
