package placement

import (
	"cmp"
	"slices"

	"dfs/internal/leaf/ids"
)

const (
	// maxGroups is the number of data groups in which a node may be. Each costs memory.
	maxGroups = 4
	// imbalance is the ratio of loads from which a replica or a shard moves.
	imbalance = 1.3
)

// A replicaSet is an existing or proposed group.
type replicaSet struct {
	id    ids.Group // 0 for a new group
	nodes []ids.NodeID
	bytes int64
}

// A host is a node as one topology uses it.
type host struct {
	Node
	sets int // the sets that include it
}

// load returns the load of the node with extra more sets.
func (h *host) load(extra int) float64 {
	if h.sets+extra > maxGroups {
		return float64(h.sets+extra) + maxGroups // above the load of any node within the limit
	}
	return float64(h.sets+extra) / float64(h.Capacity)
}

// A topology is a choice of replica sets.
type topology struct {
	sets    []replicaSet
	hosts   []*host
	byID    map[ids.NodeID]*host
	size    int // nodes in a set
	perZone int // nodes of a set that may share a zone
}

// newTopology returns a topology without sets. There must be at least size nodes.
func newTopology(nodes []Node, size int) *topology {
	t := &topology{byID: map[ids.NodeID]*host{}, size: size, perZone: 1}
	var ranks []int // of each node within its zone, from 1
	inZone := map[string]int{}
	for _, n := range nodes {
		h := &host{Node: n}
		t.hosts, t.byID[n.ID] = append(t.hosts, h), h
		if n.Zone != "" {
			inZone[n.Zone]++
		}
		ranks = append(ranks, max(inZone[n.Zone], 1))
	}
	if size > 0 {
		slices.Sort(ranks)
		t.perZone = ranks[size-1]
	}
	return t
}

// include adds a set, without the nodes that are not part of the topology.
func (t *topology) include(s replicaSet) {
	s.nodes = slices.DeleteFunc(slices.Clone(s.nodes), func(n ids.NodeID) bool { return t.byID[n] == nil })
	for _, n := range s.nodes {
		t.byID[n].sets++
	}
	t.sets = append(t.sets, s)
}

// exclude removes the set at an index.
func (t *topology) exclude(i int) {
	for _, n := range t.sets[i].nodes {
		t.byID[n].sets--
	}
	t.sets = slices.Delete(t.sets, i, i+1)
}

func (t *topology) add(s *replicaSet, h *host) {
	s.nodes = append(s.nodes, h.ID)
	h.sets++
	h.Free -= s.bytes
}

func (t *topology) remove(s *replicaSet, h *host) {
	s.nodes = slices.DeleteFunc(s.nodes, func(n ids.NodeID) bool { return n == h.ID })
	h.sets--
}

// sharing returns how many nodes of s, other than h and except, are in the zone of h.
func (t *topology) sharing(s *replicaSet, h, except *host) (count int) {
	for _, n := range s.nodes {
		if other := t.byID[n]; h.Zone != "" && other.Zone == h.Zone && other != h && other != except {
			count++
		}
	}
	return count
}

// fits reports whether h can become a replica of s, in place of a node if that is not nil (PL7).
func (t *topology) fits(s *replicaSet, h, replaced *host) bool {
	return !slices.Contains(s.nodes, h.ID) && (s.bytes == 0 || s.bytes < h.room()) &&
		t.sharing(s, h, replaced) < t.perZone
}

// repair gives each set the right number of nodes in the right zones, as far as that is possible.
func (t *topology) repair() {
	for i := range t.sets {
		t.trim(&t.sets[i])
	}
	for i := range t.sets {
		t.complete(&t.sets[i])
	}
}

// trim removes the most loaded nodes from a set that is too large or has too many in one zone.
func (t *topology) trim(s *replicaSet) {
	for {
		var worst *host
		crowded := func(h *host) bool { return t.sharing(s, h, nil) >= t.perZone }
		for _, n := range s.nodes {
			h := t.byID[n]
			if worst == nil || cmp.Or(compare(crowded(h), crowded(worst)), compare(h.Down, worst.Down),
				cmp.Compare(h.load(0), worst.load(0))) >= 0 {
				worst = h
			}
		}
		if worst == nil || len(s.nodes) <= t.size && !crowded(worst) {
			return
		}
		t.remove(s, worst)
	}
}

