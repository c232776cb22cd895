package groups

import (
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/views"
)

// A loss takes all replicas of the source or the destination of a move, or of both, for some seconds
// or for good. From then on the real planner replaces administer, and has to settle the layout.
type loss struct {
	happened bool
	gone     []ids.NodeID         // the nodes that never return
	ruined   map[holding]bool     // the replicas that the operator has given up with their disks
	emptied  [dataShards + 1]bool // the subgroups that have lost their history
}

// A holding is a node's replica of a group.
type holding struct {
	node  ids.NodeID
	group ids.Group
}

// forGood reports whether any node or replica will never return.
func (l *loss) forGood() bool { return len(l.gone)+len(l.ruined) > 0 }

// hasTaken reports whether there are nodes, and none of their replicas of a group will ever return.
func (l *loss) hasTaken(g ids.Group, nodes []ids.NodeID) bool {
	remains := func(id ids.NodeID) bool { return !slices.Contains(l.gone, id) && !l.ruined[holding{id, g}] }
	return len(nodes) > 0 && !slices.ContainsFunc(nodes, remains)
}

// loseSide causes the loss, unless it would leave the cluster without a quorum or a namespace.
func (s *scenario) loseSide(m placement.Move) {
	var nodes []ids.NodeID
	for _, g := range pick(s.rng, []ids.Group{m.From}, []ids.Group{m.To}, []ids.Group{m.To}, []ids.Group{m.From, m.To}) {
		nodes = append(nodes, s.registry.records[g].Members...)
	}
	nodes = slices.Compact(slices.Sorted(slices.Values(nodes)))
	names := s.registry.records[s.registry.layout.OwnerOf(ids.Namespace)].Holders()
	hopeless := within(names, nodes) && (m.Shards[0] != ids.Namespace || m.Phase != placement.Sealing)
	forGood := s.rng.IntN(4) > 0
	if s.phase != working || s.loss.happened || len(nodes) == 0 || 2*len(nodes) >= len(s.nodes) || forGood && hopeless {
		return
	}
	s.note(0, "nodes %v are lost during move %d (for good: %v)", nodes, m.ID, forGood)
	s.loss.happened = true
	s.usePlanner(2)
	if forGood {
		s.loseForGood(nodes)
		s.after(s.delay(pick(s.rng, 50*time.Millisecond, time.Second)), s.removeGone)
		return
	}
	for _, id := range nodes {
		s.crash(s.node(id), true, s.delay(2*time.Second))
	}
}

// loseForGood crashes nodes, which never start again.
func (s *scenario) loseForGood(nodes []ids.NodeID) {
	for _, id := range nodes {
		s.node(id).offUntil = forever
		s.crash(s.node(id), true, s.delay(2*time.Second))
	}
	s.loss.gone = append(s.loss.gone, nodes...)
	s.nodes = without(s.nodes, nodes)
}

// without returns those of nodes that are not among others.
func without(nodes, others []ids.NodeID) []ids.NodeID {
	return slices.DeleteFunc(slices.Clone(nodes), func(id ids.NodeID) bool { return slices.Contains(others, id) })
}

// checkTakeover checks that a replica which is out of date takes over only if all current ones are lost (GS30).
func (s *scenario) checkTakeover(g ids.Group, before, after arbiter.Record) {
	if len(after.Members) == 1 && !within(after.Members, before.Members) && !s.loss.hasTaken(g, before.Members) &&
		!s.disaster.hasTurnedBack() {
		fail("GS30: node %d takes over group %d, whose current replicas on %v are not lost", after.Members[0], g, before.Members)
	}
}

// strandReplica takes a replica of one side of a move down for long enough that the other one continues
// alone, and then causes the loss. That may leave the group with a replica that is out of date.
func (s *scenario) strandReplica(m placement.Move) {
	const alone = 1500 * time.Millisecond
	nodes := s.registry.records[pick(s.rng, m.From, m.To)].Nodes
	if s.phase == working && !s.loss.happened && len(nodes) == 2 && s.now() >= s.quietUntil {
		s.crash(s.node(pick(s.rng, nodes...)), true, alone)
		s.end = max(s.end, s.now()+alone)
		s.quietUntil = s.end
		s.after(alone-time.Millisecond, func() { s.loseSide(m) })
	}
}

