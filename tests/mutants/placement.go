package mutants

// rebalancing holds the bugs in the layout and in its execution.
var rebalancing = []mutant{
	one("a move is canceled without unsealing its source", "./shards/placement TestPhasesOfAMove",
		"shards/placement/layout.go", "m.Phase == Copying && to == Canceled", "m.Active() && to == Canceled"),
	one("a move finishes without an activation", "./shards/placement TestPhasesOfAMove",
		"shards/placement/layout.go", "m.Phase == Activating && to == Done", "m.Active() && to == Done"),
	one("a shard is in two moves", "./shards/placement TestJoinDuringMove",
		"shards/placement/moves.go", "return !m.busy[sub] && ", "return "),
	one("the namespace loses replicas with the data", "./shards/placement TestFewerReplicas",
		"shards/placement/plan.go", "\tp.protectNamespace()\n", ""),
	one("the only large shard moves", "./shards/placement TestLargeShardStays",
		"shards/placement/moves.go", "size <= smallBytes ||", "size >= 0 ||"),
	one("copies move one by one", "./shards/placement TestCopiesMoveTogether",
		"shards/placement/moves.go", " && !m.sharing[from] &&", " &&"),
	one("a new replica copies the shards that are leaving", "./shards/placement TestShardsLeaveBeforeReplicasChange",
		"shards/placement/plan.go", "\tm.postponeReplicas(l)\n", ""),
	one("the planner never learns the size of a shard's history", "./internal/node/rebalance TestUnderestimated",
		"internal/node/rebalance/mover.go", "r.Sizes[sub] = w.bytes", "_ = w"),
	one("replicas share a zone", "./shards/placement TestRandomChanges",
		"shards/placement/topology.go", "t.shared[level] = 1;", "t.shared[level] = size;"),
	one("a replica goes to a node without room", "./shards/placement TestLeaveSplitsLargeGroup",
		"shards/placement/topology.go", "s.bytes > 0 && s.bytes >= d.room() || ", ""),
	one("the only replica of a group is replaced", "./shards/placement TestLastReplicaIsKept",
		"shards/placement/plan.go", "return d != nil && !d.Lost", "return d != nil"),
	one("a node is lost as soon as it is down", "./internal/node/rebalance TestRebuildAfterDelay",
		"internal/node/rebalance/disks.go", "down && s.Monotonic-since >= s.RebuildAfter", "down && since >= 0"),
}
