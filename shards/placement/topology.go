package placement

import (
	"cmp"
	"slices"

	"dfs/internal/leaf/ids"
)

const (
	// A node may be in maxGroups data groups for each disk of the node that has the most disks, and in
	// maxGroupsPerNode altogether. Each group costs memory and a channel.
	maxGroups        = 4
	maxGroupsPerNode = 48
	// imbalance is the ratio of loads from which a replica or a shard moves.
	imbalance = 1.3
	// tinyRatio is how many times smaller than another disk of its node a disk must be to stay unused.
	tinyRatio = 8
)

// A replicaSet is an existing or proposed group.
type replicaSet struct {
	id    ids.Group // 0 for a new group
	slots []*slot   // each of another host
	bytes int64
}

// on returns the disk of h that the set uses, or nil.
func (s *replicaSet) on(h *host) *slot {
	if i := slices.IndexFunc(s.slots, func(d *slot) bool { return d.host == h }); i >= 0 {
		return s.slots[i]
	}
	return nil
}

// A host is a node as one topology uses it.
type host struct {
	domains  domains
	slots    []*slot
	capacity int64 // of all its slots
	down     bool  // so are all its slots
	sets     int   // the sets that include it
}

// A slot is a disk as one topology uses it.
type slot struct {
	disk
	host *host
	sets int  // the sets that include it
	tiny bool // see tinyRatio
}

// load returns the load of the disk with extra more sets.
func (d *slot) load(extra int) float64 { return float64(d.sets+extra) / float64(d.Capacity) }

// unused reports whether the disk is in no set, although it should be.
func (d *slot) unused() bool { return d.sets == 0 && !d.Down && !d.Overfull && !d.tiny }

// A topology is a choice of replica sets. It spreads them over the nodes first, and then over the disks
// of each node.
type topology struct {
	sets    []replicaSet
	hosts   []*host
	byID    map[DiskID]*slot
	size    int               // nodes in a set
	perHost int               // sets that may include one node
	shared  [domainLevels]int // nodes of a set that may share a failure domain of each level
}

// newTopology returns a topology without sets. The disks must be on at least size nodes.
func newTopology(disks []disk, size int) *topology {
	t := &topology{byID: map[DiskID]*slot{}, size: size}
	hosts := map[ids.NodeID]*host{}
	for _, d := range disks {
		h := hosts[d.id.Node]
		if h == nil {
			h = &host{domains: d.domains, down: true}
			t.hosts = append(t.hosts, h)
			hosts[d.id.Node] = h
		}
		t.byID[d.id] = &slot{disk: d, host: h}
		h.slots = append(h.slots, t.byID[d.id])
		h.capacity += d.Capacity
		h.down = h.down && d.Down
		t.perHost = min(max(t.perHost, maxGroups*len(h.slots)), maxGroupsPerNode)
	}
	for _, h := range t.hosts {
		for _, d := range h.slots {
			d.tiny = slices.ContainsFunc(h.slots, func(o *slot) bool { return o.Capacity/tinyRatio > d.Capacity })
		}
	}
	for level := range t.shared {
		t.shared[level] = size
	}
	for level := range t.shared { // the widest domains get the tightest limit
		for t.shared[level] = 1; t.shared[level] < size && !t.canFormSet(); {
			t.shared[level]++
		}
	}
	return t
}

// canFormSet reports whether the limits on failure domains allow a complete set. Domains are nested, so
// the order in which it takes the nodes makes no difference.
func (t *topology) canFormSet() bool {
	var s replicaSet
	for _, h := range t.hosts {
		if len(s.slots) < t.size && !t.crowded(&s, h, nil) {
			s.slots = append(s.slots, h.slots[0])
		}
	}
	return len(s.slots) == t.size
}

// load returns the load of a node with extra more sets.
func (t *topology) load(h *host, extra int) float64 {
	if h.sets+extra > t.perHost {
		return float64(h.sets + extra + t.perHost) // above the load of any node within the limit
	}
	return float64(h.sets+extra) / float64(h.capacity)
}

