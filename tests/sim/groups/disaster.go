package groups

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/ids"
)

// A disaster takes nodes and disks for good, while other disks hang and the keys are rotated. The operator does
// what dfs status asks for, and the real planner has to restore all copies.
type disaster struct {
	*scenario
	keys        rotations
	losesQuorum bool // the disaster takes a majority of the nodes; see recovery.go
	pending     int  // steps of the disaster and of the operator that are still to come

	deadDisks int
	recovery
}

// newDisasterScenario returns a run with the faults of TestDisks and one disaster.
func newDisasterScenario(seed uint64) *scenario { return newDisaster(seed, false) }

// newMissedMoveScenario returns a run whose disaster is strikeAfterMoves.
func newMissedMoveScenario(seed uint64) *scenario { return newDisaster(seed, true) }

func newDisaster(seed uint64, afterMoves bool) *scenario {
	losesQuorum := seed%3 == 1 || afterMoves
	size := 5
	if losesQuorum {
		size = 0
	}
	d := newIdleDisaster(seed, losesQuorum, size)
	d.loss.happened = seed%3 > 0 || afterMoves // otherwise the side of a move may be lost as well
	if seed%2 == 0 || losesQuorum {
		d.useKeys()
	}
	strike := d.strikeGroup
	if afterMoves {
		strike = d.strikeAfterMoves
	} else if losesQuorum {
		strike = d.strikeMajority
	}
	d.then(d.duration/4+d.delay(d.duration/4), func() { d.whenFormed(strike) })
	return d.scenario
}

// newIdleDisaster returns a disaster that has no step yet. size is the number of nodes, or 0 for any.
func newIdleDisaster(seed uint64, losesQuorum bool, size int) *disaster {
	s := newScenarioWith(seed, func(s *scenario, p *parameters, nodes *int) {
		p.reportsDisks = true
		p.replicas = 7 // no more than the nodes, so the planner does not wait for a view that lasts
		p.rebuildAfter = time.Second
		*nodes = cmp.Or(size, *nodes)
	})
	d := &disaster{scenario: s, losesQuorum: losesQuorum, keys: rotations{generation: 1}}
	s.disaster = d
	s.useDisks()
	s.loses = true
	s.loss.ruined = map[holding]bool{}
	return d
}

// then schedules a step. The faults and the workload go on until it has been taken.
func (d *disaster) then(after time.Duration, step func()) {
	d.pending++
	d.after(after, func() {
		d.pending--
		step()
	})
	d.after(0, func() { d.end = max(d.end, d.now()+after+50*time.Millisecond) })
}

// whenFormed calls step once the group of the namespace has a view.
func (d *disaster) whenFormed(step func()) {
	if d.registry.records[d.registry.layout.OwnerOf(ids.Namespace)].View > 0 {
		step()
	} else if d.now() < settleTime {
		d.then(50*time.Millisecond, func() { d.whenFormed(step) })
	}
}

// strikeGroup strikes a group with files, preferably one with several members. In half of the runs one of those
// is down until then, for so long that it is out of date.
func (d *disaster) strikeGroup() {
	const alone = 1500 * time.Millisecond
	d.loss.happened = true
	g := pick(d.rng, d.registry.layout.Owner...)
	if len(d.registry.records[g].Members) < 2 {
		g = pick(d.rng, d.registry.layout.Owner...)
	}
	members := d.registry.records[g].Members
	if len(members) < 2 || d.rng.IntN(2) == 0 {
		var spared ids.NodeID
		if g == d.registry.layout.OwnerOf(ids.Namespace) { // the loss of all its replicas would end the run
			spared = pick(d.rng, members...)
		}
		d.strikeReplicas(g, spared, pick(d.rng, time.Millisecond, 100*time.Millisecond, time.Second))
		return
	}
	stranded := pick(d.rng, members...)
	d.crash(d.node(stranded), true, alone)
	d.quietUntil = max(d.quietUntil, d.now()+alone)
	d.then(alone-10*time.Millisecond, func() { d.strikeReplicas(g, stranded, time.Millisecond) })
}

// strikeReplicas takes the node or the disk of each replica of a group, or makes that disk hang. The disk of the
// node spared only hangs. apart is the mean time until each strike.
func (d *disaster) strikeReplicas(g ids.Group, spared ids.NodeID, apart time.Duration) {
	d.usePlanner(pick(d.rng, 2, 2, 3))
	for _, id := range d.replicasOf(g) {
		strike := pick(d.rng, d.loseNode, d.killDisk, d.killDisk, d.breakDiskOf)
		if id == spared {
			strike = d.breakDiskOf
		}
		d.then(d.delay(apart), func() { strike(d.node(id), g) })
	}
}

// loseNode takes a node for good, unless the root group would lose its quorum.
func (d *disaster) loseNode(m *machine, _ ids.Group) {
	if len(d.loss.gone) < 2 && slices.Contains(d.nodes, m.id) {
		d.note(m.id, "is lost for good")
		d.loseForGood([]ids.NodeID{m.id})
		d.after(d.delay(pick(d.rng, 50*time.Millisecond, time.Second)), d.removeGone)
	}
}

// killDisk makes the disk with a node's replica of a group fail for good. Disk 0 holds the root group, so the node
// goes with it.
func (d *disaster) killDisk(m *machine, g ids.Group) {
	drive := &m.drives[m.located[g]]
	if m.located[g] == 0 {
		d.loseNode(m, g)
		return
	}
	d.breakDiskOf(m, g)
	if drive.hangs && !drive.dead {
		d.note(m.id, "disk %d will never work again", m.located[g])
		drive.dead = true
		d.deadDisks++
	}
}

// abandonDisk is dfs disk remove --force. Like datadir.Disks, the node forgets the disk once no replica is
// assigned to it.
func (s *scenario) abandonDisk(m *machine, number ids.Disk) {
	drive := &m.drives[number]
	if !drive.abandoned {
		s.note(m.id, "gives up disk %d", number)
	}
	drive.abandoned = true
	drive.removing = true
	assigned := groupsOn(m.located, number)
	for _, g := range slices.Concat(assigned, groupsOn(m.replacing, number)) {
		s.loss.ruined[holding{m.id, g}] = true
	}
	s.after(200*time.Millisecond, func() {
		if len(groupsOn(m.located, number)) > 0 || m.process == nil {
			s.abandonDisk(m, number)
			return
		}
		s.note(m.id, "has removed disk %d", number)
		drive.absent = true
		maps.DeleteFunc(m.replacing, func(_ ids.Group, original ids.Disk) bool { return original == number })
		m.wakePlacers()
	})
}

// unsettled describes what the disaster has left unfinished, if anything. d may be nil.
func (d *disaster) unsettled() error {
	if d == nil {
		return nil
	}
	if d.pending > 0 {
		return errors.New("the disaster is not over")
	}
	for _, id := range d.nodes {
		for number, drive := range d.node(id).drives {
			if drive.dead && !drive.absent {
				return fmt.Errorf("%s still needs its dead disk %d", name(id), number)
			}
		}
	}
	return d.unrotated()
}
