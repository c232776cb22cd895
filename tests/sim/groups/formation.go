package groups

import (
	"cmp"
	"slices"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/views"
)

// A formation is the growth of a cluster from its first node.
type formation struct {
	waiting []ids.NodeID // the nodes that have not started yet
}

// newFormationScenario returns a run in which one node starts alone, and the others join it.
func newFormationScenario(seed uint64) *scenario {
	s := newScenarioWith(seed, func(s *scenario, p *parameters, _ *int) {
		s.stormy = false
		s.loses = false
		s.thins = false
		p.lowDisk = false
		p.reportsDisks = true
		p.replicas = 3
		p.rebuildAfter = time.Hour
	})
	s.aimed = false
	s.faults = []func(){s.maintain, s.pauseOne, s.starveOne, pick(s.rng, s.maintain, s.killOne)}
	s.usePlanner(s.replicas)
	for _, id := range s.nodes {
		m := s.node(id)
		for number := 1 + s.rng.IntN(len(m.drives)); number < len(m.drives); number++ {
			m.drives[number].absent = true
		}
		if id > 1 {
			m.joins = true
			m.offUntil = forever
		}
	}
	s.formation = &formation{waiting: s.nodes[1:]}
	s.nodes = []ids.NodeID{1}
	s.after(0, s.awaitFirstLayout)
	return s
}

// awaitFirstLayout lets the other nodes join, at some time after the first node has planned its groups.
func (s *scenario) awaitFirstLayout() {
	s.end = max(s.end, s.now()+time.Second)
	if s.registry.layout.Planned() {
		s.after(s.delay(pick(s.rng, 20*time.Millisecond, 500*time.Millisecond)), s.joinNext)
	} else if s.now() < settleTime {
		s.after(20*time.Millisecond, s.awaitFirstLayout)
	}
}

// joinNext starts the next node. Its machine and another one are often too busy to run their nodes at once.
func (s *scenario) joinNext() {
	f := s.formation
	if len(f.waiting) == 0 {
		return
	}
	m := s.node(f.waiting[0])
	f.waiting = f.waiting[1:]
	s.note(m.id, "joins")
	busy := []*machine{m, s.node(pick(s.rng, s.nodes...))}
	s.nodes = append(s.nodes, m.id)
	m.offUntil = 0
	m.start()
	for _, m := range busy {
		if s.rng.IntN(3) > 0 {
			s.starve(m)
		}
	}
	s.promote(m.id, nil, nil)
	pause := s.delay(pick(s.rng, 20*time.Millisecond, 300*time.Millisecond))
	s.end = max(s.end, s.now()+pause+100*time.Millisecond)
	s.after(pause, s.joinNext)
}

// promote makes the first node add a node to the configuration, as package membership does. asked is the
// process that has the request change, or nil.
func (s *scenario) promote(id ids.NodeID, asked *process, change *shards.Change) {
	p := s.node(1).process
	if p != nil && p.view.Configured(id) {
		return
	}
	if p != nil && (p != asked || change == nil || change.Ready()) {
		asked = p
		change, _ = p.root.Engine.ReconfigureAsync(func(peers []views.Peer) []views.Peer { // the next call checks
			peers = append(peers, views.Peer{Node: id})
			slices.SortFunc(peers, func(a, b views.Peer) int { return cmp.Compare(a.Node, b.Node) })
			return slices.Compact(peers)
		})
		p.wake()
	}
	s.after(20*time.Millisecond, func() { s.promote(id, asked, change) })
}

func (s *scenario) starveOne() { s.starve(s.node(pick(s.rng, s.nodes...))) }

// starve keeps a process from running for about a heartbeat. Unlike in a pause, its links still come up.
func (s *scenario) starve(m *machine) {
	if p := m.process; p != nil {
		d := s.delay(s.engine.Heartbeat)
		s.note(m.id, "gets no processor for %v", d)
		p.cpu.freeAt = max(p.cpu.freeAt, s.now()+d)
	}
}
