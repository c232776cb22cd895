package mutants

// worstDays holds the bugs that show only when nodes and disks are lost for good, or while the keys are rotated.
var worstDays = []mutant{
	one("disaster: a disk that hangs counts as given up", disasters, "internal/node/rebalance/disks.go",
		"return r.diskOf(g).Abandoned", `return r.diskOf(g).Fault != ""`),
	one("disaster: a group waits for a disk that was given up", disasters, "internal/node/replicas/placer.go",
		" && !slices.Contains(r.abandoned, n)", ""),
	one("disaster: the planner waits for a disk that was given up", "./shards/placement TestLastReplicaWaits",
		"shards/placement/plan.go", "(d == nil || !d.Abandoned)", "(d == nil || d != nil)"),
	one("disaster: a recovery keeps the lost nodes in the configuration", disasters, "views/view.go",
		"func(p Peer) bool { return gone(p.Node) })", "func(p Peer) bool { return gone(p.Node) && len(lost) < 3 })"),
	one("disaster: a recovery repeats the views of a log that is ahead", "./internal/node/datadir TestRecoveredView",
		"internal/node/datadir/recover.go", "max(state.View.ID, last.View())", "max(state.View.ID, 0*last.View())"),
	one("disaster: a group that has a log is founded again", "./tests/sim/groups TestRecoveryOfGroupThatHadNotFormed",
		"shards/arbiter/evidence.go", "if e.Epoch != r.Epoch {", "if e.Epoch != r.Epoch || r.View == 0 {"),
	one("disaster: a former member takes over beside a longer log", "./tests/sim/groups TestRecoveryOfFormerMember",
		"shards/arbiter/evidence.go", "if e.Epoch != r.Epoch {", "if e.Epoch != r.Epoch || r.View > 0 {"),
	one("disaster: the registry keeps a lower count of skips", "./tests/sim/groups TestRecoveryOfSkippedFence",
		"shards/registry/fences.go", "known >= fence.Mount {", "known >= fence.Mount || fence.Origin == group.SkipCounter {"),
	one("disaster: a client gets a forgotten incarnation again", "./internal/node/clients TestReserve",
		"internal/node/clients/mounts.go", "r.Incarnation = incarnation\n", ""),
	one("a node sends under an incarnation that the root group lacks", wipes, "shards/router/router.go",
		"r.unclaimed = cfg.MustClaim", "r.unclaimed = false"),
	one("disaster: a node forgets the key that it has offered", disasters, "internal/node/rotation/rotator.go",
		"spare: cfg.State.Spare,", ""),
	one("disaster: a node that has missed a rotation never asks for it", disasters, "internal/node/rotation/catchup.go",
		"if k.doubted.Load() {", "if false {"),
	one("disaster: a node that has missed a rotation keeps its key", disasters, "internal/identity/ring.go",
		"n.Old = n.Key\n\t\tn.Handover = NewOffer(node, spare.Key, key)\n\t\tn.Key = n.Handover.Key\n"+
			"\t\tn.Made = r.Generation()\n\t\tn.Sealed = nil",
		"n.Old, n.Handover = n.Key, NewOffer(node, spare.Key, key)\n"+
			"\t\tn.Made, n.Sealed, n.Old = r.Generation(), nil, nil"),
	one("disaster: the ring keeps a node that is lost", disasters, "internal/node/rotation/rotator.go",
		"\t\tr.Prune(k.host.Members())\n\t\treturn r.Advance", "\t\treturn r.Advance"),
}
