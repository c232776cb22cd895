package placement

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"math"
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

const (
	// emptyFor is how long a retired group stays after it became empty, for routers that still have
	// to learn the outcome of their operations in it.
	emptyFor = 10 * time.Minute

	// New groups must make use of goodShare of the space that the best groups would. Existing ones
	// stay until they fall below poorShare.
	goodShare = 0.85
	poorShare = 0.8

	// The namespace gets a group of its own from dedicateFrom nodes on, and keeps that group down to
	// dedicateDownTo nodes, including lost ones. So neither the replacement of a few nodes nor the outage
	// of a zone moves the namespace back and forth.
	dedicateFrom   = 12
	dedicateDownTo = 9
)

// Plan returns the layout that follows l. The caller stores it, carries out its moves and replica
// changes, and calls Plan again. Plan does not modify its arguments.
func Plan(l Layout, c Cluster) Layout {
	p := newPlanner(l.eventual(), c)
	if p.replicas == 0 {
		return l
	}
	if !p.Planned() {
		p.Born = c.Born
		p.Owner = slices.Repeat([]ids.Group{first}, c.Shards+1)
		p.planNamespaceGroup() // if the namespace needs a group of its own, it starts there
	}
	p.protectNamespace()
	p.planGroups()
	if p.LastGroup < first {
		return l
	}
	p.planNamespaceGroup()
	p.rescueGroups(l)
	p.resolveMoves()
	p.tidy()
	m := newMover(newPlanner(p.Layout, c), &p.Layout)
	m.plan()
	m.postponeReplicas(l)
	return p.Layout
}

// A planner holds a layout under construction and what is derived from the cluster's state.
type planner struct {
	Layout
	c        Cluster
	disks    []*disk // in the order of c.Nodes
	byID     map[DiskID]*disk
	eligible []disk              // the disks that should have replicas
	replicas int                 // size of a data group
	bytes    map[ids.Group]int64 // with the data that is on its way to the group
	sharing  map[ids.Group]bool  // its shards share so much data that their sizes do not add up
}

// A disk is a Disk as the planner sees it. Free excludes the data that is on its way there.
type disk struct {
	Disk
	id      DiskID
	domains domains
}

func newPlanner(l Layout, c Cluster) *planner {
	p := &planner{Layout: l, c: c, byID: map[DiskID]*disk{}, bytes: map[ids.Group]int64{}}
	for sub, owner := range l.Owner {
		p.bytes[owner] += c.Sizes[ids.Subgroup(sub)]
	}
	p.sharing = map[ids.Group]bool{}
	for id, stored := range c.Stored {
		exceeds := func(log int64) bool { return stored > 0 && p.bytes[id] > log+log/4 }
		p.sharing[id] = exceeds(stored + c.Saved[id])
		if exceeds(stored) {
			p.bytes[id] = stored
		}
	}
	incoming := map[ids.Group]int64{}
	for _, m := range l.Moves {
		if m.Active() {
			incoming[m.To] += m.Bytes
			p.bytes[m.To] += m.Bytes
		}
	}
	for _, n := range c.Nodes {
		p.addDisks(n)
	}
	for _, d := range p.disks {
		d.Leaving = d.Leaving || p.mustVacate(d)
	}
	for _, g := range l.Groups {
		var actual []DiskID
		for _, n := range c.Actual[g.ID] {
			if d := p.locate(g, n); d != nil {
				d.Free -= incoming[g.ID]
				actual = append(actual, d.id)
			}
		}
		for _, id := range g.wanted() {
			if d := p.byID[id]; d != nil && !slices.Contains(actual, id) {
				d.Free -= p.bytes[g.ID]
			}
		}
	}
	p.eligible = p.candidates(c.Wanted(l))
	p.replicas = min(c.Wanted(l), countNodes(p.eligible))
	return p
}

