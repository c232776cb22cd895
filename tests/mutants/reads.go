package mutants

// reading holds the bugs that take a failed read for an absent row, or that overlook a change.
var reading = []mutant{
	one("a failed read of remote rows goes unnoticed", "./shards/router TestFailedReads",
		"shards/router/read.go", "v.scope.Fail(err)", ""),
	one("a failed read does not stop submissions", "./internal/fs/vfs TestFailedReadStopsSubmissions",
		"internal/fs/vfs/operations.go", "err := state.ReadErr(ctx); err != nil", "err := state.ReadErr(ctx); false"),
	one("a failed read leaves permissions in the cache", "./internal/fs/history TestEveryReadMayFail",
		"internal/fs/history/rules.go", "err := index.Outcome(ctx, err); err != nil", "err != nil"),
	one("a failed read does not change the reply", "./fusefs TestFailedReadIsNeverAnAnswer",
		"fusefs/request.go", `*code = f.toStatus("read", err)`, ""),
	one("a failed read decides a client's request", "./internal/fs/guard TestFailedReadDecidesNothing",
		"internal/fs/guard/guard.go", "return shown, c.outcome(err)", "return shown, err"),
	one("the footprint of a link omits the file", "./namespace TestRandomPrograms",
		"namespace/footprint.go", "o.Name}}, Attrs:", "o.Name}}, Read:"),
	one("a sweep deletes the value that has replaced a tombstone", "./namespace TestRenameDuringSweep",
		"internal/index/sweep.go", " && s.isTombstone(s.deleted)", ""),
}
