package mutants

const (
	waiverFile  = "internal/fs/orphans/waiver.go"
	orphanTests = "./internal/fs/orphans ."
)

// orphanRules holds the mutants of the protocol that deletes orphans.
var orphanRules = []mutant{
	one("orphans: an exception is ignored", reapers, "namespace/orphan.go",
		"slices.ContainsFunc(o.KeptBy, isMember)", "isMember(0)"),
	one("orphans: deletion waits for only one member", reapers, "namespace/orphan.go",
		"min(all.least, all.times[node])", "all.times[node]"),
	one("orphans: a waiver does not wait for creates", reapers, waiverFile,
		"number <= c.lastCreate", "number == 0"),
	one("orphans: a waived orphan can be opened", reapers, "internal/fs/orphans/mount.go",
		"o.Gone || m.hasWaivedLocked(ino, o.Since)", "o.Gone"),
	one("orphans: the waiver time advances before all exceptions are made", reapers, waiverFile,
		"Node: self, Keep: batch}", "Node: self, Before: s.before, Keep: batch}"),
	one("orphans: the exceptions of a dead process stay", reapers, waiverFile,
		"(f.used || f.excepted)", "(f.used || f.excepted && inSync)"),
	one("orphans: a round overlooks a concurrent open", orphanTests, "internal/fs/orphans/mount.go",
		"if m.reopened != nil {", "if false {"),
	one("orphans: a round overtakes a waiver that is on its way", orphanTests, waiverFile,
		"if !wasInSync {", "if false {"),
	one("orphans: endless creates prevent all waivers", orphanTests, waiverFile,
		"max(m.before, ready.at)", "max(m.before, 0*ready.at)"),
	one("orphans: an exception that is too new to be freed is forgotten", orphanTests, waiverFile,
		"keeps = f.excepted", "keeps = false"),
	one("orphans: an idle mount scans", orphanTests, waiverFile,
		"!inSync || !few ||", "inSync || !inSync || !few ||"),
	one("orphans: a mount takes a waiver back", "./namespace TestScripts", "namespace/orphan.go",
		"!kept && orphan.Since >= earlier", "!kept"),
}
