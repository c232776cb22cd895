package mutants

// hubTest names tests of package hub.
func hubTest(pattern string) string { return "./internal/streams/hub " + pattern }

const hubDir = "internal/streams/hub/"

// hubs holds the mutants of package hub, and of what the engine and the router do for streams.
var hubs = []mutant{
	// The engine and the filesystem's machine (G11, G17, FM2).
	one("volatile data is logged", hubTest("TestVolatileStream"), "shards/apply.go",
		"logged[i] = r.AsReclaimed()", "logged[i] = r"),
	one("data is collected before its Trim is durable", hubTest("TestGarbageCollection"), "shards/gc/run.go",
		"v.Until > g.Durable || ", ""),
	one("trimmed entries count as history", hubTest("TestGarbageCollection"), "internal/fs/fsmachine/machine.go",
		"(streams.IsKey(v.Key) || contents.IsLossKey(v.Key))", "contents.IsLossKey(v.Key)"),
	one("a mount hears of streams", hubTest("TestMountsHearNothing"), "shards/group/replica.go",
		" && !r.machine.IsMessage(sub, op) {", " {"),
	one("a remote mount hears of streams", hubTest("TestMountsHearNothing"), "shards/group/machine.go",
		"case m.IsMessage(sub, op):", "case false:"),
	one("a move misses the entries that arrive meanwhile", objects, "shards/group/machine.go",
		"m.journal.markDirty(sub, at, recorder.keys)", ""),

	// Causality (HB3).
	one("a visit is no dependency", hubTest("TestCausality"), "shards/router/programs.go",
		"r.Programs().dependLocked(c, p.Visible)", ""),
	one("a visit does not advance the clock", hubTest("TestCausality"), "shards/router/programs.go",
		"r.Observe(p.Time)", ""),
	one("a remote query is no dependency", hubTest("TestCausality"), "shards/router/conn.go",
		"r.Programs().dependLocked(c, p.Version)", ""),
	one("a call carries no dependency", hubTest("TestCausality"), "shards/router/node_call.go",
		"max(g.depends, d.Version)", "g.depends"),
	one("a handler answers a call on a later link", "./internal/rpc TestLateHandlerIsIgnored", "internal/rpc/calls.go",
		"c.incoming[call.ID] != call", "c.incoming[call.ID] == nil"),
	one("a call carries no clock", hubTest("TestCausality"), "shards/router/node_call.go", "r.Observe(m.Clock)", ""),
	one("the loss of what a caller has seen goes unnoticed", hubTest("TestLostCause"), "shards/router/conn.go",
		"case max(c.seen, c.adopted) > c.durable:", "case c.seen > c.durable:"),
	one("programs share the lane of the mount", hubTest("TestCausality"), "shards/router/programs.go",
		"&r.lanes[wire.ProgramsLane]", "&r.lanes[wire.ForegroundLane]"),

	// Reading (HB1, HB2, HB4).
	one("the head comes from a replica that lags", objects, hubDir+"visit.go",
		"\t\terr = v.barrier()\n", ""),
	one("a replica that lags calls a position stale", hubTest("TestReadDuringDelivery"), hubDir+"read.go",
		"barriers == 2", "barriers == 0"),
	one("a page skips entries", hubTest("TestTailGap"), hubDir+"read.go", "e.Prev != p.end || ", ""),
	one("a tail keeps the entries that a crash has lost", hubTest("TestLostTail"), hubDir+"tail.go",
		"(!t.volatile || !b.durable())", "!t.volatile"),
	one("a tail keeps trimmed entries", hubTest("TestSnapshotAndTrim"), hubDir+"tail.go",
		" || op.Code == streams.Trim && !volatile", ""),
	one("a node is asked only once for an entry", hubTest("TestFetchAgain"), hubDir+"fetch.go",
		"round < fetchRounds", "round < 1"),
	one("Sync confirms a lost position", hubTest("TestPersistentStream"), hubDir+"visit.go",
		"q.kind == querySync && !streams.Contains(v.rows(), q.stream, q.at)", "false"),

	// Members and limits (HB5, HB7).
	one("Join finds dead members", hubTest("TestEvictionBeforeOperation"), hubDir+"submit.go",
		"code == streams.Join || code == streams.Delete", "code == streams.Delete"),
	one("the members of a restarted node stay", hubTest("TestEviction$"), hubDir+"evict.go",
		"(i < 0 || h.view[i].Incarnation > m.Incarnation)", "i < 0"),
	one("a late Join of a dead node stays", hubTest("TestEviction$"), hubDir+"tail.go", "h.sweepIfDead(op.Member)", ""),
	one("programs fill the ring", hubTest("TestWindowAndClose"), hubDir+"submit.go",
		"size == 0 || w.bytes < windowBytes", "true"),
}
