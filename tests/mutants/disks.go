package mutants

// severalDisks are bugs in how a node uses several disks.
var severalDisks = []mutant{
	one("the replica on a failed disk is replaced while its group needs it", disks, "shards/arbiter/disk.go",
		"elsewhere && !member && !lastCopy", "elsewhere && !lastCopy"),
	one("a node goes back to an old replica although the new one is a member", disks, "shards/arbiter/disk.go",
		"p.Returned && !member && !useless", "p.Leftover || p.Returned"),
	one("a member on an overfull disk is replaced", disks, "shards/arbiter/disk.go",
		"case p.Works && elsewhere && !useless:", "case p.Overfull && elsewhere:\n\t\treturn Replace\n\tcase p.Works && elsewhere:"),
	one("a replica on a hung disk keeps its channel", disks, "internal/node/replicas/placer.go",
		"\t\ts.link.sever()\n\t\ts.cancel()\n", ""),
	one("a replica moves without leaving its group", disks, "internal/node/replicas/placer.go",
		"\t\tk.leave(ctx)\n", "\t\tk.stop()\n"),
	one("a replica that leaves forgets its rings", "./shards TestLeaveKeepsAcknowledgedOperation", "shards/leave.go",
		"opened > 0 && n.core", "opened > 1<<20 && n.core"),
	one("a node that is away loses the layout of its disks", "./shards/placement TestLostNodeKeepsItsDisks",
		"shards/placement/plan.go", "d.id.Node == n.ID && !d.Leaving", "d.id.Node == n.ID && d.id.Number == 0"),
	one("a rescue drops the former replicas", "./shards/placement TestRescueKeepsFormerReplicas",
		"shards/placement/plan.go", "slices.Concat(p.c.Actual[g.ID], former)", "slices.Concat(p.c.Actual[g.ID], former[:0])"),
	one("replicas share a machine", "./shards/placement TestCopiesAreOnDifferentMachines",
		"shards/placement/cluster.go", "cmp.Or(n.Machine, n.Host, own)", "own"),
}
