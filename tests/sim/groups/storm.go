package groups

import (
	"slices"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/shards/arbiter"
	"dfs/shards/placement"
)

// A path is one direction of the link between two nodes.
type path struct{ from, to ids.NodeID }

// A storm is a sequence of arbitrary changes to the set of failed paths. Most changes follow a step
// of a view change, a takeover or a move, so that a protocol starts on one network and continues on
// another. The mounts write to the storm's subgroup after each change.
type storm struct {
	*scenario
	sub     ids.Subgroup
	failed  map[path]bool
	changes int        // that are still to come
	latest  ids.NodeID // has taken the latest step, or 0
	awaited milestone
	pending func() // makes the next change; it is nil unless the storm waits for a milestone
}

// startStorm begins a storm, unless one is under way.
func (s *scenario) startStorm() {
	if s.storm != nil {
		return
	}
	s.storm = &storm{scenario: s, failed: map[path]bool{}, changes: pick(s.rng, 2, 2, 2, 3, 4)}
	for _, i := range s.rng.Perm(dataShards + 1) { // prefer a group that can disagree with the registry
		sub := ids.Subgroup(i)
		if g := s.registry.layout.OwnerOf(sub); len(s.registry.records[g].Members) >= len(s.storm.members()) {
			s.storm.sub = sub
		}
	}
	if len(s.storm.members()) < 3 && s.rng.IntN(4) > 0 {
		s.storm = nil
		return
	}
	s.storm.change()
}

// members returns the members of the group that the storm is aimed at, or nil for the root group.
func (t *storm) members() []ids.NodeID { return t.registry.records[t.group()].Members }

func (t *storm) group() ids.Group { return t.registry.layout.OwnerOf(t.sub) }

// A milestone is a step of a view change, a takeover or a move: the phase that a replica or a move has
// entered.
type milestone any

var milestones = []milestone{
	arbiter.Changing, arbiter.Ending, arbiter.Unconfirmed, arbiter.Unconfirmed, arbiter.Unconfirmed, arbiter.Confirmed,
}

// reach tells the storm that a node has reached a milestone in a group.
func (s *scenario) reach(node ids.NodeID, g ids.Group, m milestone) {
	_, moves := m.(placement.Phase)
	if t := s.storm; t != nil && t.pending != nil && g == t.group() && (m == t.awaited || moves && s.rng.IntN(3) == 0) {
		s.after(s.delay(pick[time.Duration](s.rng, 0, 0, 1, 4)*s.roundTrip()), t.pending)
		t.latest, t.pending = node, nil
	}
}

// change fails or restores some paths, and schedules the next change.
func (t *storm) change() {
	if len(t.nodes) < 3 { // a disaster has taken the others
		t.subside()
		return
	}
	nodes := t.nodes
	if members := t.members(); len(members) > 1 && t.rng.IntN(4) > 0 {
		nodes = members
	}
	if t.latest != 0 && t.rng.IntN(3) > 0 {
		t.cutOff(t.latest, nodes)
	} else if len(t.failed) == 0 && t.rng.IntN(2) == 0 {
		t.failLink(nodes)
	} else {
		pick(t.rng, t.failLink, t.failLink, t.split, t.split, t.scramble, t.restoreSome)(nodes)
	}
	t.latest = 0
	t.volley(t.sub)
	t.changes--
	if t.changes == 0 {
		takeover := t.engine.SuspectAfter + 600*time.Millisecond // about as long as one takes
		t.after(pick(t.rng, 0, takeover, takeover)+t.delay(200*time.Millisecond), t.subside)
		return
	}
	done := false
	next := func() {
		if !done {
			done, t.pending = true, nil
			t.change()
		}
	}
	if t.rng.IntN(4) > 0 {
		t.pending, t.awaited = next, pick(t.rng, milestones...)
		t.after(2*t.engine.SuspectAfter, next)
	} else {
		t.after(t.delay(pick(t.rng, 4*t.roundTrip(), 100*time.Millisecond)), next)
	}
}

