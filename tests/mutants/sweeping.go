package mutants

// sweeping holds the bugs that would delete too much, or leave what nobody finds.
var sweeping = []mutant{
	one("a sweep forgets the single moments that are kept", simulation, "shards/sweep.go",
		"s.Kept.Any(since, until)", "retention.Kept{From: s.Kept.From}.Any(since, until)"),
	one("only what files have now is marked", simulation, "index/sweep.go",
		"if x.each(lo, hi, see); going {", "if x.each(lo, hi, see); going && lo == nil {"),
	one("copies are taken to be wanted by their own place", "./versionlog TestPack", "versionlog/pack.go",
		"if r.Kind() != record.Copy {", "if r.Kind() != 0 {"),
	one("who lacks data that is gone asks for ever", "./shards TestGoneIsNoLack", "shards/fill.go",
		"r.Hollow() && !r.Gone()", "r.Hollow()"),
	one("a deletion is forgotten before what was deleted", "./index TestSweep", "index/sweep.go",
		"s.deleted, s.older = nil, nil\n\tcase newest", "case newest"),
	one("a deletion is forgotten that becomes the place of a value", "./index TestSweepHidden", "index/sweep.go",
		"s.live() > rowTime(s.deleted)", "s.live() > 0"),
	one("a segment is packed that not all have persisted", "./versionlog TestPackable", "versionlog/pack.go",
		"l.segs[i].maxVersion <= upTo", "l.segs[i-1].maxVersion <= upTo"),
	one("a packed segment takes its place before it is persisted", "./versionlog TestCrashWhilePacking", "versionlog/pack.go",
		"f.WriteAt(0, header, b), f.Persist(), f.Close(), p.first.Persist())", "f.WriteAt(0, header, b), f.Close())"),
	one("damaged data is packed", "./versionlog TestPackDamaged", "versionlog/pack.go",
		"err == nil && !head.VerifyPart(at, b) {", "head == nil {"),
	one("a cut reaches into a packed segment", "./versionlog TestPackable", "versionlog/cut.go",
		"if inPacked { // L10", "if inPacked && at == 0 {"),

	// Records that are left out, and copies of the state.
	one("records are left out that no copy of the index has", "./shards TestRecordsAreLeftOutOfCoveredSegments", "shards/sweep.go",
		"sparse: s.old(number) && s.covered(number)", "sparse: s.old(number)"),
	one("the log is copied without its end", copies, "shards/transfer.go",
		"if _, err = n.cfg.Log.Sync(); err == nil {", "if err == nil {"),
	one("who lacks what was left out is told that nothing was", copies, "shards/fetch.go",
		"whole > 0 && q.after <= whole {", "whole > 0 && q.after > whole {"),
	one("who has a copy counts as if it remembered", "./node TestCopyTakesItsPlace", "node/copy.go",
		"err := here.loseLog()", "err := dropCheckpoints(data, 0)"),
	one("the others free what a node had locked that has got another program", "./node TestWhoseLocksAreFree", "node/locks.go",
		"m.Incarnation == 0 || v.Rank(m.Node) >= 0", "m.Incarnation == 0"),
	one("a copy of the index outlives a cut", "./node TestRestoreIndex", "node/checkpoint.go",
		"err == nil && v > after", "err == nil && v > after+100"),
}
