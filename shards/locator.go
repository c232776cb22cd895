package shards

import (
	"slices"

	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/shards/placement"
	"dfs/versionlog/record"
)

// locator knows which data belongs on this node, and which peers to ask for the rest.
type locator struct {
	*env
	current placement.Table // placement in the last installed view
	target  placement.Table // placement in the view that this node is fetching for
}

// sources returns the peers to ask for a shard's data: its replicas, in an order that differs by
// shard to spread the load, and then all other connected peers.
func (l *locator) sources(sub ids.Subgroup) []ids.NodeID {
	var replicas, others []ids.NodeID
	for _, p := range l.peers() {
		if l.target.Stores(p, sub) || l.current.Stores(p, sub) {
			replicas = append(replicas, p)
		} else {
			others = append(others, p)
		}
	}
	placement.SortByWeight(replicas, sub)
	return append(replicas, others...)
}

// allDenied reports whether denied includes every other replica of a shard, connected or not.
func (l *locator) allDenied(sub ids.Subgroup, denied []ids.NodeID) bool {
	return !slices.ContainsFunc(l.current.Replicas(sub), func(p ids.NodeID) bool {
		return p != l.cfg.Self.Node && !slices.Contains(denied, p)
	})
}

// localForm returns r as this node logs it under t: without its data, unless it is a replica.
func (l *locator) localForm(t placement.Table, r record.Record) record.Record {
	if t.Everywhere() || r.DataLen() == 0 || t.Stores(l.cfg.Self.Node, r.Subgroup()) {
		return r
	}
	return r.WithoutData()
}

// localShards returns the subgroups whose data t assigns to this node.
func (l *locator) localShards(t placement.Table) wire.SubgroupSet {
	set := wire.NewSubgroupSet(l.cfg.subgroups())
	for sub := range l.cfg.subgroups() {
		if t.Stores(l.cfg.Self.Node, ids.Subgroup(sub)) {
			set.Add(ids.Subgroup(sub))
		}
	}
	return set
}

// replicaSets returns the replicas among nodes of each data shard, starting with shard 1.
func (l *locator) replicaSets(nodes []ids.NodeID) [][]ids.NodeID {
	sets := make([][]ids.NodeID, l.cfg.Shards)
	for s := range sets {
		sets[s] = placement.ReplicasOf(nodes, ids.Subgroup(s+1), l.cfg.Replicas)
	}
	return sets
}