// failLink fails the link between two of the nodes.
func (t *storm) failLink(nodes []ids.NodeID) {
	if a, b := pick(t.rng, nodes...), pick(t.rng, nodes...); a != b {
		t.separate([]ids.NodeID{a}, []ids.NodeID{b})
	} else {
		t.failLink(nodes)
	}
}

// split separates some of the nodes from the rest of the cluster.
func (t *storm) split(nodes []ids.NodeID) {
	side := slices.Clone(nodes)
	t.rng.Shuffle(len(side), func(i, j int) { side[i], side[j] = side[j], side[i] })
	t.splitOff(side[:min(pick(t.rng, 1, 2, 2), len(side)-1)])
}

// cutOff separates a node, and a peer that it can reach, from the rest of the cluster. They cannot
// tell anyone else of what they have just done.
func (t *storm) cutOff(node ids.NodeID, peers []ids.NodeID) {
	side := []ids.NodeID{node}
	peers = slices.DeleteFunc(slices.Clone(peers), func(p ids.NodeID) bool {
		return p == node || t.failed[path{node, p}] || t.failed[path{p, node}]
	})
	if len(peers) > 0 {
		side = append(side, pick(t.rng, peers...))
	}
	t.splitOff(side)
}

func (t *storm) splitOff(side []ids.NodeID) {
	t.separate(side, slices.DeleteFunc(slices.Clone(t.nodes), func(n ids.NodeID) bool { return slices.Contains(side, n) }))
}

// separate fails the paths between two sets of nodes, in one direction or in both.
func (t *storm) separate(left, right []ids.NodeID) {
	directions, reset := pick(t.rng, 1, 2, 3, 3, 3), t.rng.IntN(3) == 0
	for _, a := range left {
		for _, b := range right {
			if directions&1 != 0 {
				t.fail(path{a, b}, reset)
			}
			if directions&2 != 0 {
				t.fail(path{b, a}, reset)
			}
		}
	}
}

// scramble decides anew for each path of the nodes whether it works.
func (t *storm) scramble(nodes []ids.NodeID) {
	odds := pick(t.rng, 2, 4, 8)
	for _, p := range t.paths(nodes) {
		if t.rng.IntN(odds) == 0 {
			t.fail(p, t.rng.IntN(3) == 0)
		} else {
			t.restore(p)
		}
	}
}

func (t *storm) restoreSome(nodes []ids.NodeID) {
	for _, p := range t.paths(nodes) {
		if t.rng.IntN(2) == 0 {
			t.restore(p)
		}
	}
}

// paths returns the paths that begin or end at one of the nodes.
func (t *storm) paths(nodes []ids.NodeID) (paths []path) {
	for _, from := range t.nodes {
		for _, to := range t.nodes {
			if from != to && (slices.Contains(nodes, from) || slices.Contains(nodes, to)) {
				paths = append(paths, path{from, to})
			}
		}
	}
	return paths
}

// fail stops the traffic on a path. If reset is set, both ends soon see the connection break.
// Otherwise only their failure detectors can tell.
func (t *storm) fail(p path, reset bool) {
	t.note(p.from, "cannot reach node %d (reset: %v)", p.to, reset)
	t.failed[p] = true
	t.net.Clog(p.from, p.to)
	if reset {
		t.after(t.delay(2*t.roundTrip()), func() { t.net.Break(p.from, p.to) })
	}
}

func (t *storm) restore(p path) {
	if t.failed[p] {
		t.note(p.from, "can reach node %d again", p.to)
		delete(t.failed, p)
		t.net.Unclog(p.from, p.to)
	}
}

// subside restores all paths, in two steps, and ends the storm.
func (t *storm) subside() {
	t.restoreSome(pick(t.rng, nil, t.nodes))
	t.after(t.delay(pick(t.rng, t.roundTrip(), 100*time.Millisecond)), func() {
		for _, p := range t.paths(t.nodes) {
			t.restore(p)
		}
		t.scenario.storm = nil
	})
}
