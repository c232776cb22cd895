package groups

import (
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/internal/node/rebalance"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/versionlog"
)

// recovery is the outcome of dfs node recover.
type recovery struct {
	refused    bool // the survivors lack all copies of the namespace, and the run ends
	recovered  bool
	turnedBack bool // the lost nodes had changed the registry without the survivors
	missedMove bool // and so the owner of a subgroup
}

// hasTurnedBack reports whether the registry has lost changes. d may be nil.
func (d *disaster) hasTurnedBack() bool { return d != nil && d.turnedBack }

// strikeMajority takes so many nodes that the root group has no quorum. In most runs, some or all of the
// survivors drop out before, and the others go on without them.
func (d *disaster) strikeMajority() {
	survivors := d.chooseSurvivors()
	var ahead time.Duration
	if d.rng.IntN(4) > 0 {
		ahead = d.delay(pick(d.rng, 100*time.Millisecond, 700*time.Millisecond))
		for _, id := range survivors[pick(d.rng, 0, 0, len(survivors)-1):] {
			d.crash(d.node(id), d.rng.IntN(2) == 0, ahead)
		}
	}
	d.then(ahead, func() { d.loseMajority(survivors) })
}

// strikeAfterMoves is strikeMajority for survivors that drop out of the root group alone. They stay in their other
// groups, and so take part in moves of which their registries never hear. In a third of the runs, the moves go to a
// group that has no survivor.
func (d *disaster) strikeAfterMoves() {
	survivors := d.chooseSurvivors()
	for _, id := range survivors {
		if p := d.node(id).process; p != nil {
			p.root.stalled = true
		}
	}
	d.faults = []func(){func() {}} // most faults would restart a survivor, or hold the moves up
	move := d.addMove
	linger := d.delay(pick(d.rng, time.Millisecond, 50*time.Millisecond))
	if d.seed%3 == 0 {
		move = func(l *placement.Layout) { d.addMoveTo(l, without(d.nodes, survivors)) }
		linger = 200 * time.Millisecond // until the source has dropped its copy
	}
	owners := d.registry.layout.Owner
	deadline := d.now() + 3*time.Second
	var step func()
	step = func() {
		if slices.Equal(owners, d.registry.layout.Owner) && d.now() < deadline {
			d.change(func(l *placement.Layout) {
				if len(l.Groups) > 1 {
					move(l)
				}
			})
			d.then(d.delay(10*time.Millisecond), step)
			return
		}
		d.then(linger, func() {
			d.loseMajority(survivors)
			for _, id := range survivors {
				d.crash(d.node(id), false, d.delay(50*time.Millisecond))
			}
		})
	}
	step()
}

// addMoveTo moves the last data shard to a group on the given nodes, which it creates first if necessary.
func (d *disaster) addMoveTo(l *placement.Layout, nodes []ids.NodeID) {
	i := slices.IndexFunc(l.Groups, func(g placement.Group) bool { return within(g.Nodes, nodes) })
	if i < 0 {
		l.LastGroup++
		l.Groups = append(l.Groups, placement.Group{ID: l.LastGroup, Nodes: nodes, Founders: nodes})
		return
	}
	m := placement.Move{
		ID: l.LastMove + 1, From: l.Owner[dataShards], To: l.Groups[i].ID, Shards: []ids.Subgroup{dataShards},
		Bytes: 1, Phase: placement.Copying,
	}
	if len(l.Moves) == 0 && m.From != m.To && d.registry.records[m.To].View > 0 {
		l.LastMove = m.ID
		l.Moves = append(l.Moves, m)
	}
}

// loseMajority takes all nodes but the survivors.
func (d *disaster) loseMajority(survivors []ids.NodeID) {
	lost := without(d.nodes, survivors)
	d.note(0, "the majority %v is lost for good", lost)
	d.loseForGood(lost)
	d.usePlanner(2)
	d.then(d.delay(pick(d.rng, 10*time.Millisecond, 500*time.Millisecond)), d.stopSurvivors)
}

// chooseSurvivors returns at most half of the nodes. In most runs, it prefers those that have a replica of every subgroup.
func (d *disaster) chooseSurvivors() (survivors []ids.NodeID) {
	for range 10 {
		survivors = slices.Clone(d.nodes)
		d.rng.Shuffle(len(survivors), func(i, j int) { survivors[i], survivors[j] = survivors[j], survivors[i] })
		survivors = survivors[:pick(d.rng, 1, len(d.nodes)/2, len(d.nodes)/2)]
		lacking := func(g ids.Group) bool { return within(d.registry.records[g].Holders(), without(d.nodes, survivors)) }
		needed := d.registry.layout.Owner
		if d.seed%8 == 7 {
			needed = needed[:ids.Namespace+1]
		}
		if !slices.ContainsFunc(needed, lacking) {
			break
		}
	}
	return survivors
}

