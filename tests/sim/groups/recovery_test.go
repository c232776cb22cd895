package groups

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/tests/testenv"
)

// A play is a disaster with a fixed course. The seed chooses only the timing and the workload.
type play struct {
	*disaster
	steps    []func() (done bool) // each is repeated until it is done
	epilogue []func() (done bool) // the steps after the recovery
	late     ids.NodeID           // see interrupt; or 0
}

type nodeList = []ids.NodeID

// runPlay runs the steps that write adds, and then has the survivors recovered by force. The last survivor has
// the highest ID. All shards have a copy on a survivor, so none may be given up.
func runPlay(t *testing.T, first, survivors nodeList, write func(*play)) {
	for seed := range testenv.Seeds(t, 1, 3) {
		d := newIdleDisaster(seed, true, int(slices.Max(survivors)))
		d.quietUntil = forever
		d.aimed = false
		d.loss.happened = true
		d.planner = func(l placement.Layout, _ placement.Cluster) placement.Layout {
			if !l.Planned() {
				l.Owner = slices.Repeat([]ids.Group{group.First}, dataShards+1)
				addGroupOn(&l, first)
			}
			return l
		}
		if *traceFlag {
			d.trace.show = func(line string) { t.Log(line) }
		}
		p := &play{disaster: d}
		p.await(func() bool { return p.hasMembers(group.First, first) })
		write(p)
		p.do(func() {
			d.loseMajority(survivors)
			for _, id := range survivors {
				d.crash(d.node(id), false, time.Millisecond)
			}
		})
		p.await(func() bool { return d.recovered || d.refused })
		p.await(p.interrupt)
		p.steps = append(p.steps, p.epilogue...)
		p.proceed()
		if failed := d.run(); failed != "" {
			t.Fatal(report(t.Name(), d.scenario, failed))
		}
		if !d.turnedBack || d.beyondRepair() || slices.Contains(d.loss.emptied[:], true) {
			t.Fatalf("GS21: the registry is turned back: %v; the namespace is lost: %v; the emptied shards are %v",
				d.turnedBack, d.beyondRepair(), d.loss.emptied)
		}
	}
}

// interrupt takes the late survivor down for so long that the others could take over their groups. It reports whether
// the moment for that has come: at once if the others are a quorum, and otherwise when one has read the registry.
func (p *play) interrupt() bool {
	if p.late == 0 {
		return true
	}
	hasRegistry := func(other *process) bool {
		if other.id.IsClient() || other.id == p.late {
			return false
		}
		snapshot, _ := other.registry.Snapshot()
		return snapshot != nil
	}
	if len(p.nodes) == 2 && !slices.ContainsFunc(p.processes(), hasRegistry) {
		return false
	}
	p.crash(p.node(p.late), false, 5*time.Second)
	return true
}

func addGroupOn(l *placement.Layout, nodes nodeList) {
	l.LastGroup++
	l.Groups = append(l.Groups, placement.Group{ID: l.LastGroup, Nodes: nodes, Founders: nodes})
}

func (p *play) proceed() {
	for len(p.steps) > 0 && p.steps[0]() {
		p.steps = p.steps[1:]
	}
	if len(p.steps) > 0 && p.now() > settleTime {
		fail("the play is stuck, with %d steps to go", len(p.steps))
	} else if len(p.steps) > 0 {
		p.then(100*time.Microsecond, p.proceed)
	}
}

func (p *play) await(condition func() bool) { p.steps = append(p.steps, condition) }

func (p *play) do(step func()) {
	p.await(func() bool {
		step()
		return true
	})
}

// edit makes node 1 change the layout.
func (p *play) edit(change func(*placement.Layout)) {
	p.do(func() { p.node(1).process.editLayout(change) })
	p.await(func() bool { return !p.node(1).process.editing })
}

func (p *play) hasMembers(g ids.Group, nodes nodeList) bool {
	r := p.registry.records[g]
	return slices.Equal(r.Members, nodes) && slices.Equal(r.Nodes, nodes)
}

// leaveRoot makes nodes drop out of the root group alone, once the last of them runs a replica of g.
func (p *play) leaveRoot(g ids.Group, nodes ...ids.NodeID) {
	p.await(func() bool { return p.node(nodes[len(nodes)-1]).process.replica(g) != nil })
	p.do(func() {
		for _, id := range nodes {
			p.node(id).process.root.stalled = true
		}
	})
}

// moveLastShard moves a data shard from the first group to another, and waits until the source has dropped it.
func (p *play) moveLastShard(to ids.Group) {
	p.edit(func(l *placement.Layout) {
		l.LastMove++
		l.Moves = append(l.Moves, placement.Move{
			ID: l.LastMove, From: group.First, To: to, Shards: []ids.Subgroup{dataShards}, Phase: placement.Copying,
		})
	})
	p.await(func() bool { return p.registry.layout.Owner[dataShards] == to && len(p.registry.layout.Moves) == 0 })
}

