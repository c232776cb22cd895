package mutants

// formatRules holds the bugs that would let releases disagree about a format.
var formatRules = []mutant{
	one("a format becomes active before all nodes have promised it", upgrades, "internal/node/upgrade/state.go",
		"s.Nodes[m.Node].Promised < s.Target })", "s.Nodes[m.Node].Promised < s.Active })"),
	one("a node uses a format as soon as it is the target", upgrades, "internal/node/upgrade/finalizer.go",
		"z.cfg.Activate(s.Active)\n\tr :=", "z.cfg.Activate(s.Target)\n\tr :="),
	one("a restarted replica forgets its format", "./shards/group TestFormatFollowsLog", "shards/group/format.go",
		"m.format.Store(uint32(getNumber(own, []byte{tableFormat})))", "m.format.Store(0)"),
	one("a gateway ignores the format of the request", "./shards/router TestFormatNeedsPromise",
		"shards/router/session.go",
		"e.Format = max(q.format, s.format())", "e.Format = s.format()"),
	one("a group keeps its format when an envelope has a newer one", upgrades, "shards/group/machine.go",
		"m.raiseFormat(tx, at, e.Format)", "_ = e.Format"),
	one("an old client hears of a new operation", upgrades, "shards/router/tracker.go",
		"c.Op != nil && !t.knows(c)", "false"),
	one("a subgroup arrives in a group of an older format", "./shards/router TestFormatFollowsMove", "shards/router/move.go",
		"step.Format = r.Format()", "step.Format = 0"),
	one("a gateway serves a format that it has not promised", "./shards/router TestFormatNeedsPromise",
		"shards/router/format.go", "return f <= s.router.cfg.Promised()", "return true"),
	one("a client can activate a format", "./shards/router TestClientCannotActivateFormat", "shards/router/format.go",
		"return f <= s.format()", "return f <= s.router.cfg.Promised()"),
	one("a replica skips an operation that it cannot decode", "./shards TestHaltBeforeUnknownOperation", "shards/apply.go",
		"invalid := a.cfg.validate(r.Subgroup(), r.Op(), r.DataLen())", "invalid := error(nil)"),
	one("a gateway logs a malformed operation", "./shards/router TestMalformedOperation", "shards/submit.go",
		"n.cfg.validate(sub, op, len(data)); err != nil", "n.cfg.validate(sub, op, len(data)); false"),
}
