package mutants

const (
	shipper = "internal/backup/shipper/"
	archive = "internal/backup/archive/"
)

// backups holds the mutants of the packages below internal/backup, and of the captures that they rely on.
var backups = []mutant{
	// A chain has all that was retained (BS1, BS2).
	one("garbage collection ignores a capture", "./internal/backup TestSlowRoundKeepsItsCut", "shards/group/machine.go",
		"if c.keeps(since, until) {", "if c.keeps(since, until) && false {"),
	one("a backup reads streams as they are after the cut", "./internal/backup TestSlowRoundKeepsItsCut", shipper+"run.go",
		"r.capture.Unversioned(sub, rows)", ""),
	one("a backup misses keys whose history was collected", "./internal/backup TestOutage", shipper+"run.go",
		"discarded > s.UpTo;", "discarded < 0;"),
	one("a backup trusts a dirty set from after a restart", "./internal/backup TestChangesThatNobodyTracked",
		"shards/group/export.go",
		"ok = d.after <= after;", "ok = true;"),
	one("a backup keeps a dirty set across a move", "./internal/backup TestChangesThatNobodyTracked",
		shipper+"worker.go",
		"!slices.Contains(subs, sub) || w.moves[sub] != w.replica.LastMove(sub) {\n\t\t\td.Close()\n\t\t\tdelete(w.dirty, sub)",
		"_ = d; w.replica.State(sub) == group.Owned {\n\t\t\tw.moves[sub] = w.replica.LastMove(sub)"),
	one("a backup goes on with a shard that has left", "./internal/backup TestShardLeavesDuringRound",
		shipper+"run.go",
		"if r.replica.State(sub) != group.Owned || r.replica.LastMove(sub) != r.moves[sub] {", "if false {"),
	one("a resumed backup skips the rest of a subgroup", "./internal/backup TestFullBackupResumes",
		shipper+"state.go",
		"Subs: []ids.Subgroup{r.Subs[r.Done]}, End: r.End}", "Subs: []ids.Subgroup{r.Subs[r.Done]}}"),
	one("a backup records a part before it is stored", "./internal/backup TestFullBackupResumes",
		shipper+"run.go", "err := r.upload.wait(); err != nil", "err := error(nil); err != nil"),
	one("a backup continues across a loss", "./internal/backup TestLossBeginsChain", shipper+"run.go",
		"lost && since >", "lost && false && since >"),
	one("a backup writes beneath its mount point", "./internal/backup TestShareIsNotMounted", shipper+"shipper.go",
		"return target.Require(marker), nil", "_ = marker; return target, nil"),
	one("a backup takes any of its descriptors for the target", "./internal/backup TestShareIsNotMounted",
		shipper+"target.go", "d.ID = rand.Text()", "_ = rand.Text"),
	one("an idle backup omits a thinning that has left a gap", "./internal/backup TestRetentionAfterIdleness",
		shipper+"idle.go", "r.report.Attempt)) > r.chain.Cut {", "r.report.Attempt)) < 0 {"),
	one("an idle backup claims a moment that it has not noted", "./internal/backup TestIdleUnderObjectLock",
		shipper+"idle.go", "if n.Stored {", "if true {"),

	// A reader gives the right bytes or none (BA1, BI1).
	one("a restore promises moments that were thinned before the upload", "./internal/backup TestHistoryThatWasThinnedLater",
		archive+"revert.go",
		"err != nil || retained.From <= im.previous {", "true {"),
	one("a restore ignores what was discarded before the upload", "./internal/backup TestIncompleteMomentIsRefused",
		"namespace/backup.go", "r.At < GetBudget(r.Later).Cutoff &&", "false &&"),
	one("a restore promises history that a rule has discarded", "./internal/backup TestDiscardsAreRepeated",
		"namespace/backup.go", "if h.Before > max(old.Before, r.Copied) {", "if false {"),
	one("a restore shows holes for a purged file", "./internal/backup TestDiscardsAreRepeated",
		archive+"revert.go", "if f.Before == hlc.Latest || im.contentsChanged(f.Ino) {", "if false {"),
	one("a chain expires in favour of an incomplete one", "./internal/backup TestDamagedChainKeepsItsPredecessor",
		archive+"expire.go", "err := check(); err != nil", "err := check(); false"),
	one("a restore shows holes for the history in a damaged pack", "./internal/backup TestDamagedObject", archive+"restore.go",
		"v.Value = a.Encode()", ""),
	one("an extraction ignores purges", "./internal/backup TestPurgedVersionIsLost",
		archive+"moment.go", "!namespace.ContentsRetained(im.rulesAt(at), ino, at)", "false"),
	one("a mount judges all moments by the last round", "./internal/backup TestMountHasWhatClusterDiscarded",
		archive+"moment.go", "min(i, len(im.cuts)-1)", "max(min(i, 0), len(im.cuts)-1)"),
	one("verify accepts a key that can restore nothing", "./internal/backup TestNewKey",
		archive+"verify.go", "i < newest &&", "i < len(chains)-1 &&"),
	one("an extraction follows the name of its stage", "./internal/backup TestStageIsReplaced",
		archive+"stage.go", "root: procPath(dir)", "root: name"),
	one("a restore replaces a cluster that was used before the seal", "./internal/backup TestRestoreNeedsEmptyCluster",
		"internal/backup/intake/intake.go", "if errors.Is(err, errNotEmpty) {",
		"if errors.Is(err, errNotEmpty) {\nerr = nil\n} else if false {"),
}