// AR10: the survivor's registry says that a group has never formed. The group must not be founded again on top of
// its log, where versions would go backwards and old steps would refuse new moves. And the shard that has moved there
// must not be given up.
func TestRecoveryOfGroupThatHadNotFormed(t *testing.T) {
	runPlay(t, nodeList{1, 2, 5}, nodeList{5}, func(p *play) {
		p.do(func() { p.crash(p.node(3), false, 1500*time.Millisecond) }) // the first view needs all founders
		p.edit(func(l *placement.Layout) { addGroupOn(l, nodeList{1, 3, 5}) })
		p.leaveRoot(2, 5)
		p.await(func() bool { return p.hasMembers(2, nodeList{1, 3, 5}) })
		p.moveLastShard(2)
	})
}

// AR10: the survivors' registry names node 4 as a member, although the group has since gone on without it. Node 4 must
// not take over with its shorter log, which lacks the shard that has arrived, and use the numbers of node 5's views again.
func TestRecoveryOfFormerMember(t *testing.T) {
	runPlay(t, nodeList{1, 2, 5}, nodeList{4, 5}, func(p *play) {
		p.late = 5
		p.edit(func(l *placement.Layout) { addGroupOn(l, nodeList{1, 2, 4, 5}) })
		p.await(func() bool { return p.hasMembers(2, nodeList{1, 2, 4, 5}) })
		p.edit(func(*placement.Layout) {}) // the view opens meanwhile
		p.leaveRoot(2, 4, 5)
		p.edit(func(l *placement.Layout) { l.Groups[1].Nodes = nodeList{1, 2, 5} })
		p.await(func() bool { return p.hasMembers(2, nodeList{1, 2, 5}) })
		p.moveLastShard(2)
	})
}

// AR4: as in TestRecoveryOfGroupThatHadNotFormed, but the disk with the log works only after the survivor has started. The
// group must not be founded on top of that log.
func TestRecoveryOfLateDisk(t *testing.T) {
	runPlay(t, nodeList{1, 2, 5}, nodeList{5}, func(p *play) {
		p.node(5).lateGroup = 2
		p.do(func() { p.crash(p.node(3), false, 1500*time.Millisecond) })
		p.edit(func(l *placement.Layout) { addGroupOn(l, nodeList{1, 3, 5}) })
		p.leaveRoot(2, 5)
		p.await(func() bool { return p.hasMembers(2, nodeList{1, 3, 5}) })
		p.do(func() { p.fenceMount(p.node(1).process, p.running[ids.ClientID(1)]) }) // an operation for each group
		var last ids.Version
		p.await(func() bool {
			last, _ = p.node(5).process.replica(2).log.Last()
			return last > 0
		})
		p.epilogue = append(p.epilogue, func() bool {
			r := p.registry.records[2]
			if r.Epoch > 1 && r.View > 0 && r.View <= last.View() && !r.Stale {
				fail("AR4: group 2 has registered view %d, although its log has version %v", r.View, last)
			}
			return r.View > last.View()
		})
	})
}

// V10: only node 7 knows of a group, to which a shard has moved. The other survivors are a quorum of the new cluster,
// but must not go on with their older registry.
func TestRecoveryOfLateSurvivor(t *testing.T) {
	runPlay(t, nodeList{1, 5, 6}, nodeList{5, 6, 7}, func(p *play) {
		p.late = 7
		p.leaveRoot(group.First, 5, 6)
		p.edit(func(l *placement.Layout) { addGroupOn(l, nodeList{1, 2, 7}) })
		p.await(func() bool { return p.hasMembers(2, nodeList{1, 2, 7}) })
		p.moveLastShard(2)
		p.leaveRoot(2, 7)
		p.edit(func(l *placement.Layout) { l.LastMove++ }) // so that even node 7's registry is behind
	})
}

// RT10: a fence has skipped a group, and the survivor's registry lacks the count that the other group has. Routers that
// learn the count must still get sessions with all groups, or the recovery, moves and mounts would wait for ever.
func TestRecoveryOfSkippedFence(t *testing.T) {
	runPlay(t, nodeList{1, 2, 5}, nodeList{5}, func(p *play) {
		p.edit(func(l *placement.Layout) { addGroupOn(l, nodeList{3, 5}) })
		p.await(func() bool { return p.hasMembers(2, nodeList{3, 5}) })
		p.leaveRoot(2, 5)
		p.do(func() { p.crash(p.node(3), false, settleTime) }) // node 5 cannot take over without the registry
		p.do(func() { p.fenceMount(p.node(1).process, p.running[ids.ClientID(1)]) })
		p.await(func() bool { return p.node(5).process.replica(group.First).SkippedFences() > 0 })
	})
}
