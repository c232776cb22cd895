package mutants

// worstDays holds the bugs that show only when nodes and disks are lost for good, or while the keys are rotated.
var worstDays = []mutant{
	one("disaster: a disk that hangs counts as given up", disasters, "internal/node/rebalance/disks.go",
		"return r.diskOf(g).Abandoned", `return r.diskOf(g).Fault != ""`),
	one("disaster: a group waits for a disk that was given up", disasters, "internal/node/replicas/keeper.go",
		" && !slices.Contains(r.abandoned, n)", ""),
	one("disaster: the planner waits for a disk that was given up", disasters, "shards/placement/plan.go",
		"(d == nil || !d.Abandoned)", "(d == nil || d != nil)"),
	one("disaster: a recovery goes on without a copy of some files", disasters, "internal/node/datadir/recover.go",
		"if !slices.ContainsFunc(replicas, remains) {", "if len(replicas) < 0 {"),
	one("disaster: a recovery keeps the lost nodes in the configuration", disasters, "views/view.go",
		"func(p Peer) bool { return gone(p.Node) })", "func(p Peer) bool { return gone(p.Node) && len(lost) < 3 })"),
	one("disaster: a node offers a key that it has not stored", disasters, "internal/node/rotation/keeper.go",
		"err = k.store(seen, identity.Spare{Key: key, Purpose: purpose})",
		"k.spare = identity.Spare{Key: key, Purpose: purpose}\n\t\t\tk.host.SaveKeyState(datadir.KeyState{Ring: seen})"),
	one("disaster: a node that has missed a rotation never asks for it", disasters, "internal/node/rotation/catchup.go",
		"if k.doubted.Load() {", "if false {"),
	one("disaster: a node that has missed a rotation keeps its key", disasters, "internal/identity/ring.go",
		"n.Key, n.Made, n.Sealed = n.Handover.Key, r.Generation(), nil", "n.Made, n.Sealed, n.Old = r.Generation(), nil, nil"),
	one("disaster: the ring keeps a node that is lost", disasters, "internal/node/rotation/keeper.go",
		"\t\tr.Prune(k.host.Members())\n\t\treturn r.Advance", "\t\treturn r.Advance"),
}
