package mutants

// wholeMounts holds bugs at the places where the mechanisms of a mount meet. TestMounts must find each
// from the results of system calls alone.
var wholeMounts = []mutant{
	one("whole mount: a write does not name the writes before it", shells, "internal/fs/outbox/send.go",
		"After: o.predecessorsLocked(&e.write, e.number-1)", "After: nil"),
	one("whole mount: a failed write is no loss", shells, "internal/fs/vfs/write_results.go",
		"h.noteLoss(job, res.Kind)", "_ = job"),
	one("whole mount: a repeated append follows a lost one", shells, "internal/fs/outbox/failures.go",
		"e.write.Gap != nil {", "e.write.Gap != nil && !e.write.Append {"),
	one("whole mount: a recall leaves the buffered writes", shells, "internal/fs/vfs/rights.go",
		"Drain: func(ino ids.Ino) error {", "Drain: func(ino ids.Ino) error {\nino = 0"),
	one("whole mount: a sync leaves the unsent entries", shells, "internal/fs/outbox/outbox.go",
		"if err := o.passLocked(ctx, upTo); err != nil {", "if err := o.passLocked(ctx, 0); err != nil {"),
	one("whole mount: a change of a name does not name the writes before it", shells, "internal/fs/outbox/direct.go",
		"opts := router.SubmitOptions{", "if c.Sub == ids.Namespace {\nafter = nil\n}\nopts := router.SubmitOptions{"),
	one("whole mount: a removal is queued behind its job's writes", shells, "internal/fs/outbox/write_back.go",
		"a.scarce || len(a.Removed) > 0", "a.scarce"),
	one("whole mount: a write relies on timestamps to advance", shells, rightsLateGo,
		"max(s.sharedAt, ", "max(s.sharedAt+hlc.Timestamp(namespace.LeaseTerm/2), "),
	{"whole mount: a close takes the error of a write that waits", shells, []edit{
		{"internal/fs/vfs/write_results.go", "if buffered {", "if !buffered {\nh.fail(res.Kind)\n} else {"},
		{"internal/fs/vfs/write.go", "cmp.Or(h.refuseWrite(ctx), err)", "h.refuseWrite(ctx)"},
	}},
	one("whole mount: a failed write ends the gap", shells, "internal/fs/vfs/losses.go",
		"return fs.checkGap(ctx, h, off)", "defer h.gap.Fill(off, w.end())\nreturn fs.checkGap(ctx, h, off)"),

	// Mapped pages (GS59).
	one("whole mount: a removal precedes the pages that exceed a quota", shells, "internal/fs/vfs/mapped_pages.go",
		"if tight[f.quota()] {", "if tight[0] {"),
	one("whole mount: a killed mount loses mapped pages without an error", shells, "internal/fs/losses/mappings.go",
		"if !takenOver {", "if false {"),
	one("whole mount: a page that the group refuses is no loss", shells, "internal/fs/vfs/write_results.go",
		"h.notePageLoss(job, res.Kind)", "_ = job"),

	// The format before dataformat.Conditions.
	one("whole mount: a lane does not wait for dependent writes in the older format", shells, "shards/router/lane.go",
		"s.router.Format() >= dataformat.Conditions", "s.router.Format() >= dataformat.Striping"),

	// Purges (GS58).
	one("whole mount: an open file stays readable after its purge", shells, "internal/fs/vfs/file_reader.go",
		"return sr.checkPurged(ctx, f)", "return nil"),
	one("whole mount: a purge of an old name takes the renamed file", shells, "namespace/retain/purge.go",
		"before = min(f.Before, tx.Now())", "_ = f.Before"),
	one("whole mount: erasure takes the files after a purged one", shells, "internal/fs/fsmachine/machine.go",
		"purged = retain.RulesOf(names)", "purged = purged || retain.RulesOf(names)"),
}
