package mutants

// directRules holds mutants of router, vfs and kcache that a direct test of one rule catches.
var directRules = []mutant{
	one("a lane keeps the caller's buffer", "./shards/router TestRepetitionHasTheOriginalData",
		"shards/router/lane.go", "bytes.Clone(data)", "data"),
	one("a lane takes any amount of data", "./shards/router TestLaneIsBounded",
		"shards/router/lane.go", "s.bytes >= laneBytes || ", ""),
	one("a deferred operation times out", "./shards/router TestDeferredOperationOutlastsTimeout",
		"shards/router/lane.go", "!c.deferred || s.router.Err() != nil", "true"),
	one("Submit ignores the option Parallel", "./shards/router TestParallelWriteIsDurable",
		"shards/router/lane.go", "if opts.Parallel {", "if false {"),
	one("the cancellation of a call is ignored", "./shards/router TestAbandonedHandlerEnds",
		"shards/router/node_call.go", "calls.Cancel(m.id)", ""),
	one("a handle checks the flags only once", "./internal/fs/vfs TestImmutableFlagStopsOpenHandle",
		"internal/fs/vfs/rules.go", "h.ruleChanges.Load() == changes", "h.ruleChanges.Load() != 0"),
	one("a file stays known as unprivileged", "./internal/fs/vfs TestWriteClearsNewSetuidBit",
		"internal/fs/vfs/rules.go", "unprivilegedAt.Load() == names+1", "unprivilegedAt.Load() != 0"),
	one("a recall leaves the batch of writes", "./internal/fs/vfs TestReaderSeesBufferedWrites",
		"internal/fs/vfs/rights.go", "return f.drainBuffered()", "return nil"),
	one("a truncation refreshes no other kernel", "./internal/fs/vfs TestChangeAwaitsReadersKernel",
		"internal/fs/vfs/rights.go", "return s.rights.AfterTruncate(scopeOf(ctx), f)", "return nil"),
	one("a mount ends before its queue is applied", "./internal/fs/vfs TestQueueIsDrained",
		"internal/fs/vfs/fs.go", "fs.leases.Drain(draining)", "draining.Err()"),
	one("the recall for a truncation goes around a write", "./fusefs/internal/kcache TestRefreshBesideLocalChange",
		"fusefs/internal/kcache/recalls.go", "!truncated || n.file()", "true || n.file()"),
	one("a shared page is written back whole", "./fusefs/internal/kcache TestWritebackKeepsRemoteBytes",
		"fusefs/internal/kcache/page_merger.go", "err = c.submitDiff(ctx, n, w)", "err = whole()"),
}
