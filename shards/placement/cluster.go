package placement

import (
	"cmp"
	"fmt"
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
	// its files share much data, or are compressed.
	Stored map[ids.Group]int64
	// Saved has what compression saves in each group's log. A move carries the data uncompressed.
	Saved map[ids.Group]int64
	// Actual lists the configured replicas of each group that has started.
	Actual map[ids.Group][]ids.NodeID
	// Members lists those of Actual that are in the group's view, and so have all its data.
	Members map[ids.Group][]ids.NodeID
	// Former lists the nodes that a takeover has dropped from Actual, and that still have an
	// out-of-date replica from which the group can continue.
	Former map[ids.Group][]ids.NodeID
	// Failing has the IDs of the moves whose last attempt has failed.
	Failing map[uint64]bool
}

// A Node is one configured node.
type Node struct {
	ID    ids.NodeID
	Disks []Disk // by ascending number, from 0

	// The failure domains, from the widest. Nodes without a zone are apart unless they share a machine.
	// A node with none of these is a domain of its own.
	Zone    string // as the operator has named it
	Machine string // identifies the installation of the operating system
	Host    string // of the address at which the other nodes reach it

	Condition // applies to all its disks
}

// A Condition says whether a node or a disk can have replicas.
type Condition struct {
	Down    bool // not running: it keeps its replicas and gains none
	Lost    bool // down for so long that others take its replicas
	Leaving bool // others take its replicas
}

// A Disk is one disk of a node.
type Disk struct {
	Number   ids.Disk
	Capacity int64       // space for dfs, used or free; it should change rarely
	Free     int64       // space for new data
	Groups   []ids.Group // of which it has the node's replica

	// Overfull says that the disk is so far into its reserve that its replicas cannot run, or soon will not.
	Overfull bool

	Condition
	// Abandoned says that the operator has given up the replicas on the disk, like those of a node that
	// was removed. Such a disk is lost and leaving too.
	Abandoned bool
}

// A DiskID names a disk in the cluster.
type DiskID struct {
	Node   ids.NodeID
	Number ids.Disk
}

const domainLevels = 3

// domains names the failure domains of a node, from the widest. Each lies within the one before.
type domains [domainLevels]string

func (c Cluster) domains(n Node) domains {
	for _, first := range c.Nodes { // containers with one address may each have their own Machine
		if n.Host != "" && first.Host == n.Host {
			n.Machine = first.Machine
			break
		}
	}
	own := fmt.Sprint("node ", n.ID)
	machine := cmp.Or(n.Machine, n.Host, own)
	zone := cmp.Or(n.Zone, "machine "+machine)
	return domains{zone, zone + "/" + machine, zone + "/" + machine + "/" + cmp.Or(n.Host, own)}
}

// Locate returns the disk on which a node has its replica of a group, or else the one on which it should
// have it. ok is false if the cluster has no such node or disk.
func (c Cluster) Locate(g Group, node ids.NodeID) (d Disk, ok bool) {
	i, ok := slices.BinarySearchFunc(c.Nodes, node, func(n Node, id ids.NodeID) int { return cmp.Compare(n.ID, id) })
	if !ok {
		return d, false
	}
	n := c.Nodes[i]
	i = slices.IndexFunc(n.Disks, func(d Disk) bool { return slices.Contains(d.Groups, g.ID) })
	if i < 0 {
		i = slices.IndexFunc(n.Disks, func(d Disk) bool { return d.Number == g.Disks[node] })
	}
	if i < 0 {
		return d, false
	}
	return n.disk(i), true
}

// disk returns the disk at an index, with the condition that follows from that of the node.
func (n Node) disk(i int) Disk {
	d := n.Disks[i]
	d.Lost = d.Lost || n.Lost || d.Abandoned
	d.Down = d.Down || n.Down || d.Lost
	d.Leaving = d.Leaving || n.Leaving || d.Abandoned
	return d
}

// InPlace reports whether a group has its wanted replicas, each on the wanted disk.
func (c Cluster) InPlace(g Group) bool {
	return slices.Equal(g.Nodes, c.Actual[g.ID]) && !slices.ContainsFunc(g.Nodes, func(n ids.NodeID) bool {
		d, ok := c.Locate(g, n)
		return ok && d.Number != g.Disks[n]
	})
}

// Wanted returns the number of copies of data that the operator has asked for.
func (c Cluster) Wanted(l Layout) int { return cmp.Or(l.Replicas, c.Replicas) }

// Due returns how many copies the files of a group should have: as many as the operator has asked for, unless the
// cluster has never had that many.
//
// The group's wanted replicas do not tell. The planner makes do with the nodes and disks that
// exist, so a cluster of three that loses a node looks like one that has only grown to two.
func (c Cluster) Due(l Layout, g Group) int {
	due := min(c.Wanted(l), l.MostCopies())
	if g.Dedicated {
		return min(due, namespaceReplicas(c.Wanted(l)))
	}
	return due
}

// namespaceReplicas returns the size of the namespace's group for a replica count.
func namespaceReplicas(replicas int) int {
	if replicas > 3 {
		return 5
	}
	return 3
}

// Settled reports whether no rebalancing is under way or outstanding in l.
func (c Cluster) Settled(l Layout) bool {
	for _, g := range l.Groups {
		if !c.InPlace(g) || g.Next != nil || g.Retired && slices.Contains(l.Owner, g.ID) ||
			g.Dedicated && slices.Contains(l.Owner[1:], g.ID) {
			return false
		}
	}
	// Only the next plan has the moves into a group that has just started, and those that follow a finished batch.
	return l.Planned() && len(l.Moves) == 0 && l.Basis == newPlanner(l, c).basis() && len(Plan(l, c).Moves) == 0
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

// WithoutDisk returns the cluster after the removal of a disk has begun.
func (c Cluster) WithoutDisk(id DiskID) Cluster {
	c.Nodes = slices.Clone(c.Nodes)
	for i, n := range c.Nodes {
		c.Nodes[i].Disks = slices.Clone(n.Disks)
		for j, d := range n.Disks {
			c.Nodes[i].Disks[j].Leaving = d.Leaving || id == DiskID{n.ID, d.Number}
		}
	}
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

// fill shares the space of disks among replica sets by progressive filling (Bertsekas and Gallager,
// Data Networks): all sets grow at the same rate, and each stops when one of its disks is full. It
// returns the size of each set. Negative space counts as none.
func fill[D comparable](sets [][]D, space func(D) int64) []float64 {
	type disk struct {
		left    float64
		growing int // sets that still grow on it
	}
	byID := map[D]*disk{}
	disks := make([][]*disk, len(sets))
	var growing []int
	for i, set := range sets {
		for _, n := range set {
			if byID[n] == nil {
				byID[n] = &disk{left: float64(max(space(n), 0))}
			}
			byID[n].growing++
			disks[i] = append(disks[i], byID[n])
		}
		if len(set) > 0 {
			growing = append(growing, i)
		}
	}
	sizes := make([]float64, len(sets))
	for len(growing) > 0 {
		// the set that stops next, and its size
		first := -1
		level := 0.0
		for j, i := range growing {
			for _, d := range disks[i] {
				if share := d.left / float64(d.growing); first < 0 || share < level {
					first = j
					level = share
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
