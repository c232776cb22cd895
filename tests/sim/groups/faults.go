package groups

import (
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/views"
)

// chooseFaults picks a subset of the kinds of faults, so that runs differ in character (Groce et al.,
// Swarm Testing, ISSTA 2012).
func (s *scenario) chooseFaults() {
	s.faults, s.aimed = []func(){s.maintain}, s.rng.IntN(3) == 0
	for _, fault := range []func(){
		s.pauseOne, s.breakLink, s.isolateOne, s.killOne, s.cutPower, s.cutGroupPower, s.cutGroupPower, s.fence,
		s.delayRoutes, s.removeQuorum, s.startStorm, s.stepClocks,
	} {
		if s.rng.IntN(5) < 2 && (!s.stormy || s.rng.IntN(4) == 0) {
			s.faults = append(s.faults, fault)
		}
	}
	if s.stormy {
		s.faults = append(s.faults, s.startStorm, s.startStorm)
	}
}

// injectFault injects a fault while operations are in flight, or have just finished.
func (s *scenario) injectFault() {
	if s.now() < s.quietUntil {
		return
	}
	s.burst()
	s.after(s.delay(pick[time.Duration](s.rng, 1, 2, 4)*s.roundTrip()), func() {
		if s.phase == working {
			pick(s.rng, s.faults...)()
		}
	})
}

// outage returns the duration of a fault. Some are longer than the failure detection timeout, and a
// few are long enough for a takeover and for the end of sessions.
func (s *scenario) outage() time.Duration {
	const ms = time.Millisecond
	return time.Duration(1 + s.rng.Int64N(int64(pick(s.rng, 10*ms, 10*ms, 100*ms, 100*ms, 1000*ms, 3500*ms))))
}

// maintain makes a replica flush its index or collect garbage.
func (s *scenario) maintain() {
	if p := s.node(pick(s.rng, s.nodes...)).process; p != nil {
		r := pick(s.rng, p.replicas...)
		r.after(0, pick(s.rng, r.flush, func() { p.spawn(r.sweep) }))
	}
}

func (s *scenario) pauseOne() {
	if p, d := pick(s.rng, s.machines...).process, s.outage(); p != nil {
		s.note(p.id, "is paused for %v", d)
		p.pause(d)
	}
}

func (s *scenario) breakLink() {
	a, b := pick(s.rng, s.machines...), pick(s.rng, s.nodes...)
	s.note(a.id, "loses its link to node %d", b)
	if a.id.IsClient() && a.process != nil {
		a.process.breakLinks()
	} else if !a.id.IsClient() && a.id != b {
		s.net.Break(a.id, b)
	}
}

func (s *scenario) isolateOne() {
	s.isolate(pick(s.rng, s.machines...), s.outage(), s.rng.IntN(2) == 0)
}

// isolate cuts a client off, or a node from some or all of the other nodes.
func (s *scenario) isolate(m *machine, d time.Duration, all bool) {
	s.note(m.id, "is isolated for %v", d)
	if m.id.IsClient() {
		m.cutOffUntil = max(m.cutOffUntil, s.now()+d)
		if m.process != nil {
			m.process.breakLinks()
		}
		return
	}
	for _, other := range s.nodes {
		if other != m.id && (all || s.rng.IntN(2) == 0) {
			s.net.Partition(m.id, other, int64(pick(s.rng, 0, 400*time.Millisecond)))
			s.after(d, func() { s.net.Heal(m.id, other) })
		}
	}
}

// crash kills the process of a machine, and starts another after a while.
func (s *scenario) crash(m *machine, power bool, d time.Duration) {
	s.note(m.id, "crashes for %v (power failure: %v)", d, power)
	s.crashes = append(s.crashes, s.tick())
	m.kill(power)
	m.offUntil = max(m.offUntil, s.now()+d)
	m.start()
}

func (s *scenario) killOne() {
	if s.phase == working {
		s.crash(pick(s.rng, s.machines...), s.rng.IntN(2) == 0, s.outage())
	}
}

