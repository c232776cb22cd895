package shards

import (
	"dfs/internal/leaf/ids"
	"dfs/shards/placement"
)

// A Layout assigns subgroups to groups, each of which has one total order. It depends only on the
// number of data shards, so all members compute the same one.
type Layout struct {
	Groups []GroupLayout
}

// GroupLayout lists the subgroups of one group.
type GroupLayout struct {
	Subgroups []ids.Subgroup
}

// NewLayout puts subgroup 0 and the data shards into a single group, because every member applies
// every operation. Package placement decides separately where data is stored.
func NewLayout(shards int) Layout {
	subs := make([]ids.Subgroup, 0, shards+1)
	for s := range shards + 1 {
		subs = append(subs, ids.Subgroup(s))
	}
	return Layout{Groups: []GroupLayout{{Subgroups: subs}}}
}

// ShardOf maps an object ID to a data shard in [1, n]. See ids.ShardOf.
func ShardOf(ino ids.Ino, n int) ids.Subgroup { return ids.ShardOf(ino, n) }

// ReplicasOf returns the nodes that store a shard's data (G8). See placement.ReplicasOf.
func ReplicasOf(nodes []ids.NodeID, shard ids.Subgroup, replicas int) []ids.NodeID {
	return placement.ReplicasOf(nodes, shard, replicas)
}

// DataShard returns the subgroup that holds an object.
func (n *Node) DataShard(ino ids.Ino) ids.Subgroup { return ShardOf(ino, n.cfg.Shards) }

// DataShards returns the number of data shards, whose subgroups are numbered from 1.
func (n *Node) DataShards() int { return n.cfg.Shards }
