package mutants

// The tests that catch the bugs of slowMembers.
const (
	slowScenarios = "./tests/sim Slow|Transient"
	slowDetector  = "./shards/slow ."
)

// slowMembers holds the bugs that would demote the wrong member, or none, or make one flap.
var slowMembers = []mutant{
	one("the next view keeps an excluded member", slowScenarios, "views/lead.go",
		"if !all && c.lead.excludes(", "if false && c.lead.excludes("),
	one("an excluded member stays out although it is needed", "./views TestExclude", "views/lead.go",
		"if !all && c.lead.excludes(", "if c.lead.excludes("),
	one("demote a member that the quorum needs", slowScenarios, "views/exclude.go",
		" && v.isQuorum(remains)", " && remains != nil"),
	one("a demotion waits for the slow link to drain", slowScenarios, "shards/demotion.go",
		"m.Verdict.Cause == slow.Link &&", "false &&"),
	one("a disconnected member is not told of its demotion", slowScenarios, "shards/demotion.go",
		"if d.unconfirmed(p) {", "if false {"),
	one("a learner throttles the writers", slowScenarios, "shards/catchup_throttle.go",
		" && !n.demoter.demoted(to)", ""),
	one("a learner returns as soon as it has caught up", slowScenarios, "shards/log_fetch.go",
		"f.catchUp && l.demoter.onProbation()", "false"),
	one("a learner returns with a backlog for its slow link", slowScenarios, "shards/slow/probation.go",
		" || in.Backlog > uint64(d.cfg.ProbeBytes)", ""),
	one("a learner returns with a slow disk", slowScenarios, "shards/slow/probation.go",
		" || d.slowDisk > 0 {", " {"),
	one("probation does not grow", slowScenarios, "shards/slow/probation.go", "2*p.length", "p.length"),
	one("a queued probe makes a link slow", slowScenarios, "shards/slow/links.go",
		"l.flow = rateOf(l.moved, in.Now-t.start)", "l.flow = 0"),
	one("a link is judged by its slowest probe", slowDetector, "shards/slow/links.go",
		"slices.Min(l.times)", "slices.Max(l.times)"),
	one("a replica that hangs has a slow link", slowDetector, "shards/slow/links.go",
		" && now-l.heardAt < cfg.window()", ""),
	one("a slow link that delays no member is demoted", slowDetector, "shards/slow/verdict.go",
		"blamed && lags", "blamed || lags && false"),
	one("one accuser demotes a member", slowScenarios, "shards/slow/verdict.go",
		"len(by) >= majority(in)", "len(by) >= 1"),
	one("one slow window demotes a member", slowDetector, "shards/slow/load.go",
		"case d.slowDisk >= slowWindows:", "case d.slowDisk >= 1:"),
	one("a disk is slow regardless of its peers'", slowScenarios, "shards/slow/load.go",
		"highSync && exceeds(own, peers, need, factor, syncCost)", "highSync"),
	one("a disk with more to write is slow", slowDetector, "shards/slow/load.go", "factor*scale*", "factor*min(1, scale)*"),
}

// ringSizes holds the bugs that would make rings too small or keep them too large.
var ringSizes = []mutant{
	one("resend into a ring of the base size", "./tests/sim TestResendIntoLargerView", "shards/ring_size.go",
		"multicast.MaxShare*pending", "0*pending"),
	one("a large record waits forever for a large ring", "./tests/sim TestRingsResize", "shards/ring_size.go",
		"if needed > own || ", "if "),
	one("large rings never shrink", "./tests/sim TestRingsResize", "shards/ring_size.go",
		"own > base && total >", "false && own > base && total >"),
}
