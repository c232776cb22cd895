package placement

import (
	"cmp"
	"encoding/binary"
	"hash/fnv"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Cluster is the input of Plan. Sizes are in bytes.
type Cluster struct {
	Now      hlc.Timestamp
	Born     hlc.Timestamp // timestamp of the cluster's first operation
	Shards   int           // number of data shards
	Replicas int           // replica count with which the cluster was created
	Nodes    []Node        // the configured nodes, by ascending ID

	// Sizes estimates each subgroup with its history. A missing subgroup is empty.
	Sizes map[ids.Subgroup]int64
	// Stored has the size of each group's log, if known. It is less than the sum of the group's Sizes if
	// its files share much data.
	Stored map[ids.Group]int64
	// Actual lists the configured replicas of each group that has started.
	Actual map[ids.Group][]ids.NodeID
	// Former lists the nodes that a takeover has dropped from Actual, and that still have an
	// out-of-date replica from which the group can continue.
	Former map[ids.Group][]ids.NodeID
}

// A Node is one configured node.
type Node struct {
	ID       ids.NodeID
	Zone     string // failure domain; a node without one is a domain of its own
	Capacity int64  // space for dfs, used or free; it should change rarely
	Free     int64  // space for new data

	Down    bool // not running: it keeps its replicas and gains none
	Lost    bool // down for so long that other nodes take its replicas
	Leaving bool // other nodes take its replicas
}

// Wanted returns the number of copies of data that the operator has asked for.
func (c Cluster) Wanted(l Layout) int { return cmp.Or(l.Replicas, c.Replicas) }

// namespaceReplicas returns the size of the namespace's group for a replica count.
func namespaceReplicas(replicas int) int {
	if replicas > 3 {
		return 5
	}
	return 3
}

// basis hashes the inputs that decide which groups are best.
func (c Cluster) basis(replicas int) uint64 {
	h := fnv.New64a()
	for _, n := range c.Nodes {
		// Writing these types to a hash cannot fail.
		_ = binary.Write(h, binary.LittleEndian, []int64{int64(replicas), int64(n.ID), n.Capacity})
		_ = binary.Write(h, binary.LittleEndian, []bool{n.Down, n.Lost, n.Leaving})
		_, _ = h.Write([]byte(n.Zone))
	}
	return h.Sum64()
}

// Settled reports whether no rebalancing is under way or outstanding in l.
func (c Cluster) Settled(l Layout) bool {
	for _, g := range l.Groups {
		if !slices.Equal(g.Nodes, c.Actual[g.ID]) || g.Next != nil || g.Retired && slices.Contains(l.Owner, g.ID) ||
			g.Dedicated && slices.Contains(l.Owner[1:], g.ID) {
			return false
		}
	}
	p := newPlanner(l, c)
	return l.Planned() && len(l.Moves) == 0 && l.Basis == c.basis(p.replicas)
}

// Holding returns the groups of which a node is a wanted or actual replica.
func (c Cluster) Holding(l Layout, node ids.NodeID) []ids.Group {
	var groups []ids.Group
	for _, g := range l.Groups {
		if slices.Contains(g.Nodes, node) || slices.Contains(c.Actual[g.ID], node) {
			groups = append(groups, g.ID)
		}
	}
	return groups
}

// OnlyOn returns the groups that own subgroups and have no replica in the cluster other than node.
func (c Cluster) OnlyOn(l Layout, node ids.NodeID) []ids.Group {
	var groups []ids.Group
	for _, g := range l.Groups {
		actual := c.Actual[g.ID]
		other := func(n Node) bool { return n.ID != node && slices.Contains(actual, n.ID) }
		if slices.Contains(l.Owner, g.ID) && slices.Contains(actual, node) && !slices.ContainsFunc(c.Nodes, other) {
			groups = append(groups, g.ID)
		}
	}
	return groups
}

// Without returns the cluster after the removal of a node.
func (c Cluster) Without(node ids.NodeID) Cluster {
	c.Nodes = slices.DeleteFunc(slices.Clone(c.Nodes), func(n Node) bool { return n.ID == node })
	return c
}

// Usage returns how much data the cluster has, and how much it can hold once it is rebalanced.
// Both count one copy.
func (c Cluster) Usage(l Layout) (data, capacity int64) {
	p := newPlanner(Plan(l, c).eventual(), c)
	for _, bytes := range newPlanner(Layout{Owner: l.Owner}, c).bytes {
		data += bytes
	}
	return max(data-c.Sizes[ids.Namespace], 0), int64(p.current().usable())
}

// fill shares the space of nodes among replica sets by progressive filling (Bertsekas and Gallager,
// Data Networks): all sets grow at the same rate, and each stops when one of its nodes is full. It
// returns the size of each set. Negative space counts as none.
func fill(sets [][]ids.NodeID, space func(ids.NodeID) int64) []float64 {
	type disk struct {
		left    float64
		growing int // sets that still grow on it
	}
	byNode, disks := map[ids.NodeID]*disk{}, make([][]*disk, len(sets))
	var growing []int
	for i, set := range sets {
		for _, n := range set {
			if byNode[n] == nil {
				byNode[n] = &disk{left: float64(max(space(n), 0))}
			}
			byNode[n].growing++
			disks[i] = append(disks[i], byNode[n])
		}
		if len(set) > 0 {
			growing = append(growing, i)
		}
	}
	sizes := make([]float64, len(sets))
	for len(growing) > 0 {
		first, level := -1, 0.0 // the set that stops next, and its size
		for j, i := range growing {
			for _, d := range disks[i] {
				if share := d.left / float64(d.growing); first < 0 || share < level {
					first, level = j, share
				}
			}
		}
		sizes[growing[first]] = max(level, 0)
		for _, d := range disks[growing[first]] {
			d.left -= level
			d.growing--
		}
		growing = slices.Delete(growing, first, first+1)
	}
	return sizes
}

func sum(values []float64) (total float64) {
	for _, v := range values {
		total += v
	}
	return total
}