// addDisks adds the disks of a node.
func (p *planner) addDisks(n Node) {
	domains := p.c.domains(n)
	for i, d := range n.Disks {
		added := &disk{n.disk(i), DiskID{n.ID, d.Number}, domains}
		added.Capacity = max(d.Capacity, 1)
		p.disks = append(p.disks, added)
		p.byID[added.id] = added
	}
}

// mustVacate reports whether the replicas should leave a disk for lack of space. That is quicker than to move
// shards, and works if nothing can be written to the disk.
//
// They leave a nearly full disk if another one of the node has ample room for them. They fill that one up, or go
// to other nodes, only if they cannot run, because that may put two copies into one zone.
func (p *planner) mustVacate(d *disk) bool {
	if d.Down || !d.nearlyFull() && !d.Overfull {
		return false
	}
	var size int64 // not Capacity minus Free: the node keeps the old capacity while a replica is stopped
	for _, g := range d.Groups {
		size += p.size(g)
	}
	if other := p.roomiest(d, size); other != nil && (d.Overfull || other.used(size) <= comfortable) {
		return true
	}
	var others []disk
	for _, other := range p.disks {
		if other.receives() {
			others = append(others, *other)
		}
	}
	ns, _ := p.Group(p.OwnerOf(ids.Namespace))
	return d.Overfull && countNodes(others) >= max(p.c.Wanted(p.Layout), len(ns.Nodes)) // so that no group shrinks
}

// receives reports whether the disk works, stays and has some space.
func (d disk) receives() bool { return !d.Down && !d.Leaving && !d.Overfull && !d.nearlyFull() }

// roomiest returns the disk of d's node with the most room, or nil if that is too little for size bytes.
func (p *planner) roomiest(d *disk, size int64) (best *disk) {
	for _, other := range p.disks {
		if other.id.Node == d.id.Node && other.receives() && other.room() > size {
			best = other
			size = other.room()
		}
	}
	return best
}

// size estimates the files of one replica of a group. It is 0 if no replica runs.
func (p *planner) size(g ids.Group) int64 { return max(p.bytes[g], p.c.Stored[g]) }

// locate is Cluster.Locate. It returns nil if there is no such disk.
func (p *planner) locate(g Group, node ids.NodeID) *disk {
	if d, ok := p.c.Locate(g, node); ok {
		return p.byID[DiskID{node, d.Number}]
	}
	return nil
}

// basis hashes the inputs that decide which groups are best.
func (p *planner) basis() uint64 {
	h := fnv.New64a()
	for _, d := range p.disks {
		fmt.Fprintln(h, p.replicas, d.id, d.Capacity, d.Condition, d.domains)
	}
	return h.Sum64()
}

// candidates returns the disks that may have replicas of a group of a size. Lost disks are among them
// only if the others are on too few nodes.
func (p *planner) candidates(size int) (disks []disk) {
	for _, d := range p.disks {
		if !d.Leaving && !d.Lost {
			disks = append(disks, *d)
		}
	}
	for _, n := range p.c.Nodes {
		if countNodes(disks) >= size || slices.ContainsFunc(disks, func(d disk) bool { return d.id.Node == n.ID }) {
			continue
		}
		for _, d := range p.disks {
			if d.id.Node == n.ID && !d.Leaving {
				disks = append(disks, *d)
			}
		}
	}
	return disks
}

// countNodes returns the number of nodes that have any of the disks.
func countNodes(disks []disk) int {
	nodes := map[ids.NodeID]bool{}
	for _, d := range disks {
		nodes[d.id.Node] = true
	}
	return len(nodes)
}

// stayingNodes returns the number of nodes that are not leaving. Lost nodes count, since they may return.
func (p *planner) stayingNodes() int {
	var disks []disk
	for _, d := range p.disks {
		if !d.Leaving {
			disks = append(disks, *d)
		}
	}
	return countNodes(disks)
}

// stranded reports whether all replicas of a group are lost or removed (PL8).
func (p *planner) stranded(g Group) bool {
	replicas, started := p.c.Actual[g.ID]
	if !started {
		replicas = g.Founders
	}
	return !slices.ContainsFunc(replicas, func(id ids.NodeID) bool {
		d := p.locate(g, id)
		return d != nil && !d.Lost
	})
}

