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
	"dfs/shards/registry"
)

// recovery is the outcome of dfs node recover.
type recovery struct {
	refused    bool // the survivors lack all copies of some files, and the run ends
	recovered  bool
	turnedBack bool // the lost nodes had changed the registry without the survivors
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
	d.then(ahead, func() {
		lost := without(d.nodes, survivors)
		d.note(0, "the majority %v is lost for good", lost)
		d.loseForGood(lost)
		d.usePlanner(2)
		d.then(d.delay(pick(d.rng, 10*time.Millisecond, 500*time.Millisecond)), d.stopSurvivors)
	})
}

// chooseSurvivors returns at most half of the nodes. It prefers those that have a replica of every subgroup.
func (d *disaster) chooseSurvivors() (survivors []ids.NodeID) {
	for range 10 {
		survivors = slices.Clone(d.nodes)
		d.rng.Shuffle(len(survivors), func(i, j int) { survivors[i], survivors[j] = survivors[j], survivors[i] })
		survivors = survivors[:pick(d.rng, 1, len(d.nodes)/2, len(d.nodes)/2)]
		lacking := func(g ids.Group) bool { return within(d.registry.records[g].Holders(), without(d.nodes, survivors)) }
		if !slices.ContainsFunc(d.registry.layout.Owner, lacking) {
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

// recover is datadir.Recover on each survivor. registries has what each of them has applied.
func (d *disaster) recover(registries map[ids.NodeID]registry.Snapshot) {
	for _, id := range d.nodes {
		root, records := d.node(id).stores[group.Root], rebalance.Decode(registries[id], id)
		cluster := datadir.Identity{Shards: dataShards}
		if _, err := cluster.CheckData(root.state.View, d.loss.gone, records.Layout, records.Groups); err != nil {
			d.note(id, "refuses to recover: %v", err)
			d.refused = true
			return
		}
		last, _ := root.opened.log.Last()
		root.state = datadir.RecoveredView(root.state, d.loss.gone, last)
		d.node(id).seen = nil
		d.node(id).recovering = true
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
	d.rewound = d.rewound || d.turnedBack
	if d.turnedBack {
		d.registry = &snapshot{entries: registry.Snapshot{}, records: map[ids.Group]arbiter.Record{}}
	}
	d.then(d.delay(500*time.Millisecond), func() {}) // the faults and the workload go on for a while
}

// finishRecovery is the part of a node's first start after a recovery that its clients wait for.
func (p *process) finishRecovery() {
	for registry.NoteGivenUp(context.Background(), p.registry) != nil {
		p.sleep(100 * time.Millisecond)
	}
	p.recovering = false
}