// complete adds the least loaded nodes to a set that is too small. It takes a node that is down
// only if there is no other.
func (t *topology) complete(s *replicaSet) {
	for len(s.nodes) < t.size {
		var best *host
		for _, h := range t.hosts {
			if t.fits(s, h, nil) && (best == nil || lighter(h, best)) {
				best = h
			}
		}
		if best == nil {
			return
		}
		t.add(s, best)
	}
}

// lighter reports whether a should gain a replica before b. Small differences in capacity do not
// count, so that similar nodes are taken in the order of their IDs.
func lighter(a, b *host) bool {
	if a.Down != b.Down {
		return b.Down
	}
	return a.load(1)*1.1 < b.load(1)
}

// resize makes count sets and balances them. It keeps the sets that need the fewest changes, the
// group keep before others, and replaces those for whose data no node has room.
func (t *topology) resize(count int, keep ids.Group) {
	slices.SortStableFunc(t.sets, func(a, b replicaSet) int {
		return cmp.Or(cmp.Compare(len(b.nodes), len(a.nodes)), compare(b.id == keep, a.id == keep),
			cmp.Compare(b.bytes, a.bytes))
	})
	for len(t.sets) > count {
		t.exclude(len(t.sets) - 1)
	}
	t.repair()
	for i := len(t.sets) - 1; i >= 0; i-- {
		if len(t.sets[i].nodes) < t.size || t.duplicate(i) {
			t.exclude(i)
		}
	}
	for len(t.sets) < count {
		t.include(replicaSet{})
		t.complete(&t.sets[len(t.sets)-1])
	}
	for t.balance() {
	}
}

// balance moves one replica to a node with much less load, and reports whether it found one.
func (t *topology) balance() bool {
	hosts := slices.Clone(t.hosts)
	slices.SortStableFunc(hosts, func(a, b *host) int { return cmp.Compare(a.load(1), b.load(1)) })
	for _, to := range hosts {
		if to.Down || to.sets >= maxGroups {
			continue
		}
		var from *host
		var set *replicaSet
		threshold := imbalance * to.load(1)
		for i := range t.sets {
			s := &t.sets[i]
			for _, n := range s.nodes {
				h := t.byID[n]
				better := from == nil ||
					cmp.Or(cmp.Compare(h.load(0), from.load(0)), cmp.Compare(set.bytes, s.bytes)) >= 0
				if h.load(0) > threshold && better && t.fits(s, to, h) {
					from, set = h, s
				}
			}
		}
		if from != nil {
			t.remove(set, from)
			t.add(set, to)
			return true
		}
	}
	return false
}

// duplicate reports whether an earlier set has the same nodes as the set at an index.
func (t *topology) duplicate(i int) bool {
	return slices.ContainsFunc(t.sets[:i], func(s replicaSet) bool {
		return !slices.ContainsFunc(t.sets[i].nodes, func(n ids.NodeID) bool { return !slices.Contains(s.nodes, n) })
	})
}

// valid reports whether the sets are complete and distinct, and no node is in too many.
func (t *topology) valid() bool {
	for i, s := range t.sets {
		if len(s.nodes) != t.size || t.duplicate(i) {
			return false
		}
	}
	return len(t.sets) > 0 && !slices.ContainsFunc(t.hosts, func(h *host) bool { return h.sets > maxGroups })
}

// idle returns the number of running nodes of ordinary capacity that are in no set.
func (t *topology) idle() (count int) {
	var capacities []int64
	for _, h := range t.hosts {
		capacities = append(capacities, h.Capacity)
	}
	slices.Sort(capacities)
	for _, h := range t.hosts {
		if h.sets == 0 && !h.Down && imbalance*float64(h.Capacity) >= float64(capacities[len(capacities)/2]) {
			count++
		}
	}
	return count
}

// weights returns how many bytes each set can hold.
func (t *topology) weights() []float64 {
	var sets [][]ids.NodeID
	for _, s := range t.sets {
		sets = append(sets, s.nodes)
	}
	return fill(sets, func(n ids.NodeID) int64 { return t.byID[n].Capacity })
}

// usable returns how many bytes the sets can hold together.
func (t *topology) usable() float64 { return sum(t.weights()) }

// compare orders false before true.
func compare(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