// takesData reports whether a group is one of those over which the data shards are spread.
func (p *planner) takesData(g Group) bool { return !g.Retired && !g.Dedicated && !p.stranded(g) }

// current returns the data groups of the layout.
func (p *planner) current() *topology {
	t := newTopology(p.eligible, p.replicas)
	for _, g := range p.Groups {
		if p.takesData(g) {
			t.include(g, p.bytes[g.ID])
		}
	}
	return t
}

// planGroups repairs the data groups, and replaces them with better ones if necessary.
func (p *planner) planGroups() {
	repaired := p.current()
	basis := p.basis()
	repaired.repair()
	if basis == p.Basis && repaired.valid() {
		p.adopt(repaired, p.takesData, false)
		return
	}
	options := []*topology{repaired}
	for count := 1; count <= min(p.c.Shards, repaired.perHost*len(repaired.hosts)/p.replicas); count++ {
		t := p.current()
		t.resize(count, p.OwnerOf(ids.Namespace))
		options = append(options, t)
	}
	if best := choose(options); best != nil {
		p.Basis = basis
		p.adopt(best, p.takesData, false)
	}
}

// choose returns the valid option that is good enough and closest to the first one, which has the
// present groups. It returns nil if no option is valid.
func choose(options []*topology) *topology {
	present := options[0]
	options = slices.DeleteFunc(slices.Clone(options), func(t *topology) bool { return !t.valid() })
	idle := math.MaxInt
	best := 0.0
	for _, t := range options {
		idle = min(idle, t.idle())
	}
	options = slices.DeleteFunc(options, func(t *topology) bool { return t.idle() > idle })
	usable := map[*topology]float64{}
	for _, t := range options {
		usable[t] = t.usable()
		best = max(best, usable[t])
	}
	if u, ok := usable[present]; ok && u >= poorShare*best {
		return present
	}
	options = slices.DeleteFunc(options, func(t *topology) bool { return usable[t] < goodShare*best })
	if len(options) == 0 {
		return nil
	}
	distance := func(t *topology) int { return max(len(t.sets)-len(present.sets), len(present.sets)-len(t.sets)) }
	return slices.MinFunc(options, func(a, b *topology) int { return cmp.Compare(distance(a), distance(b)) })
}

// adopt makes the sets of t groups, and retires the other groups for which replaces is true.
func (p *planner) adopt(t *topology, replaces func(Group) bool, dedicated bool) {
	if int(p.LastGroup)+len(t.sets) > math.MaxUint16 {
		return // the IDs are used up
	}
	for i, g := range p.Groups {
		if replaces(g) && !slices.ContainsFunc(t.sets, func(s replicaSet) bool { return s.id == g.ID }) {
			p.Groups[i].Retired = true
		}
	}
	for _, s := range t.sets {
		var disks []DiskID
		for _, d := range s.slots {
			disks = append(disks, d.id)
		}
		if g := p.group(s.id); g != nil {
			g.place(disks, nil)
			continue
		}
		p.LastGroup++
		g := Group{ID: p.LastGroup, Dedicated: dedicated}
		g.place(disks, nil)
		g.Founders = g.Nodes
		p.Groups = append(p.Groups, g)
	}
}

// protectNamespace dedicates the namespace's group if it would lose replicas as a data group.
func (p *planner) protectNamespace() {
	size := namespaceReplicas(p.c.Wanted(p.Layout))
	if min(size, countNodes(p.candidates(size))) <= p.replicas {
		return
	}
	for i, g := range p.Groups {
		arriving := func(m Move) bool { return m.Active() && m.To == g.ID && m.Shards[0] == ids.Namespace }
		if len(g.Nodes) > p.replicas && (p.Owner[ids.Namespace] == g.ID || slices.ContainsFunc(p.Moves, arriving)) {
			p.Groups[i].Dedicated = true
		}
	}
}