// stopSurvivors stops the remaining nodes for the recovery, once all of them run.
func (d *disaster) stopSurvivors() {
	if slices.ContainsFunc(d.nodes, func(id ids.NodeID) bool { return d.node(id).process == nil }) {
		d.then(20*time.Millisecond, d.stopSurvivors)
		return
	}
	for _, id := range d.nodes {
		d.node(id).process.root.flush()
	}
	registries := map[ids.NodeID]registry.Snapshot{}
	for _, m := range d.machines {
		if m.process != nil && !m.id.IsClient() {
			registries[m.id] = registry.Applied(m.process.root.Replica)
		}
		d.crash(m, false, d.delay(50*time.Millisecond))
	}
	d.recover(registries)
}

// recover is dfs node recover --force on each survivor. registries has what each of them has applied.
func (d *disaster) recover(registries map[ids.NodeID]registry.Snapshot) {
	for _, id := range d.nodes {
		root, records := d.node(id).stores[group.Root], rebalance.Decode(registries[id], id)
		cluster := datadir.Identity{Shards: dataShards}
		if _, _, err := cluster.CheckData(root.state.View, d.loss.gone, records.Layout, records.Groups); err != nil {
			d.note(id, "refuses to recover: %v", err)
			d.refused = true
			return
		}
		d.missedMove = d.missedMove || !slices.Equal(records.Layout.Owner, d.registry.layout.Owner)
		last, _ := root.opened.log.Last()
		root.state = datadir.RecoveredView(root.state, d.loss.gone, last)
		d.node(id).seen = nil
		d.node(id).recovering = true
		d.node(id).mustAmend = true
		d.node(id).keyFiles.abandonRotation(id)
	}
	for _, m := range d.machines { // Recover forgets the landmarks, and registry.GivenUp excuses those of clients
		m.seen = nil
		m.stored = nil
	}
	for key, e := range d.registry.entries {
		knows := func(id ids.NodeID) bool { return registries[id][key].Revision >= e.Revision }
		d.turnedBack = d.turnedBack || !slices.ContainsFunc(d.nodes, knows)
	}
	d.note(0, "the survivors %v are recovered (the registry is turned back: %v)", d.nodes, d.turnedBack)
	d.recovered = true
	d.reports = true
	d.rewound = d.rewound || d.turnedBack
	if d.turnedBack {
		d.registry = &snapshot{entries: registry.Snapshot{}, records: map[ids.Group]arbiter.Record{}}
	}
	d.then(d.delay(500*time.Millisecond), func() {}) // the faults and the workload go on for a while
}

// examineReplicas returns rebalance.Config.Evidence. The operator has waited for a disk that only hangs.
func (m *machine) examineReplicas() map[ids.Group]arbiter.Evidence {
	if !m.mustAmend {
		return nil
	}
	evidence := map[ids.Group]arbiter.Evidence{}
	for g, s := range m.stores {
		if g == group.Root || g == m.lateGroup || m.drives[m.located[g]].dead {
			continue
		}
		log, err := versionlog.Open(m.logConfig(g))
		if err != nil {
			fail("GS20: %s cannot open its log of group %d: %v", name(m.id), g, err)
		}
		last, _ := log.Last()
		_ = log.Close() // nothing was written
		evidence[g] = arbiter.Evidence{Epoch: s.epoch, View: s.state.View, Last: last}
	}
	return evidence
}

// reporter returns rebalance.Config.Report. Only a forced recovery needs reports, which cost many operations.
func (p *process) reporter() func() rebalance.Report {
	if !p.c.reports {
		return nil
	}
	return func() rebalance.Report { return rebalance.Report{Incarnation: p.incarnation} }
}

// checkNoCopy checks that the survivors give a subgroup up only if no running replica serves it (GS21).
func (c *cluster) checkNoCopy(sub ids.Subgroup) {
	for _, p := range c.processes() {
		for _, r := range p.replicas {
			member := slices.Contains(c.registry.records[r.ID].Members, p.id)
			if member && r.State(sub) == group.Owned {
				fail("GS21: subgroup %d is given up, although group %d has it on %s", sub, r.ID, name(p.id))
			}
		}
	}
}

// finishRecovery is the part of a node's first start after a recovery that its clients wait for.
func (p *process) finishRecovery() {
	if _, err := p.placement.Reconcile(context.Background()); err != nil {
		p.c.note(p.id, "cannot start: %v", err)
		p.c.namespaceLost = true
		p.c.checkNoCopy(ids.Namespace)
		return
	}
	for registry.NoteGivenUp(context.Background(), p.registry) != nil {
		p.sleep(100 * time.Millisecond)
	}
	p.recovering = false
}