// disturbMove is called when a move has entered a phase. It causes activity, and may revert the move
// or crash replicas of one of its groups.
func (s *scenario) disturbMove(executor *process, m placement.Move) {
	s.reach(executor.id, pick(s.rng, m.From, m.To), m.Phase)
	if s.loses && s.rng.IntN(3) == 0 {
		lose := pick(s.rng, s.loseSide, s.loseSide, s.strandReplica)
		s.after(s.delay(pick[time.Duration](s.rng, 1, 2, 4, 8)*(s.roundTrip()+s.sync)), func() { lose(m) })
	}
	g, state, wait := m.To, group.Received, s.roundTrip()
	switch m.Phase {
	case placement.Copying:
		state, wait = group.Incoming, pick(s.rng, 3*wait+s.sync, s.engine.SyncAfter)
	case placement.Sealing:
		if s.thins && s.phase == working {
			s.collectBetweenRounds(executor, m)
		}
		if s.rng.IntN(6) == 0 {
			s.after(s.delay(2*(wait+s.sync)), func() { s.change(s.revertMoves) })
		}
		if s.rng.IntN(2) == 0 {
			g, state = m.From, group.Sealed
		}
	case placement.Activating:
		state = group.Owned
		s.moves++
	case placement.Reverting:
		g = m.From
		state = group.Owned
		if m.Served {
			s.noteServed(m)
		}
		s.reverts++
	default:
		return
	}
	if m.Phase != placement.Copying {
		s.burst()
	}
	if !s.aimed || s.mounting != nil && !s.mounting.ready || s.phase != working || s.rng.IntN(3) > 0 {
		return
	}
	nodes, power := s.replicasOf(g), s.rng.IntN(4) > 0
	if !power {
		nodes = nodes[:1] // usually the node that takes the group's steps
	}
	if p := s.node(nodes[0]).process; p != nil && p.replica(g) != nil {
		r := p.replica(g)
		p.spawn(func() {
			p.awaitFor(time.Second, func() bool { return r.State(m.Shards[0]) == state })
			s.after(s.delay(wait), func() { s.crashAll(nodes, power) })
		})
	}
}

// collectBetweenRounds makes the source of a move discard recent history, and the destination collect
// garbage, before the last round. It blocks.
func (s *scenario) collectBetweenRounds(executor *process, m placement.Move) {
	w := s.running[executor.id].newWorker()
	for range 2 {
		s.burst()
		executor.sleep(retainedFor)
	}
	thinned := false
	executor.spawn(func() { // this may have to wait for the move
		w.finish(w.submit(ids.Namespace, retain.Thin{Now: hlc.Latest}.Encode(), nil, false))
		w.sync()
		thinned = true
	})
	executor.awaitFor(100*time.Millisecond, func() bool { return thinned })
	for _, id := range s.replicasOf(m.To) {
		if p := s.node(id).process; p != nil && p.replica(m.To) != nil {
			p.spawn(p.replica(m.To).sweep)
		}
	}
	if r := executor.replica(m.From); r != nil {
		r.sweep()
	}
}

// crashAll crashes nodes for a short time, unless the faults have ended.
func (s *scenario) crashAll(nodes []ids.NodeID, power bool) {
	if s.phase == working {
		for _, id := range nodes {
			s.crash(s.node(id), power, s.delay(20*time.Millisecond))
		}
	}
}

// delayRoutes keeps a process from learning about moves for a while.
func (s *scenario) delayRoutes() {
	if p := pick(s.rng, s.machines...).process; p != nil {
		p.staleUntil = s.now() + s.delay(s.duration/2)
	}
}

func (s *scenario) cutPower() { s.crashAll(s.nodes, true) }

// cutGroupPower makes one group lose its unsynced operations, while other routers live on.
func (s *scenario) cutGroupPower() {
	g := s.active
	s.crashAll(s.replicasOf(g), true)
	if s.rng.IntN(2) == 0 {
		s.afterRecovery(g, s.burst)
	}
}

// loseViews crashes all members of a group, which lose their view state and keep their logs.
func (s *scenario) loseViews() {
	g := s.active
	nodes := s.registry.records[g].Members
	if s.synced[g] == 0 { // empty logs could not be told from lost ones
		return
	}
	s.crashAll(nodes, false)
	for _, id := range nodes {
		if store := s.node(id).stores[g]; store != nil {
			s.note(id, "loses its view state of group %d", g)
			store.state = views.PersistentState{}
		}
	}
}

// removeQuorum isolates or kills all but one replica of a group, for so long that this one takes over.
// The first such fault prolongs the run.
func (s *scenario) removeQuorum() {
	const outage = 2 * time.Second
	nodes := s.registry.records[s.active].Members
	if len(nodes) < 2 || 2*(len(nodes)-1) >= len(s.nodes) { // the root group must keep its quorum
		return
	}
	survivor := pick(s.rng, nodes...)
	for _, id := range nodes {
		switch {
		case id == survivor:
		case s.rng.IntN(4) == 0:
			s.crash(s.node(id), true, min(s.delay(outage), 2*outage))
		default:
			s.isolate(s.node(id), min(s.delay(outage), 2*outage), true)
		}
	}
	if s.end == s.duration {
		s.quietUntil = s.now() + outage*2/5
		s.end = max(s.end, s.now()+outage)
	}
}

// afterRecovery calls fn when a group serves again.
func (s *scenario) afterRecovery(g ids.Group, fn func()) {
	s.after(max(s.roundTrip(), 2*time.Millisecond), func() {
		serving := slices.ContainsFunc(s.replicasOf(g), func(id ids.NodeID) bool {
			p := s.node(id).process
			return p != nil && p.replica(g) != nil && p.replica(g).Engine.Serving()
		})
		if serving {
			fn()
		} else if s.phase == working {
			s.afterRecovery(g, fn)
		}
	})
}

func (s *scenario) replicasOf(g ids.Group) []ids.NodeID {
	if g == group.Root {
		return s.nodes
	}
	return s.registry.replicas(g)
}