// include adds a group, without the replicas on disks that are not part of the topology.
func (t *topology) include(g Group, bytes int64) {
	s := replicaSet{id: g.ID}
	for _, id := range g.wanted() {
		if d := t.byID[id]; d != nil {
			s.add(d)
		}
	}
	s.bytes = bytes // the free space of the disks accounts for it already
	t.sets = append(t.sets, s)
}

// exclude removes the set at an index.
func (t *topology) exclude(i int) {
	for s := &t.sets[i]; len(s.slots) > 0; {
		s.remove(s.slots[0])
	}
	t.sets = slices.Delete(t.sets, i, i+1)
}

func (s *replicaSet) add(d *slot) {
	s.slots = append(s.slots, d)
	d.sets++
	d.host.sets++
	d.Free -= s.bytes
}

func (s *replicaSet) remove(d *slot) {
	s.slots = slices.DeleteFunc(s.slots, func(o *slot) bool { return o == d })
	d.sets--
	d.host.sets--
}

// crowded reports whether a failure domain of h has as many nodes of s as it may, besides h and except.
func (t *topology) crowded(s *replicaSet, h, except *host) bool {
	for level, limit := range t.shared {
		sharing := 0
		for _, d := range s.slots {
			if d.host != h && d.host != except && d.host.domains[level] == h.domains[level] {
				sharing++
			}
		}
		if sharing >= limit {
			return true
		}
	}
	return false
}

// bestDisk returns the disk of h that should take a replica of s, or nil if none has room for it (PL7).
func (h *host) bestDisk(s *replicaSet) (best *slot) {
	for _, d := range h.slots {
		if d.Overfull || s.bytes > 0 && s.bytes >= d.room() || slices.Contains(s.slots, d) {
			continue
		}
		if best == nil || cmp.Or(compare(d.Down, best.Down), compare(best.unused(), d.unused()),
			compare(!clearlyLess(d.load(1), best.load(1)), true)) < 0 {
			best = d
		}
	}
	return best
}

// place returns the disk on which h can become a replica of s, in place of a node if that is not nil. It
// returns nil if there is none.
func (t *topology) place(s *replicaSet, h, replaced *host) *slot {
	if s.on(h) != nil || t.crowded(s, h, replaced) {
		return nil
	}
	return h.bestDisk(s)
}

// repair gives each set the right number of nodes in the right failure domains, as far as that is possible.
func (t *topology) repair() {
	for i := range t.sets {
		t.trim(&t.sets[i])
	}
	for i := range t.sets {
		t.complete(&t.sets[i])
	}
}

// trim removes the most loaded nodes from a set that is too large or has too many in one failure domain.
func (t *topology) trim(s *replicaSet) {
	for {
		var worst *slot
		crowded := func(d *slot) bool { return t.crowded(s, d.host, nil) }
		for _, d := range s.slots {
			if worst == nil || cmp.Or(compare(crowded(d), crowded(worst)), compare(d.Down, worst.Down),
				cmp.Compare(t.load(d.host, 0), t.load(worst.host, 0))) >= 0 {
				worst = d
			}
		}
		if worst == nil || len(s.slots) <= t.size && !crowded(worst) {
			return
		}
		s.remove(worst)
	}
}

// complete adds the least loaded nodes to a set that is too small. It takes a disk that is down
// only if there is no other.
func (t *topology) complete(s *replicaSet) {
	for len(s.slots) < t.size {
		var best *slot
		for _, h := range t.hosts {
			if d := t.place(s, h, nil); d != nil && (best == nil || t.lighter(d, best)) {
				best = d
			}
		}
		if best == nil {
			return
		}
		s.add(best)
	}
}

// lighter reports whether the node of a should gain a replica before that of b.
func (t *topology) lighter(a, b *slot) bool {
	if a.Down != b.Down {
		return b.Down
	}
	loadA := t.load(a.host, 1)
	loadB := t.load(b.host, 1)
	return clearlyLess(loadA, loadB) || !clearlyLess(loadB, loadA) && a.unused() && !b.unused()
}

// clearlyLess compares loads. Small differences in capacity do not count, so that similar nodes and disks
// are taken in the order of their IDs.
func clearlyLess(a, b float64) bool { return a*1.1 < b }

