package placement

import (
	"cmp"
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
)

// Plan returns the layout that follows l. The caller stores it, carries out its moves and replica
// changes, and calls Plan again. Plan does not modify its arguments.
func Plan(l Layout, c Cluster) Layout {
	p := newPlanner(l.eventual(), c)
	if p.replicas == 0 {
		return l
	}
	if !p.Planned() {
		p.Born, p.Owner = c.Born, slices.Repeat([]ids.Group{first}, c.Shards+1)
		p.planNamespaceGroup() // if the namespace needs a group of its own, it starts there
	}
	p.protectNamespace()
	if p.planGroups(); p.LastGroup < first {
		return l
	}
	p.planNamespaceGroup()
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
	nodes    map[ids.NodeID]Node // Free excludes the data that is on its way to the node
	eligible []Node              // the nodes that should have replicas
	replicas int                 // size of a data group
	bytes    map[ids.Group]int64 // with the data that is on its way to the group
	sharing  map[ids.Group]bool  // its shards share so much data that their sizes do not add up
}

func newPlanner(l Layout, c Cluster) *planner {
	p := &planner{Layout: l, c: c, nodes: map[ids.NodeID]Node{}, bytes: map[ids.Group]int64{}}
	for sub, owner := range l.Owner {
		p.bytes[owner] += c.Sizes[ids.Subgroup(sub)]
	}
	p.sharing = map[ids.Group]bool{}
	for id, stored := range c.Stored {
		if stored > 0 && p.bytes[id] > stored+stored/4 {
			p.bytes[id], p.sharing[id] = stored, true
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
		for _, g := range l.Groups {
			if slices.Contains(c.Actual[g.ID], n.ID) {
				n.Free -= incoming[g.ID]
			} else if slices.Contains(g.Nodes, n.ID) {
				n.Free -= p.bytes[g.ID]
			}
		}
		n.Capacity, n.Down = max(n.Capacity, 1), n.Down || n.Lost
		p.nodes[n.ID] = n
	}
	p.eligible = p.candidates(c.Wanted(l))
	p.replicas = min(c.Wanted(l), len(p.eligible))
	return p
}

// candidates returns the nodes that may be replicas of a group of a size. Lost nodes are among them
// only if there are not enough others.
func (p *planner) candidates(size int) []Node {
	var nodes []Node
	for _, lost := range []bool{false, true} {
		for _, n := range p.c.Nodes {
			if !n.Leaving && n.Lost == lost && (!lost || len(nodes) < size) {
				nodes = append(nodes, p.nodes[n.ID])
			}
		}
	}
	return nodes
}

// stranded reports whether all replicas of a group are lost or removed (PL8).
func (p *planner) stranded(g Group) bool {
	replicas, started := p.c.Actual[g.ID]
	if !started {
		replicas = g.Founders
	}
	return !slices.ContainsFunc(replicas, func(id ids.NodeID) bool {
		n, ok := p.nodes[id]
		return ok && !n.Lost
	})
}

// takesData reports whether a group is one of those over which the data shards are spread.
func (p *planner) takesData(g Group) bool { return !g.Retired && !g.Dedicated && !p.stranded(g) }

// current returns the data groups of the layout.
func (p *planner) current() *topology {
	t := newTopology(p.eligible, p.replicas)
	for _, g := range p.Groups {
		if p.takesData(g) {
			t.include(replicaSet{id: g.ID, nodes: g.Nodes, bytes: p.bytes[g.ID]})
		}
	}
	return t
}

// planGroups repairs the data groups, and replaces them with better ones if necessary.
func (p *planner) planGroups() {
	repaired, basis := p.current(), p.c.basis(p.replicas)
	repaired.repair()
	if basis == p.Basis && repaired.valid() {
		p.adopt(repaired, p.takesData, false)
		return
	}
	options := []*topology{repaired}
	for count := 1; count <= min(p.c.Shards, maxGroups*len(p.eligible)/p.replicas); count++ {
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
	idle, best := math.MaxInt, 0.0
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
		nodes := slices.Sorted(slices.Values(s.nodes))
		if g := p.group(s.id); g != nil {
			g.Nodes = nodes
			continue
		}
		p.LastGroup++
		p.Groups = append(p.Groups, Group{ID: p.LastGroup, Nodes: nodes, Founders: nodes, Dedicated: dedicated})
	}
}

// protectNamespace dedicates the namespace's group if it would lose replicas as a data group.
func (p *planner) protectNamespace() {
	size := namespaceReplicas(p.c.Wanted(p.Layout))
	if min(size, len(p.candidates(size))) <= p.replicas {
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
// the right size for it.
func (p *planner) planNamespaceGroup() {
	size := namespaceReplicas(p.c.Wanted(p.Layout))
	nodes := p.candidates(size)
	size = min(size, len(nodes))
	if roomy := slices.DeleteFunc(slices.Clone(nodes), Node.nearlyFull); len(roomy) >= size {
		nodes = roomy
	}
	t := newTopology(nodes, size)
	dedicated := func(g Group) bool { return g.Dedicated && !g.Retired && !p.stranded(g) }
	if size != p.replicas {
		s := replicaSet{}
		if i := slices.IndexFunc(p.Groups, dedicated); i >= 0 {
			s = replicaSet{id: p.Groups[i].ID, nodes: p.Groups[i].Nodes, bytes: p.bytes[p.Groups[i].ID]}
		}
		t.include(s)
		if t.repair(); !t.valid() {
			return
		}
	}
	p.adopt(t, dedicated, true)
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
	for _, id := range p.c.Actual[id] {
		if n, ok := p.nodes[id]; ok && !n.Down {
			running++
		}
	}
	return running, len(p.c.Actual[id])
}

// tidy shrinks and eventually deletes groups that are empty.
func (p *planner) tidy() {
	for i := range p.Groups {
		g := &p.Groups[i]
		if actual := p.c.Actual[g.ID]; len(actual) > 0 && !p.hasCopy(g.ID) {
			g.Nodes = actual // the other wanted nodes have no replica to catch up from
		}
		active := func(m Move) bool { return m.Active() && (m.To == g.ID || m.From == g.ID) }
		if slices.Contains(p.Owner, g.ID) || slices.ContainsFunc(p.Moves, active) || !g.Retired && !p.stranded(*g) {
			continue
		}
		g.Retired, g.EmptySince = true, cmp.Or(g.EmptySince, p.c.Now)
		if p.stranded(*g) {
			continue
		}
		g.Nodes = slices.DeleteFunc(slices.Clone(g.Nodes), func(id ids.NodeID) bool {
			return !slices.ContainsFunc(p.eligible, func(n Node) bool { return n.ID == id })
		})
		if len(g.Nodes) == 0 {
			emptiest := slices.MaxFunc(p.eligible, func(a, b Node) int { return cmp.Compare(a.Free, b.Free) })
			g.Nodes = []ids.NodeID{emptiest.ID}
		}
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
	return !slices.ContainsFunc(g.Nodes, p.configured) && !p.hasCopy(g.ID)
}

// hasCopy reports whether an actual or a former replica of a group is in the cluster.
func (p *planner) hasCopy(id ids.Group) bool {
	return slices.ContainsFunc(p.c.Actual[id], p.configured) || slices.ContainsFunc(p.c.Former[id], p.configured)
}

func (p *planner) configured(id ids.NodeID) bool {
	_, ok := p.nodes[id]
	return ok
}

// within reports whether t is set and less than d ago.
func (p *planner) within(t hlc.Timestamp, d time.Duration) bool {
	return t != 0 && time.Duration(p.c.Now-t) < d
}
