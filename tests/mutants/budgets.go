package mutants

// budgets holds the bugs that would thin the wrong history, or serve what was thinned.
var budgets = []mutant{
	one("snapshots are thinned", "./internal/budget TestThinnedIsNeverWrong", "internal/budget/filter.go",
		"f.cutoff == 0 || f.snapshots.Any(since, until)", "f.cutoff == 0"),
	one("a thinned directory loses the version that paths lead through", "./internal/budget TestThinnedIsNeverWrong",
		"internal/budget/filter.go", "(wanted || traversed)", "(wanted || traversed && false)"),
	one("a thinned directory shows later entries", "./internal/budget TestThinnedIsNeverWrong", "namespace/horizon.go",
		"since > p.at {", "since > at {"),
	one("a thinned directory shows later permissions", "./internal/budget TestThinnedIsNeverWrong",
		"namespace/horizon.go",
		"n.Mode != dir.Mode || ", ""),
	one("each erased inode leaves a record", "./internal/budget TestChurnIsBounded", "namespace/horizon.go",
		"if run.Horizon == Erased {", "if run.Horizon == Erased && false {"),
	one("the version at a horizon is swept", simulation, "internal/budget/filter.go",
		"return until > h.Before &&", "return since > h.Before &&"),
	one("writes in flight are not charged", "./fusefs TestWritesInFlightAreCharged", "fusefs/quota.go",
		"left-(fl.admitted-applied)", "left-0*applied"),
}
