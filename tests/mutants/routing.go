package mutants

// routing holds the mutants of packages group and router.
var routing = []mutant{
	// Exactly once and in order (GR1, GR2, RT1).
	one("a repeated envelope takes effect again", groups, "shards/group/machine.go",
		"e.Incarnation == s.incarnation && e.Counter <= s.counter {", "false {"),
	one("a session forgets results that its origin lacks", groups, "shards/group/state.go",
		"s.results[0].counter < e.Oldest", "s.results[0].counter < e.Counter"),
	one("an operation ignores the epoch of its group", groups, "shards/group/machine.go", "e.Epoch != m.epoch || ", ""),
	one("a group applies operations on a subgroup that it does not own", groups, "shards/group/machine.go",
		" || getShard(w, m.id, sub).state != Owned {", " {"),
	one("the root group applies bare operations after a seal", groups, "shards/group/machine.go",
		"m.id != Root || m.epoch != 0 && !m.ResidentOp(sub, op)", "m.id != Root"),
	one("a stream overtakes its bare operations", groups, "shards/router/stream.go",
		"r.direct() != nil || r.bare.inFlight.Load() > 0", "r.direct() != nil"),
	one("a stream sends to two groups at once", groups, "shards/router/stream.go",
		"if s.sent > 0 && (c != s.conn || s.probing || !slices.Contains(s.groupLocked(c).owned, call.sub)) {",
		"if s.sent > 0 && (s.probing || !slices.Contains(s.groupLocked(c).owned, call.sub)) {"),

	// Causality (RT2).
	one("a stream switches groups without a sync", groups, "shards/router/stream.go",
		"\t\ts.syncDependenciesLocked()\n", ""),
	one("a remote read is no dependency", groups, "shards/router/conn.go",
		"r.Foreground().dependLocked(c, p.version)", ""),
	one("a local read is no dependency", groups, "shards/router/conn.go",
		"c.router.Foreground().dependLocked(c, p.Version)", ""),
	one("a gateway ignores the clock of a router", groups, "shards/router/session.go",
		"engine.Observe(q.clock)", "engine.Observe(0)"),

	// Reads (RT3, RT4, RT8).
	one("a gateway serves current reads of a sealed subgroup", groups, "shards/router/serve.go",
		"s.replica.State(q.sub) != group.Owned:", "!s.replica.State(q.sub).Readable():"),
	one("a change leaves its row in the cache", groups, "shards/router/conn.go", "r.cache.invalidate(change.Keys)", ""),
	one("a row is cached although it has changed since the read", groups, "shards/router/tracker.go",
		"unchanged = false", "_ = unchanged"),
	one("the observer hears of no remote change", groups, "shards/router/conn.go",
		"r.observer.Load().Applied(change.Sub, change.Origin, change.At, change.Op)", ""),
	one("the observer is not told of a new session", groups, "shards/router/conn.go",
		"c.router.reportUnknown(c.subgroups())", ""),
	one("the journal of a restarted replica claims to be complete", "./shards/router TestOldReadIsNotCached",
		"shards/group/replica.go", "m.journal.begin(engine.Progress().Time)", "m.journal.begin(0)"),
	one("a lease outlives its term", groups, "shards/router/lease.go", "q.sentAt+p.lease", "q.sentAt+9*p.lease"),

	// Durability (RT5).
	one("Sync skips the groups that the router depends on", groups, "shards/router/sync.go",
		"for _, c := range conns {", "for _, c := range conns[:0] {"),
	one("a new session does not check for lost versions", groups, "shards/router/conn.go",
		", version: c.unconfirmedLocked()", ""),
	one("a router outlives a deleted group that it depends on", groups, "shards/router/conn.go",
		"c.seen > c.durable || slices", "false && slices"),

	// Fences (GR3).
	one("a fenced mount goes on writing", groups, "shards/group/machine.go",
		" || uint64(e.Mount) <= getNumber(w, nodeKey(tableFence, e.Origin))", ""),

	// Moves (GR4, RT6).
	one("an import may follow a lost one", "./shards/group .", "shards/group/move.go", " || step.Seq > s.seq:", ":"),
	one("a move skips its last round", groups, "shards/router/move.go",
		"err := m.copyRound(ctx, true);", "err := ctx.Err();"),
	one("a move copies only the newest version of a row", groups, "shards/router/export.go",
		"return since > e.upTo\n", "return len(versions) == 0\n"),
	one("a move keeps a row whose tombstone was collected", groups, "shards/router/export.go",
		"e.upTo != 0 && upTo > e.upTo", "false"),
	one("a move leaves the locks behind", groups, "shards/router/export.go", "\tif last {", "\tif last && false {"),
	one("a move keeps its source from restarting", groups, "shards/router/router.go", "m.cancel()", "_ = m"),
	one("a move misplaces data", groups, "shards/group/move.go", "piece.Off+ref.Off", "ref.Off"),
	one("a reverted move leaves its source sealed", groups, "internal/node/rebalance/mover.go",
		"placement.Reverted, r.Unseal(ctx, move)", "placement.Reverted, nil"),
	one("a move is not activated", groups, "internal/node/rebalance/mover.go",
		"placement.Done, r.Activate(ctx, move)", "placement.Done, nil"),
	one("a delayed seal follows the revert", "./shards/group TestSource", "shards/group/move.go",
		"\ts.move = step.Move\n", ""),
	one("a delayed attempt follows the end of its move", "./shards/group TestDestination", "shards/group/move.go",
		"s.move, s.attempt = step.Move, math.MaxUint64", "s.move = step.Move"),
	one("a sealed source waits for a destination that is gone", groups, "shards/placement/plan.go",
		"m.Phase == Sealing && running <= all/2", "m.Phase == Sealing && running > all"),
	one("a move waits for a source that is gone", "./shards/placement TestMoveLosesASide",
		"shards/placement/plan.go", "p.Moves[i].Lost = sourceRemoved", "_ = i"),
	one("a move waits for an activation by a group that is gone", "./shards/placement TestMoveLosesASide",
		"shards/placement/plan.go", "m.Phase == Activating && p.removed(to)", "false"),
	one("a move goes on before its step is durable", groups, "shards/router/move.go",
		"if err == nil && lastOfView {", "if err == nil && lastOfView && false {"),
}
