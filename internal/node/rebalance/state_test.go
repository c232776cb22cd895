package rebalance

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/placement"
	"dfs/views"
)

const gib = 1 << 30

func oneDisk(capacity int64) []DiskRecord { return []DiskRecord{{Capacity: capacity}} }

// newState returns the state of node 1 in a cluster whose nodes all run and have published.
func newState(nodes, replicas int) *State {
	s := &State{
		Settings: Settings{Self: 1, Shards: 8, Replicas: replicas, RebuildAfter: time.Minute},
		Records:  Records{Nodes: map[ids.NodeID]NodeRecord{}, Groups: map[ids.Group]arbiter.Record{}},
		Born:     1, Now: 1, Disks: map[placement.DiskID]shards.Disk{},
	}
	for n := range ids.NodeID(nodes) {
		s.Nodes[n+1] = NodeRecord{Disks: oneDisk(10 * gib)}
		s.Disks[placement.DiskID{Node: n + 1}] = shards.Disk{Total: 10 * gib, Available: 10 * gib}
	}
	s.install()
	return s
}

// install installs a view of all nodes but those that are down, and waits until the leader may
// plan.
func (s *State) install(down ...ids.NodeID) {
	v := views.View{ID: s.view.ID + 1}
	for n := range ids.NodeID(max(len(s.Nodes), len(s.view.Nodes))) {
		if v.Nodes = append(v.Nodes, views.Peer{Node: n + 1}); !slices.Contains(down, n+1) {
			v.Members = append(v.Members, views.Member{Node: n + 1})
		}
	}
	s.SetView(v)
	s.Monotonic += planDelay
}

// settle carries out plans until none remains.
func (s *State) settle() {
	for s.Layout = s.Plan(placement.Plan); !s.Cluster().Settled(s.Layout); s.Layout = s.Plan(placement.Plan) {
		s.carryOut()
	}
}

// carryOut starts the groups of the layout, and completes its moves.
func (s *State) carryOut() {
	for _, g := range s.Layout.Groups {
		s.Groups[g.ID] = arbiter.Record{Epoch: 1, View: 1, Members: g.Nodes, Nodes: g.Nodes}
	}
	for _, m := range slices.Clone(s.Layout.Moves) {
		s.Layout.Advance(m.ID, placement.Sealing, s.Now)
		s.Layout.Advance(m.ID, placement.Activating, s.Now)
		s.Layout.Advance(m.ID, placement.Done, s.Now)
		s.Layout.Forget(m.ID)
	}
}

// RB2: a node keeps its replicas until it has been down for the whole delay without interruption.
func TestRebuildAfterDelay(t *testing.T) {
	s := newState(6, 3)
	s.settle()
	holds := func(after time.Duration, down ...ids.NodeID) bool {
		s.install(down...)
		s.Monotonic += after
		s.settle()
		return len(s.Cluster().Holding(s.Layout, 6)) > 0
	}
	if !holds(40*time.Second, 6) || !holds(0) || !holds(40*time.Second, 6) {
		t.Error("the replicas were rebuilt too early")
	}
	if holds(30*time.Second, 6) {
		t.Error("the replicas were not rebuilt")
	}
}

// RB3: only the leader plans, and only once it has heard from every running node.
func TestPlanWaitsForRecords(t *testing.T) {
	for name, change := range map[string]func(*State){
		"on another node":       func(s *State) { s.Self = 2 },
		"without a record":      func(s *State) { delete(s.Nodes, 4) },
		"without a disk report": func(s *State) { delete(s.Disks, placement.DiskID{Node: 4}) },
		"before a first start":  func(s *State) { delete(s.Nodes, 4); s.install(4) },
		"during a restore":      func(s *State) { s.Layout.Restore.Move = 1 },
	} {
		s := newState(4, 3)
		if change(s); s.Plan(placement.Plan).Planned() {
			t.Errorf("planned %s", name)
		}
	}
}

// RB4: the source performs a move, except that the destination cleans up after a canceled one.
func TestTasks(t *testing.T) {
	s := newState(6, 3)
	s.settle()
	s.Layout.Moves = []placement.Move{
		{ID: 1, From: 1, To: 2, Phase: placement.Sealing}, {ID: 2, From: 1, To: 2, Phase: placement.Canceled},
	}
	s.install(1)
	for self, want := range map[ids.NodeID][]placement.Move{2: s.Layout.Moves[:1], 3: nil, 4: s.Layout.Moves[1:]} {
		s.Self = self
		if !slices.EqualFunc(s.Tasks(), want, func(a, b placement.Move) bool { return a.ID == b.ID }) {
			t.Errorf("node %d has the tasks %+v", self, s.Tasks())
		}
	}
}

