package mutants

const (
	outboxTest = "./internal/fs/outbox "
	outboxDir  = "internal/fs/outbox/"
)

// outboxRules holds a bug for each rule of a mount's outbox.
var outboxRules = []mutant{
	// OX1
	one("a direct operation overtakes the entries before it", outboxTest+"TestOrder",
		outboxDir+"direct.go", "err = o.passLocked(ctx, upTo)", "upTo = 0"),
	one("a sync overtakes an open entry", "./internal/fs/outbox TestSyncCoversOpenEntry",
		outboxDir+"outbox.go", "if err := o.passLocked(ctx, upTo); err != nil {", "if err := ctx.Err(); err != nil {"),

	// OX2, with RT16 and GR11 below it
	one("a write follows a failed write of another job into its file", outboxTest+"TestFailureStopsFile",
		outboxDir+"failures.go", "w.Ino == earlier.write.Ino || ", ""),
	one("a write does not name the writes before it", outboxTest+"TestFailureStopsFile",
		outboxDir+"send.go", "After: o.predecessorsLocked(&e.write, e.number-1)", "After: nil"),
	one("a write that waits outlives the failure before it", outboxTest+"TestFailureStopsFile",
		outboxDir+"failures.go", "i >= 0 && next.batch == nil {", "i >= 0 && next.phase == sent {"),
	one("a mapped page fails with the write before it", outboxTest+"TestFailureStopsFile",
		outboxDir+"failures.go", " && !w.Page", ""),
	one("a group applies an operation whose predecessor has failed", "./shards/router TestFailureCancelsDependents",
		"shards/group/state.go", "return missing == 0", "return missing >= 0"),
	one("a lane sends an operation whose predecessor has failed", "./shards/router TestFailureCancelsDependents",
		"shards/router/lane.go", "if slices.ContainsFunc(call.after, (*Call).hasFailedLocked) {", "if false {"),
	one("a lane relies on conditions before their format", "./shards/router TestFailureCancelsDependents",
		"shards/router/lane.go", "s.router.Format() >= dataformat.Conditions", "s.router.Format() >= dataformat.First"),

	one("a program goes on behind a lost overwrite", "./internal/fs/vfs TestWriteDoesNotContinueLostOverwrite",
		"internal/fs/vfs/gap.go", "from < off && off <= to)", "from < off && off < to)"),
	one("a change elsewhere ends the gap", "./internal/fs/vfs TestWriteDoesNotContinueLostOverwrite",
		outboxDir+"gap.go", "if from <= g.from {", "if from >= 0 {"),
	one("a program skips over the hole that a lost write has left", "./internal/fs/vfs TestWriteDoesNotContinueLostOne",
		"internal/fs/vfs/gap.go", "err == nil && off > a.Size {", "a.Size < 0 {"),
	one("a program appends behind a lost append", "./internal/fs/vfs TestAppendDoesNotContinueLostOne",
		"internal/fs/vfs/gap.go", "(appends || from < off", "(from < off"),
	one("a large write returns early while space is scarce", "./internal/fs/vfs TestNoWriteIsLostWhileSpaceIsScarce",
		outboxDir+"write.go", "(bytes <= MaxMergedWrite || ", "(bytes > 0 || "),
	one("a write returns early while its group is full", "./internal/fs/vfs TestNoWriteIsLostWhileItsGroupIsFull",
		outboxDir+"write.go", "return o.router.HasDiskSpace(o.shardOf(ino)) && ", "return "),
	one("old routes refuse a write after space has returned", "./shards/router TestSessionOverridesFullRoutes",
		"shards/router/lane.go", "(c.inSession.Load() || !t.Full[c.group])", "!t.Full[c.group]"),
	one("a write that fills a gap returns early", "./internal/fs/vfs TestFailedCallLeavesGap",
		"internal/fs/vfs/write.go", " && !w.fillsGap() && ", " && "),
	one("a write that waits takes its result from the handle", "./internal/fs/vfs TestWaitingWritesGetTheirOwnErrors",
		"internal/fs/vfs/write.go", "cmp.Or(h.refuseWrite(ctx), err)", "h.refuseWrite(ctx)"),
	one("a disk that fills up loses a line of a log", outboxTest+"TestSmallWriteSurvivesFullDisk",
		outboxDir+"write.go", ", admitted: small}", "}"),

	// OX3
	one("a job writes another file after a failed write", outboxTest+"TestFailureStopsJob",
		outboxDir+"failures.go", " || w.Follows(&earlier.write.Maker)", ""),
	one("a direct operation does not name its job's writes", outboxTest+"TestFailureStopsJob",
		outboxDir+"direct.go", "Corked: c.NoWait, After: after}", "Corked: c.NoWait}"),
	one("the Ledger is not asked again after a failure", outboxTest+"TestFailureStopsJob",
		outboxDir+"failures.go", "\to.failures++\n", ""),
	one("a step is queued behind the writes of its process", outboxTest+"TestFailureStopsJob",
		outboxDir+"write_back.go", "a.follows(e) && a.maker.Process == e.write.Process", "false"),
	one("a step is queued behind its job's writes while space is scarce", outboxTest+"TestStepsBehindWrite",
		outboxDir+"write_back.go", "a.scarce || len(a.Removed) > 0", "len(a.Removed) > 0"),
	one("a removal is queued behind its job's writes", outboxTest+"TestStepsBehindWrite",
		outboxDir+"write_back.go", "a.scarce || len(a.Removed) > 0", "a.scarce"),
	one("a short write uses up the error of a lost one", "./fusefs TestShortWriteHidesNoLoss",
		"internal/fs/vfs/handle.go", "h.lossReports != nil && !h.refused", "false"),

	// OX4
	one("a checkpoint leaves out the entries", outboxTest+"TestNoteOutlastsEntry",
		outboxDir+"outbox.go", "if !o.isDelivered(upTo) {", "if upTo == 0 && !o.isDelivered(upTo) {"),
	one("a sync returns before the failures are reported", outboxTest+"TestNoteOutlastsEntry",
		outboxDir+"outbox.go", "return o.deliverLocked(ctx, upTo, anyEntry)", "return nil"),
	one("a command's write gives up its claims in the outbox", "./internal/fs/vfs TestSubmittedWriteKeepsIntent",
		"internal/fs/vfs/operations.go", "\t\tif err != nil {\n\t\t\trelease()", "\t\tif release(); err != nil {"),

	// OX5
	one("the list takes any amount of data", outboxTest+"TestWritersWaitForRoom",
		outboxDir+"room.go", " && !o.room.isFull(now)", ""),
	one("the room forgets no rate", outboxTest+"TestRoomFollowsRate",
		outboxDir+"room.go", "r.previous = r.current", "r.previous = 4 * r.current"),
	one("a stream leaves a series no turn", outboxTest+"TestStreamAndSeriesTakeTurns",
		outboxDir+"room.go", "!o.turns.isClaimed(now) && ", ""),
}
