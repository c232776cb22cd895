package mutants

// authorization holds the bugs that would let a client exceed its grant, or fail within it.
var authorization = []mutant{
	one("a client chooses the members of a release", "./internal/fs/guard TestOperations",
		"internal/fs/guard/namespace_ops.go", "slices.Concat(members, op.Members)", "op.Members"),
	one("a hard link may come from outside the root", "./internal/fs/guard TestOperations",
		"internal/fs/guard/namespace_ops.go",
		"op.Footprint().Inodes()", "op.Footprint().Inodes()[:min(1, len(op.Footprint().Inodes()))]"),
	one("a clone may come from outside the root", "./internal/fs/guard TestOperations",
		"internal/fs/guard/data_ops.go", "err != nil && c.confined", "err != nil && false"),
	one("a client chooses its quota", "./internal/fs/guard TestQuota",
		"internal/fs/guard/data_ops.go", "WithAuthor(charged.Encode(),", "WithAuthor([]contents.Op{op, charged}[0].Encode(),"),
	one("a remembered link is believed after its removal", "./internal/fs/guard TestOpenFiles",
		"internal/fs/guard/reach.go", "l.dir, l.name)); ok {", "l.dir, l.name)); ok || true {"),
	one("a confined client sees the links outside", "./internal/fs/guard TestManyLinks",
		"internal/fs/guard/reads.go", "err := listable(row.Key)", "err := error(nil)"),
	one("a confined client chooses the end of a scan of links", "./internal/fs/guard TestReads",
		"internal/fs/guard/reads.go", "!bytes.Equal(q.End, to)", "to == nil"),
	one("an unlinked file forgets its directory", "./internal/fs/guard TestOpenFiles",
		"namespace/change.go", "Orphan{Dir: dir}.encode(), isNew", "Orphan{}.encode(), isNew"),
	one("a discarded timestamp proves reachability", "./internal/fs/guard TestHistory",
		"internal/fs/guard/reach.go", "!retained.Has(t)", "!retained.Has(t) && false"),
	one("a lagging gateway refuses for good", "./internal/fs/guard TestLaggingGateway",
		"internal/fs/guard/guard.go", "kind == errs.Stale || kind == errs.OverQuota", "kind == errs.OverQuota"),
	one("a client chooses the incarnation that a fence checks", "./shards/router TestGuardedOperations",
		"shards/router/gateway.go", "q.verb == verbSubmit && e.Mount != own", "false"),
}