func TestCheckRemoval(t *testing.T) {
	s := newState(2, 1)
	s.settle()
	if err := s.CheckRemoval(2, false); !errors.Is(err, errs.NotPermitted) {
		t.Errorf("removing the only replica: %v", err)
	}
	if err := s.CheckRemoval(2, true); err != nil {
		t.Errorf("draining an empty node: %v", err)
	}
	s.Nodes[1] = NodeRecord{Disks: oneDisk(10 * gib), Sizes: map[ids.Subgroup]int64{1: 6 * gib, 2: 6 * gib}}
	if err := s.CheckRemoval(2, true); !errors.Is(err, errs.NoSpace) {
		t.Errorf("draining 12 GiB to a disk of 10: %v", err)
	}
}

func TestLosses(t *testing.T) {
	s := newState(4, 2)
	s.settle()
	const current, stale, removed = 1, 2, 9
	g := s.Layout.OwnerOf(1)
	if g == s.Layout.OwnerOf(ids.Namespace) {
		t.Fatal("the test needs a group without the namespace")
	}
	type nodes = []ids.NodeID
	for _, c := range []struct {
		members, former nodes
		node            ids.NodeID
		want            string
	}{
		{nodes{current, stale}, nil, current, ""},
		{nodes{current}, nodes{stale}, stale, ""},
		{nodes{current}, nodes{stale}, current, "would continue from node 2, without the changes that it has missed"},
		{nodes{current}, nodes{removed}, current, "would give up its files"},
		{nodes{removed}, nodes{stale}, stale, "would give up its files"},
	} {
		s.Groups[g] = arbiter.Record{Epoch: 2, View: 1, Members: c.members, Nodes: c.members, Former: c.former}
		if got := strings.Join(s.Losses(c.node), "\n"); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

// The losses name the time, the namespace, and a group that is down.
func TestLossesAreNotUnderstated(t *testing.T) {
	type nodes = []ids.NodeID
	s := newState(5, 3)
	s.settle()
	g := s.Layout.OwnerOf(ids.Namespace)
	expect := func(want ...string) {
		t.Helper()
		got := strings.Join(s.Losses(1), "\n")
		if slices.ContainsFunc(want, func(part string) bool { return !strings.Contains(got, part) }) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	report := func(node ids.NodeID, last hlc.Timestamp) {
		s.Nodes[node] = NodeRecord{Stale: map[ids.Group]hlc.Timestamp{g: last}}
	}
	s.Groups[g] = arbiter.Record{Epoch: 1, View: 2, Members: nodes{1, 2}, Nodes: nodes{1, 2, 3}}
	s.install(1, 2)
	expect("holds the namespace, would be down", "only node 2")

	s.Groups[g] = arbiter.Record{Epoch: 1, View: 2, Members: nodes{1}, Nodes: nodes{1, 2, 3}}
	report(2, 9e9)
	report(3, 5e9)
	expect("holds the namespace", "from node 3,", "since "+hlc.Timestamp(5e9).String(), NamespaceLoss) // 2 is down
	s.install(1)
	expect("from node 2,", "since "+hlc.Timestamp(9e9).String())
	report(2, 0)
	report(3, 0)
	expect("give up the whole filesystem")
}

// Rebalancing is stalled if all of it needs nodes that are down.
func TestStalledRebalancing(t *testing.T) {
	type nodes = []ids.NodeID
	for _, c := range []struct {
		members, wanted, down nodes
		stalled               bool
	}{
		{nodes{2, 3}, nodes{2, 4}, nil, false},
		{nodes{2, 3}, nodes{2, 4}, nodes{3}, false},
		{nodes{2, 3}, nodes{2, 4}, nodes{4}, true},
		{nodes{2, 3}, nodes{2, 4}, nodes{2, 3}, true},
	} {
		s := newState(5, 2)
		s.settle()
		g := &s.Layout.Groups[0]
		g.Nodes, s.Groups[g.ID] = c.wanted, arbiter.Record{Epoch: 1, View: 1, Members: c.members, Nodes: c.members}
		s.install(c.down...)
		if r := s.rebalancing(s.Cluster()); r == nil || r.Stalled != c.stalled {
			t.Errorf("%+v: %+v", c, r)
		}
	}
}

func TestWaitingSaysWhy(t *testing.T) {
	move := placement.Move{ID: 9, From: 1, To: 2, Shards: []ids.Subgroup{8}, Phase: placement.Copying}
	moving := func(s *State) { s.Layout.Moves = []placement.Move{move} }
	failed := NodeRecord{Disks: oneDisk(10 * gib), Failed: map[uint64]string{move.ID: "bad checksum"}}
	for want, change := range map[string]func(*State){
		"":                                 moving,
		"waits for group 1, which is down": func(s *State) { moving(s); s.install(1, 2, 3) },
		"waits for group 2, which is down": func(s *State) { moving(s); s.install(4, 5, 6) },
		"after an error: bad checksum":     func(s *State) { moving(s); s.Nodes[1] = failed },
		"group 2 had no space":             func(s *State) { s.Layout.Groups[1].Refused = s.Now },
		"queued behind":                    func(s *State) { moving(s); s.Layout.Groups[0].Retired = true },
		"has space for them":               func(s *State) { s.Layout.Groups[0].Retired = true },
		"after shards have left":           func(s *State) { s.Layout.Groups[0].Next = []ids.NodeID{1, 2, 4} },
		"of group 1 wait for node 4 (down)": func(s *State) {
			s.Layout.Groups[0].Nodes = []ids.NodeID{1, 2, 4}
			s.install(4)
		},
	} {
		s := newState(6, 3)
		s.settle()
		change(s)
		got := strings.Join(s.rebalancing(s.Cluster()).Waiting, "\n")
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestRecordChangesRarely(t *testing.T) {
	record := func(capacity, size int64) NodeRecord {
		return NodeRecord{Disks: oneDisk(capacity * gib), Sizes: map[ids.Subgroup]int64{1: size * gib}}
	}
	if _, changed := record(100, 10).update(record(90, 11)); changed {
		t.Error("a small change is published")
	}
	if next, changed := record(100, 10).update(record(90, 20)); !changed || next.Disks[0].Capacity != 100*gib {
		t.Errorf("after a shard grew: %+v, %v", next, changed)
	}
	if next, changed := record(100, 10).update(record(50, 10)); !changed || next.Disks[0].Capacity != 50*gib {
		t.Errorf("after the capacity fell: %+v, %v", next, changed)
	}
}

// A disk whose replica is being rebuilt has the last copy again if the other replicas stop meanwhile.
func TestRemovalOfReplacedDisk(t *testing.T) {
	s := newState(5, 3)
	s.settle()
	g := s.Layout.OwnerOf(ids.Namespace)
	s.Groups[g] = arbiter.Record{Epoch: 1, View: 2, Members: []ids.NodeID{2, 3}, Nodes: []ids.NodeID{1, 2, 3}}
	s.Nodes[1] = NodeRecord{Disks: append(oneDisk(10*gib), DiskRecord{Number: 1, Fault: "failed", Replaced: []ids.Group{g}})}
	for want, down := range [][]ids.NodeID{{2}, {2, 3}} {
		s.install(down...)
		if losses, err := s.CheckDiskRemoval(1, true, true); len(losses) != want || err != nil {
			t.Errorf("without the nodes %v, the losses are %q: %v", down, losses, err)
		}
	}
}

// The leader plans a move only when its target has started, and a batch only after the previous one. The status must
// not say "settled" in the moments between.
func TestNotSettledBetweenPlans(t *testing.T) {
	s := newState(1, 1)
	s.settle()
	sizes := map[ids.Subgroup]int64{}
	for sub := range ids.Subgroup(s.Shards) {
		sizes[sub+1] = gib / 4 // one batch each
	}
	s.Nodes[1], s.Nodes[2] = NodeRecord{Disks: oneDisk(10 * gib), Sizes: sizes}, NodeRecord{Disks: oneDisk(10 * gib)}
	s.Disks[placement.DiskID{Node: 2}] = s.Disks[placement.DiskID{Node: 1}]
	s.install()
	for plans := 0; s.rebalancing(s.Cluster()) != nil; plans++ {
		if plans == 20 {
			t.Fatalf("the layout does not settle: %+v", s.Layout)
		}
		s.Layout = s.Plan(placement.Plan)
		s.carryOut()
	}
	if moved := s.Layout.Owned(2); len(moved) != s.Shards/2 {
		t.Errorf("settled, although the new node has the shards %v", moved)
	}
}

// What was recorded while the clocks were ahead delays neither a rebuild nor a move once they are corrected.
func TestClocksAreSetBack(t *testing.T) {
	s := newState(3, 3)
	s.Now = hlc.Timestamp(time.Hour)
	for ahead, wantOver := range map[time.Duration]bool{0: false, time.Second: false, 24 * time.Hour: true} {
		then := s.Now + hlc.Timestamp(ahead)
		s.Nodes[1] = NodeRecord{Disks: []DiskRecord{{Fault: "failed", Since: then}}}
		if lost := s.node(views.Peer{Node: 1}).Disks[0].Lost; lost != wantOver {
			t.Errorf("a disk that failed %v from now is lost: %v", ahead, lost)
		}
		if resting := (placement.Group{Refused: then}).Resting(s.Now); resting == wantOver {
			t.Errorf("a group that refused a move %v from now rests: %v", ahead, resting)
		}
	}
}
