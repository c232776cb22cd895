package mutants

const (
	rightsTest       = "./internal/fs/rights "
	rightsLateGo     = "internal/fs/rights/late.go"
	amendGo          = "shards/router/amend.go"
	rightsGo         = "internal/fs/rights/sharer.go"
	rightsExchangeGo = "internal/fs/rights/exchange.go"
	rightsRecallsGo  = "internal/fs/rights/recalls.go"
	rightsUpkeepGo   = "internal/fs/rights/upkeep.go"
	rightsTableGo    = "namespace/rights_table.go"
	rightsOpsGo      = "namespace/rights_ops.go"
)

// fileRights holds a bug for each rule of the rights to files.
var fileRights = []mutant{
	// The namespace (T18).
	one("rights: a creator uses a grant that it has since returned", sharers, rightsGo,
		"if shared || recalled {", "if shared && recalled && false {"),
	one("rights: a creator gets a file that another mount's rights cover", "./namespace TestRightsOfCreator",
		rightsTableGo, "alone || conflicts || ", "alone || conflicts && false || "),
	one("rights: a use recalls no privilege", sharers, rightsOpsGo, "q.Uses.Excludes() | q.Outdated", "q.Outdated"),
	one("rights: a privilege is granted beside a use", sharers, rightsTableGo,
		"Privileges &^ rightsOfOthers(t.covering(q.File), self).Excludes()", "Privileges"),
	one("rights: a writer gets a directory in which others have files", sharers, rightsTableGo,
		"inDir == 0 &&", "inDir&Uses == 0 &&"),
	one("rights: a reader gets a directory in which others write", sharers, rightsTableGo,
		"inDir&(Privileges|writesSome) == 0", "inDir&Privileges == 0"),
	one("rights: a file grows behind a cached size", sharers, "namespace/rights.go",
		"return MayResize | MayBuffer", "return MayBuffer"),
	one("rights: stat overlooks the writer of a single file", rightsTest+"TestStatRecallsSingleFile", "namespace/rights.go",
		"others&mark != 0", "others&mark == 0"),
	one("rights: a hostile reader is never banned", rightsTest+"TestHostileReader", rightsTableGo,
		"t.now + hlc.Timestamp(LeaseBan)", "t.now"),
	one("rights: a slow writer is revoked", rightsTest+"TestDrainingWriter", rightsOpsGo, "recent || o.Stalled", "o.Stalled"),
	one("rights: a slow writer is never banned", rightsTest+"TestDrainingWriter", rightsOpsGo, "t.charge(r)", ""),
	one("rights: a pausing reader is revoked", rightsTest+"TestPausingReader", rightsOpsGo, "s.pausedAt = t.now", ""),
	one("rights: a reader may say that it is draining", rightsTest+"TestHostileReader", rightsOpsGo,
		"recent && o.Stalled", "recent"),
	one("rights: a dead mount keeps a writer from buffering", rightsTest+"TestDeadUserIsForgotten", rightsTableGo,
		"t.askForUnused(self, q.File)", ""),
	one("rights: a loss in a crash goes unnoticed", rightsTest+"TestRightsAfterPowerCut", rightsOpsGo,
		", o.Seq > s.Seq+1", ""),

	// The mount (LE8 to LE10).
	one("rights: a writer answers before it has drained", sharers, rightsRecallsGo,
		"comply = s.observer.Drain", "comply = func(ids.Ino) error { return nil }"),
	one("rights: a reader answers before it has dropped its pages", sharers, rightsRecallsGo,
		"refresh := s.observer.Refresh", "refresh := func(ids.Ino, bool) error { return nil }"),
	one("rights: an append recalls only pages", sharers, rightsGo, "q.Outdated = namespace.Caches\n", "\n"),
	one("rights: a write overtakes a buffered one", sharers, rightsGo,
		"return s.need(ctx, namespace.UsesFile, q)", "s.tasks.Go(func() { _ = s.need(ctx, namespace.UsesFile, q) })\n\treturn nil"),
	one("rights: a request does not wait for its answers", sharers, rightsExchangeGo,
		"return slices.Contains(sharing.Waits, w)", "return false"),
	one("rights: open files lose the rights of their directory", sharers, rightsRecallsGo, "file.inherited |= dir.usable", ""),
	one("rights: they are returned while a recall is in progress", sharers, rightsExchangeGo, "busy[y.File] |= y.Rights", ""),
	one("rights: pages outlive the term", rightsTest+"TestSilentReader", rightsUpkeepGo, "s.safeTermLocked().Left(now) == 0", "false"),
	one("rights: a slow read loses its pages at once", rightsTest+"TestPagesOfSlowRead", rightsUpkeepGo, "2*file.fetchTook", "0"),
	one("rights: an answer waits for the split of a directory", rightsTest+"TestRecallAmongManyOpenFiles",
		rightsExchangeGo, "if y.done && len(op.Answers)", "if y.done && len(s.dirty) == 0 && len(op.Answers)"),
	one("rights: a read outlives their revocation", rightsTest+"TestReadDuringRevocation", rightsExchangeGo,
		"s.losses.Add(1)", ""),
	one("rights: they are revoked within their term", sharers, rightsRecallsGo,
		"now-w.since >= namespace.RevokeAfter", "now-w.since >= namespace.StallTime"),
	one("rights: they are renewed during a recall", rightsTest+"TestNoRightsDuringLateAnswer", rightsGo,
		"term = term.Earlier(y.term)", "_ = y"),
	one("rights: a truncation recalls only pages", sharers, rightsGo,
		"Outdated: truncation", "Outdated: namespace.CachesPages"),

	// Snapshots (LE8).
	one("rights: a snapshot overlooks buffered writes", sharers, rightsRecallsGo, "held&namespace.MayBuffer != 0", "held == 0"),
	one("rights: a snapshot shares a drain that began before it", rightsTest+"TestOverlappingSnapshots", rightsRecallsGo,
		"range answered", "range append(answered, s.yields...)"),
	one("rights: snapshots get a slow writer banned", rightsTest+"TestSettleAll", rightsTableGo, "r.File == AllFiles", "false"),

	// Late writes (LE11, O8).
	one("rights: a late write lands on top of a later one", sharers, rightsLateGo,
		"max(s.sharedAt, ", "max(s.sharedAt+hlc.Timestamp(3600*namespace.LeaseTerm), "),
	one("rights: a write relies on timestamps to advance", rightsTest+"TestAloneUntilPrecedesLaterChanges", rightsLateGo,
		"max(s.sharedAt, ", "max(s.sharedAt+hlc.Timestamp(namespace.LeaseTerm/2), "),
	one("rights: a write relies on the groups' clocks to agree", rightsTest+"TestAloneUntilPrecedesLaterChanges",
		rightsLateGo, "max(s.sharedAt, ", "max(s.router.Clock(), "),
	one("rights: a write takes an earlier change for a later one", rightsTest+"TestAloneUntilFollowsEarlierChanges",
		rightsExchangeGo, "s.sharedAt = at", "s.sharedAt = min(at, 1)"),
	one("rights: a mount learns nothing from its results", rightsTest+"TestAloneUntilFollowsEarlierChanges",
		"shards/router/lane.go", "raise(&r.fresh[call.sub].seen, p.At)", ""),
	one("rights: a mount without any writes before what it has peeked at", "./shards/router TestPeekAdvancesClock",
		"shards/router/read.go", "r.Observe(local.Engine.Progress().Time)", ""),
	one("rights: a late write undoes a truncation", "./internal/fs/contents TestLateWrite", "internal/fs/contents/late.go",
		"f.Remapped > since", "false"),
	one("rights: a write outlives the loss of its Share", rightsTest+"TestLostTimestampsLetNoLateWriteWin",
		"shards/router/lane.go", "s.dependLocked(c, call.answer.Version)", ""),
	one("rights: a late write wins after a power failure", shells,
		"shards/router/lane.go", "s.dependLocked(c, call.answer.Version)", ""),
	one("rights: a write names a timestamp that it does not depend on", rightsTest+"TestLostTimestampsLetNoLateWriteWin",
		"shards/router/lane.go", "!call.optional && s.id == wire.ForegroundLane", "true"),

	// Writes that only seem late (LE13, RT17).
	one("rights: an earlier change fails a buffered write", shells, outboxDir+"send.go", "s.opts.Amend = o.amend", ""),
	one("rights: a late write is repeated", shells, rightsLateGo, "aloneUntil <= s.doubtful", "false"),
	one("rights: a write is repeated after the term without a renewal", rightsTest+"TestRepetitionAwaitsRenewal",
		rightsLateGo, " || s.termLocked() == 0) &&", ") &&"),
	one("rights: a write is repeated after a lost revocation", rightsTest+"TestLateWriteIsNotRepeated",
		"shards/router/lane.go", " || c.view != call.view", ""),
	one("rights: a new Share hides a lost revocation", rightsTest+"TestLateWriteIsNotRepeated",
		rightsExchangeGo, "if !continues {", "if !continues && false {"),
	one("rights: a new view ends buffering for good", rightsTest+"TestEarlierChangeFailsNoWrite",
		rightsLateGo, "s.speak = true", ""),
	one("an operation overtakes one that is amended", "./shards/router TestAmendKeepsOrder",
		amendGo, "e.After |= 1 << (call.counter - 1 - s.guard.counter)", ""),
	one("an operation does not wait for a guard that it cannot name", "./shards/router TestAmendKeepsOrder",
		amendGo, "return !s.canNameLocked(g)", "return false"),
	one("each refusal amends one operation", "./shards/router TestAmendTakesOneRound",
		amendGo, "calls[1:]", "calls[:0]"),
	one("an operation is amended forever", "./shards/router TestAmendGivesUp",
		amendGo, " && c.amendments < maxAmendments", ""),

	// The guard (GD10).
	one("rights: a client revokes them early", "./internal/fs/guard TestEarlyRevocationOfRights",
		"internal/fs/guard/rights.go", "c.since(c.fileRecalls.get(r)) < namespace.RevokeAfter", "!c.fileRecalls.get(r).valid"),
	one("rights: a hard link gives a client a foreign directory", "./internal/fs/guard TestShareOperations",
		"internal/fs/guard/rights.go", "OnlyFile = true", "OnlyFile = false"),
}