// within reports whether nodes is a subset of all, and is not empty.
func within(nodes, all []ids.NodeID) bool {
	return len(nodes) > 0 && !slices.ContainsFunc(nodes, func(id ids.NodeID) bool { return !slices.Contains(all, id) })
}

// removeGone removes the nodes that never return from the cluster, like dfs node remove --force.
func (s *scenario) removeGone() {
	if p := s.node(pick(s.rng, s.nodes...)).process; p != nil && p.connected() {
		i := slices.IndexFunc(s.loss.gone, p.view.Configured)
		if i < 0 {
			return
		}
		_, _ = p.root.Engine.ReconfigureAsync(func(peers []views.Peer) []views.Peer { // the next call checks
			return slices.DeleteFunc(slices.Clone(peers), func(p views.Peer) bool { return p.Node == s.loss.gone[i] })
		})
		p.wake()
	}
	s.after(100*time.Millisecond, s.removeGone)
}

// noteEmptied is called when the destination of a move without a source has its copy. Only a loss for
// good justifies such a move (GS21).
func (s *scenario) noteEmptied(m placement.Move) {
	nodes := s.registry.records[m.From].Holders()
	if len(nodes) == 0 && s.disaster.hasTurnedBack() { // the source stands for a group that the registry has missed
		for _, sub := range m.Shards {
			s.checkNoCopy(sub)
		}
	} else if !s.loss.hasTaken(m.From, nodes) {
		fail("GS21: move %d gives up group %d, which is on %v", m.ID, m.From, nodes)
	}
	for _, sub := range m.Shards {
		hasHistory := func(p *process) bool {
			r := p.replica(m.To)
			return r != nil && r.LastMove(sub) == m.ID && r.State(sub) == group.Received &&
				s.head(r.Index.At(sub, hlc.Latest), sub).depth > 0
		}
		s.loss.emptied[sub] = s.loss.emptied[sub] || !slices.ContainsFunc(s.processes(), hasHistory)
	}
}

// noteServed is called when a move is reverted whose destination may have accepted changes.
func (s *scenario) noteServed(m placement.Move) {
	if !s.loss.forGood() {
		fail("GS21: move %d takes back what group %d has served, although nothing is lost", m.ID, m.To)
	}
	for _, sub := range m.Shards {
		s.loss.emptied[sub] = true
	}
	s.rewound = s.rewound || m.Shards[0] == ids.Namespace
}

// beyondRepair reports whether the loss has taken every replica of the namespace. The run then ends.
func (s *scenario) beyondRepair() bool {
	l := &s.registry.layout
	rescue := func(m placement.Move) bool { return m.Active() && m.Shards[0] == ids.Namespace }
	g := l.OwnerOf(ids.Namespace)
	return s.namespaceLost || s.disaster != nil && s.disaster.refused ||
		s.loss.hasTaken(g, s.registry.records[g].Holders()) && !slices.ContainsFunc(l.Moves, rescue)
}

// forgetEmptied removes what the mounts did in the emptied subgroups from the history, so that the
// checkers examine all the rest.
func (s *scenario) forgetEmptied() {
	emptied := func(sub ids.Subgroup) bool { return s.loss.emptied[sub] }
	for _, m := range s.mounts {
		m.operations = slices.DeleteFunc(m.operations, func(o *operation) bool { return emptied(o.sub) })
		m.reads = slices.DeleteFunc(m.reads, func(r *read) bool { return emptied(r.sub) })
	}
	for _, o := range s.operations {
		if emptied(o.sub) {
			o.effects, o.result = nil, nil
		}
	}
}

// checkOwners checks that each subgroup is owned by the group that the layout names, and that no move
// has left a trace in any group (GS21).
func (s *scenario) checkOwners(r *replica) {
	for sub := range ids.Subgroup(dataShards + 1) {
		want := group.Absent
		if s.registry.layout.OwnerOf(sub) == r.ID {
			want = group.Owned
		}
		if r.State(sub) != want || r.Importing(sub) {
			fail("GS21: subgroup %d has state %d instead of %d in group %d on %s (importing: %v)",
				sub, r.State(sub), want, r.ID, name(r.p.id), r.Importing(sub))
		}
	}
}
