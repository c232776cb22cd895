package mutants

const leaseTest, storeTests = "./shards/router TestLease", "./internal/fs/fsstore Test"

// nonMembers holds the bugs in the leases, fences and snapshots of mounts that span groups.
var nonMembers = []mutant{
	one("an operation does not wait for the leases of non-members", leaseTest, "shards/router/lease.go",
		"g.cfg.Sleep(wait)", "_ = wait"),
	one("a lease hides its holder's own operations", leaseTest, "shards/router/conn.go",
		"q.verb == verbSubmit || q.verb == verbReadLatest {", "q.verb == verbReadLatest {"),
	one("a lock is taken without a fence", storeTests, "internal/fs/fsstore/submit.go",
		"return s.Cluster.Fence(ctx, holder, incarnation)", "return nil"),
	one("a snapshot ignores groups whose clocks are ahead", storeTests, "internal/fs/fsstore/submit.go",
		"_ = s.AwaitLatest(ctx, sub)", "_ = sub"),
	one("a snapshot ignores groups whose clocks are behind", storeTests, "internal/fs/fsstore/submit.go",
		"s.settleSnapshot(ctx, c)", "_ = c"),
}