// planNamespaceGroup maintains a dedicated group for the namespace if the data groups do not have
// the right size for it, or if the cluster is large.
//
// Every mount uses the namespace. In a large cluster its group would otherwise serve all of them, and
// also order, log and transfer the file data of a few. The dedicated group is a new one, so only the
// namespace moves. Its disks stay in their data groups, so the cluster loses no capacity.
func (p *planner) planNamespaceGroup() {
	size := namespaceReplicas(p.c.Wanted(p.Layout))
	disks := p.candidates(size)
	nodes := countNodes(disks)
	size = min(size, nodes)
	if roomy := slices.DeleteFunc(slices.Clone(disks), disk.nearlyFull); countNodes(roomy) >= size {
		disks = roomy
	}
	t := newTopology(disks, size)
	dedicated := func(g Group) bool { return g.Dedicated && !g.Retired && !p.stranded(g) }
	existing := slices.IndexFunc(p.Groups, dedicated)
	if size != p.replicas || nodes >= dedicateFrom || existing >= 0 && p.stayingNodes() >= dedicateDownTo {
		var g Group
		if existing >= 0 {
			g = p.Groups[existing]
		}
		t.include(g, p.bytes[g.ID])
		t.repair()
		if !t.valid() {
			return
		}
	}
	p.adopt(t, dedicated, true)
}

// rescueGroups moves replicas from overfull disks to other disks of the same nodes, where nothing else would.
// old is the previous layout.
//
// A retired group otherwise keeps its disks until its shards have left. And a group none of whose members can
// run must keep its nodes, because only a running member can be the source of a replica on another node.
func (p *planner) rescueGroups(old Layout) {
	runs := func(d *disk) bool { return d != nil && !d.Down && !d.Overfull }
	for i, g := range p.Groups {
		memberRuns := slices.ContainsFunc(p.c.Members[g.ID], func(n ids.NodeID) bool { return runs(p.locate(g, n)) })
		if !slices.Contains(p.Owner, g.ID) || memberRuns && !g.Retired {
			continue
		}
		was, _ := old.Group(g.ID)
		// Former replicas stay wanted. They would otherwise delete the only other copies.
		former := slices.DeleteFunc(slices.Clone(p.c.Former[g.ID]), func(n ids.NodeID) bool {
			return slices.Contains(p.c.Actual[g.ID], n) || !p.anyConfigured(g, []ids.NodeID{n})
		})
		disks := p.located(g, slices.Concat(p.c.Actual[g.ID], former))
		rescued := false
		for j, id := range disks {
			d := p.byID[id]
			if d == nil || d.Down || !d.Overfull {
				continue
			}
			target := p.byID[DiskID{id.Node, was.Disks[id.Node]}]
			best := p.roomiest(d, p.size(g.ID))
			if !slices.Contains(was.Nodes, id.Node) || !runs(target) || best != nil && best.supersedes(target) {
				target = best
			}
			if target != nil {
				disks[j] = target.id
				rescued = true
			}
		}
		if rescued {
			p.Groups[i].place(disks, nil)
		}
	}
}

// supersedes reports whether d should replace the target of a replica that may be moving already. Free space
// alone cannot tell, because the copy takes up room on the target. But the size of a stopped replica is
// unknown, so it may never fit there.
func (d *disk) supersedes(target *disk) bool {
	removed := target.Leaving && !target.nearlyFull()
	return removed || min(d.Capacity, d.room()) > target.Capacity
}

