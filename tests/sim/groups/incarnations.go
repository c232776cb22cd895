package groups

import (
	"slices"
	"time"

	"dfs/shards/group"
)

// newIncarnationScenario returns a run in which nodes lose their data directories, and reuse incarnations.
func newIncarnationScenario(seed uint64) *scenario {
	s := newScenario(seed)
	s.loses = false // a node without its view state has no vote
	s.faults = append(s.faults, slices.Repeat([]func(){s.restartAndWipe}, len(s.faults))...)
	return s
}

// restartAndWipe restarts a node, and wipes it just after its mount has begun to write. The node's incarnation
// may then have reached the groups with files, and not the root group.
func (s *scenario) restartAndWipe() {
	m := s.node(pick(s.rng, s.nodes...))
	s.crash(m, false, s.delay(10*time.Millisecond))
	before := len(s.operations)
	var poll func()
	poll = func() {
		wrote := func(o *operation) bool { return o.result != nil && o.mount == s.running[m.id] }
		if m.process != nil && slices.ContainsFunc(s.operations[before:], wrote) {
			s.wipe(m)
		} else if s.phase == working {
			s.after(s.delay(s.roundTrip())+time.Millisecond, poll)
		}
	}
	poll()
}

// wipe makes a node lose its replica of the root group, and all that it knows of its incarnations. Its clock
// then gives it the last incarnation again, or an earlier one. The node keeps its other replicas, as on further
// disks. wipe does nothing unless all nodes are in a view, because a second node without votes could cost the quorum.
func (s *scenario) wipe(m *machine) {
	inView := func(p *process) bool {
		return p.id.IsClient() || p.root.Engine.Serving() && len(p.view.Members) == len(s.nodes)
	}
	all := s.processes()
	if s.phase != working || len(all) < len(s.machines) || len(slices.DeleteFunc(all, inView)) > 0 {
		return
	}
	s.note(m.id, "loses its data directory")
	s.wipes++
	m.offUntil = max(m.offUntil, s.now()+time.Microsecond+s.outage())
	s.crash(m, true, 0)
	delete(m.stores, group.Root)
	m.joins = true
	m.seen = nil
	m.incarnation -= min(pick[uint32](s.rng, 1, 1, 1, 2, 3), m.incarnation)
}