// resize makes count sets and balances them. It keeps the sets that need the fewest changes, the
// group keep before others, and replaces those for whose data no disk has room.
func (t *topology) resize(count int, keep ids.Group) {
	slices.SortStableFunc(t.sets, func(a, b replicaSet) int {
		return cmp.Or(cmp.Compare(len(b.slots), len(a.slots)), compare(b.id == keep, a.id == keep),
			cmp.Compare(b.bytes, a.bytes))
	})
	for len(t.sets) > count {
		t.exclude(len(t.sets) - 1)
	}
	t.repair()
	for i := len(t.sets) - 1; i >= 0; i-- {
		if len(t.sets[i].slots) < t.size || t.duplicate(i) {
			t.exclude(i)
		}
	}
	for len(t.sets) < count {
		t.sets = append(t.sets, replicaSet{})
		t.complete(&t.sets[len(t.sets)-1])
	}
	for t.balanceNodes() {
	}
	for t.balanceDisks() {
	}
}

// balanceNodes moves one replica to a node with much less load, and reports whether it found one.
func (t *topology) balanceNodes() bool {
	hosts := slices.Clone(t.hosts)
	slices.SortStableFunc(hosts, func(a, b *host) int { return cmp.Compare(t.load(a, 1), t.load(b, 1)) })
	for _, h := range hosts {
		if h.down || h.sets >= t.perHost {
			continue
		}
		var from, to *slot
		var set *replicaSet
		threshold := imbalance * t.load(h, 1)
		for i := range t.sets {
			s := &t.sets[i]
			for _, d := range s.slots {
				load := t.load(d.host, 0)
				if load <= threshold || from != nil &&
					cmp.Or(cmp.Compare(load, t.load(from.host, 0)), cmp.Compare(set.bytes, s.bytes)) < 0 {
					continue
				}
				if place := t.place(s, h, d.host); place != nil && !place.Down {
					from = d
					to = place
					set = s
				}
			}
		}
		if from != nil {
			set.remove(from)
			set.add(to)
			return true
		}
	}
	return false
}

// balanceDisks moves one replica to a disk of the same node that is unused or has much less load, and
// reports whether it found one. It moves the smallest, and leaves each disk in use.
func (t *topology) balanceDisks() bool {
	var from, to *slot
	var set *replicaSet
	for i := range t.sets {
		s := &t.sets[i]
		for _, d := range s.slots {
			if d.sets == 1 && !d.tiny || d.Down || set != nil && s.bytes > set.bytes {
				continue
			}
			if o := d.host.bestDisk(s); o != nil && !o.Down && (o.unused() || d.load(0) > imbalance*o.load(1)) {
				from = d
				to = o
				set = s
			}
		}
	}
	if from != nil {
		set.remove(from)
		set.add(to)
	}
	return from != nil
}

// duplicate reports whether an earlier set has the same disks as the set at an index.
func (t *topology) duplicate(i int) bool {
	return slices.ContainsFunc(t.sets[:i], func(s replicaSet) bool {
		return !slices.ContainsFunc(t.sets[i].slots, func(d *slot) bool { return !slices.Contains(s.slots, d) })
	})
}

// valid reports whether the sets are complete and distinct, and no node is in too many.
func (t *topology) valid() bool {
	for i, s := range t.sets {
		if len(s.slots) != t.size || t.duplicate(i) {
			return false
		}
	}
	return len(t.sets) > 0 && !slices.ContainsFunc(t.hosts, func(h *host) bool { return h.sets > t.perHost })
}

// idle returns the number of unused disks. A node of less than the ordinary capacity may be in no set.
func (t *topology) idle() (count int) {
	var capacities []int64
	for _, h := range t.hosts {
		capacities = append(capacities, h.capacity)
	}
	slices.Sort(capacities)
	for _, h := range t.hosts {
		ordinary := imbalance*float64(h.capacity) >= float64(capacities[len(capacities)/2])
		for _, d := range h.slots {
			if d.unused() && (ordinary || h.sets > 0) {
				count++
			}
		}
	}
	return count
}

// weights returns how many bytes each set can hold.
func (t *topology) weights() []float64 {
	var sets [][]*slot
	for _, s := range t.sets {
		sets = append(sets, s.slots)
	}
	return fill(sets, func(d *slot) int64 { return d.Capacity })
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