// resolveMoves ends the moves that would otherwise wait for a group that is down or gone (PL9).
func (p *planner) resolveMoves() {
	for i, m := range p.Moves {
		from, listed := p.Group(m.From)
		to, _ := p.Group(m.To)
		sourceRemoved := listed && p.removed(from)
		p.Moves[i].Lost = sourceRemoved
		sourceRunning, _ := p.running(m.From)
		switch running, all := p.running(m.To); {
		case m.Phase == Copying && (to.Retired || p.stranded(to)):
			p.Advance(m.ID, Canceled, p.c.Now)
		case m.Phase == Sealing && listed && sourceRunning == 0 && !p.removed(to): // To may have the only copy
		case m.Phase == Sealing && running <= all/2: // the subgroups are unavailable until the move ends
			p.Advance(m.ID, Reverting, p.c.Now)
		case m.Phase == Activating && p.removed(to): // From has all but what To may have accepted since
			p.Advance(m.ID, Reverting, p.c.Now)
		case m.Phase == Reverting && sourceRemoved:
			p.Advance(m.ID, Reverted, p.c.Now)
		}
	}
}

// running returns how many configured replicas of a group are running, and how many there are.
func (p *planner) running(id ids.Group) (running, all int) {
	g, _ := p.Group(id)
	for _, n := range p.c.Actual[id] {
		if d := p.locate(g, n); d != nil && !d.Down {
			running++
		}
	}
	return running, len(p.c.Actual[id])
}

// tidy shrinks and eventually deletes groups that are empty.
func (p *planner) tidy() {
	for i := range p.Groups {
		g := &p.Groups[i]
		if actual := p.c.Actual[g.ID]; len(actual) > 0 && !p.hasCopy(*g) {
			g.place(p.located(*g, actual), nil) // the other wanted nodes have no replica to catch up from
		}
		active := func(m Move) bool { return m.Active() && (m.To == g.ID || m.From == g.ID) }
		if slices.Contains(p.Owner, g.ID) || slices.ContainsFunc(p.Moves, active) || !g.Retired && !p.stranded(*g) {
			continue
		}
		g.Retired = true
		g.EmptySince = cmp.Or(g.EmptySince, p.c.Now)
		if p.stranded(*g) {
			continue
		}
		staying := slices.DeleteFunc(g.wanted(), func(id DiskID) bool {
			return !slices.ContainsFunc(p.eligible, func(d disk) bool { return d.id == id })
		})
		if len(staying) == 0 {
			emptiest := slices.MaxFunc(p.eligible, func(a, b disk) int { return cmp.Compare(a.Free, b.Free) })
			staying = []DiskID{emptiest.id}
		}
		g.place(staying, nil)
	}
	p.Groups = slices.DeleteFunc(p.Groups, func(g Group) bool {
		deleted := g.EmptySince != 0 && (!p.within(g.EmptySince, emptyFor) || p.removed(g))
		if deleted {
			p.Forgotten = max(p.Forgotten, g.EmptySince)
		}
		return deleted
	})
	p.Moves = slices.DeleteFunc(p.Moves, func(m Move) bool { return p.group(m.Actor()) == nil })
}

// removed reports whether no wanted, actual or former replica of a group is in the cluster.
func (p *planner) removed(g Group) bool {
	return !p.anyConfigured(g, g.Nodes) && !p.hasCopy(g)
}

// hasCopy reports whether an actual or a former replica of a group is in the cluster.
func (p *planner) hasCopy(g Group) bool {
	return p.anyConfigured(g, p.c.Actual[g.ID]) || p.anyConfigured(g, p.c.Former[g.ID])
}

// anyConfigured reports whether one of the nodes is in the cluster, and has not abandoned its replica of g.
func (p *planner) anyConfigured(g Group, nodes []ids.NodeID) bool {
	return slices.ContainsFunc(nodes, func(n ids.NodeID) bool {
		d := p.locate(g, n)
		return p.byID[DiskID{Node: n}] != nil && (d == nil || !d.Abandoned)
	})
}

// located returns the disks on which nodes have their replicas of a group.
func (p *planner) located(g Group, nodes []ids.NodeID) (disks []DiskID) {
	for _, n := range nodes {
		d, _ := p.c.Locate(g, n)
		disks = append(disks, DiskID{n, d.Number})
	}
	return disks
}

// within is IsRecent at the time of the plan.
func (p *planner) within(t hlc.Timestamp, d time.Duration) bool {
	return IsRecent(t, p.c.Now, d)
}
