package mutants

// lostCalls holds a bug for each rule by which programs learn that their calls were lost.
var lostCalls = []mutant{
	// Knowing of a loss.
	one("a change returns before it is recorded", scripts,
		"internal/fs/losses/unconfirmed.go", "l.appendLocked(added)", "_ = added"),
	one("a queued change counts as durable", scripts,
		"internal/fs/outbox/outbox.go", "if !o.isDelivered(upTo) {", "if !o.isDelivered(upTo) && false {"),
	one("a change counts as durable once it is delivered", scripts,
		"shards/router/checkpoint.go", "p.version > p.conn.durableLocked()", "false"),
	one("a synced change is reported as lost", scripts,
		"internal/fs/losses/unconfirmed.go", "l.journal.replaceNotes(u.note())", ""),
	one("a checkpoint covers later changes", "./internal/fs/losses TestConfirmation",
		"internal/fs/losses/unconfirmed.go", "return e.ended < c.mark", "return true"),
	one("a checkpoint covers a call that is under way", "./internal/fs/losses TestConfirmation",
		"internal/fs/losses/unconfirmed.go", "e.changes == 0 && ", ""),
	one("a journal that cannot be written hides a loss", "./internal/fs/losses TestJournalFails",
		"internal/fs/losses/journal.go", "_ = j.file.Truncate(0)", "_ = j.file"),

	// Who gets an error.
	one("another user uses up the error of a job", scripts,
		"internal/fs/losses/loss.go", "lineage[0].Session, User: user}", "lineage[0].Session}"),
	one("a background process uses up the error of a script", scripts,
		"internal/fs/losses/loss.go", "jobKey{Process: p.ID, Started: p.Started, ", "jobKey{"),
	one("a command that ignores an error uses it up", scripts,
		"internal/fs/losses/doubt.go", "d == nil || !d.failed()", "d == nil"),
	one("a command in a new session escapes the error of its script", scripts,
		"internal/fs/losses/loss.go", "if p.Started+StartedPrecision < lost.Since {", "if true {"),
	one("a script escapes the error of its command in another session", "./internal/fs/losses TestWhoIsAffected",
		"internal/fs/losses/unconfirmed.go", "slices.Compact(job.sessions)", "job.sessions[:1]"),
	one("a session that begins between a write and its failure gets no error", "./internal/fs/losses TestWriteFailsInOtherSession",
		"internal/fs/losses/loss.go", "lost.Since = job.found", "lost.Since = now"),
	one("a write that fails under sudo does not stop the script", "./internal/fs/losses TestWriteFailsInOtherSession",
		"internal/fs/losses/loss.go", " || lost.Starters[lineage[0].Session]", ""),
	one("the first command of a pipeline uses up the error of the last", "./internal/fs/losses TestPipeline",
		"internal/fs/losses/loss.go", "command.isBefore(told.Next)", "command.isBefore(told.Command)"),
	one("only the first failed page of a mapping is reported", "./internal/fs/losses TestPageOutFailed",
		"internal/fs/losses/ledger.go", " && len(lost.Told) == 0", ""),
	one("rm -r goes on after its first errors", "./internal/fs/losses TestRemovalsKeepFailing",
		"internal/fs/losses/refusal.go", "run.latest = now", ""),
	one("a sync of a directory hides a loss further down", "./internal/fs/losses TestSyncOfDirectory",
		"internal/fs/losses/places.go", "todo = append(todo, parents...)", "_ = parents"),
}
