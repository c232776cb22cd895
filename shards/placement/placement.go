package placement

import (
	"cmp"
	"maps"
	"slices"

	"dfs/internal/leaf/ids"
)

// ReplicasOf returns the min(replicas, len(nodes)) nodes that store a shard's data, in ascending
// order. Subgroup 0 has no data and is replicated on all nodes.
func ReplicasOf(nodes []ids.NodeID, shard ids.Subgroup, replicas int) []ids.NodeID {
	set := slices.Clone(nodes)
	if shard != ids.Namespace && len(nodes) > replicas {
		SortByWeight(set, shard)
		set = set[:replicas]
	}
	slices.Sort(set)
	return set
}

// SortByWeight sorts nodes by their weight for a shard, heaviest first.
func SortByWeight(nodes []ids.NodeID, shard ids.Subgroup) {
	slices.SortFunc(nodes, func(a, b ids.NodeID) int {
		return cmp.Or(cmp.Compare(weight(b, shard), weight(a, shard)), cmp.Compare(a, b))
	})
}

// weight hashes a node and a shard with the finalizer of SplitMix64 (Steele, Lea and Flood, Fast
// Splittable Pseudorandom Number Generators, 2014).
func weight(node ids.NodeID, shard ids.Subgroup) uint64 {
	x := uint64(node)<<16 | uint64(shard)
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// A Table is an immutable assignment of shards to nodes. The zero Table assigns nothing.
type Table struct {
	everywhere bool
	stores     map[ids.NodeID][]bool // indexed by subgroup
}

// New returns the union of the placements of subgroups 0 to shards on each of nodeSets. During
// rebalancing there are two sets, the old and the new. With no sets, every node stores everything.
func New(nodeSets [][]ids.NodeID, shards, replicas int) Table {
	t := Table{everywhere: true, stores: map[ids.NodeID][]bool{}}
	for _, nodes := range nodeSets {
		t.everywhere = t.everywhere && len(nodes) <= replicas
		for s := range shards + 1 {
			for _, n := range ReplicasOf(nodes, ids.Subgroup(s), replicas) {
				if t.stores[n] == nil {
					t.stores[n] = make([]bool, shards+1)
				}
				t.stores[n][s] = true
			}
		}
	}
	return t
}

// Everywhere reports whether every node stores all data.
func (t Table) Everywhere() bool { return t.everywhere }

// Stores reports whether the data of sub is assigned to node.
func (t Table) Stores(node ids.NodeID, sub ids.Subgroup) bool {
	stores := t.stores[node]
	return t.everywhere || int(sub) < len(stores) && stores[sub]
}

// Replicas returns the nodes to which the data of sub is assigned, in ascending order.
func (t Table) Replicas(sub ids.Subgroup) []ids.NodeID {
	nodes := slices.Sorted(maps.Keys(t.stores))
	return slices.DeleteFunc(nodes, func(n ids.NodeID) bool { return !t.Stores(n, sub) })
}
