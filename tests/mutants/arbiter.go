package mutants

const (
	decisions  = "./shards/arbiter ."
	arbitrated = "./shards TestArbitrated"
)

// arbitration holds the mutants of takeover, hosting and the multiplexer.
var arbitration = []mutant{
	one("a view opens before it is registered", arbitrated, "shards/view.go",
		" || !n.arbitration.isConfirmed(n.view)", ""),
	one("a trim is logged before the registry has accepted it", groups, "shards/arbitration.go",
		"a.held = &e", "a.held = nil"),
	one("a takeover ignores the registered trim", arbitrated, "shards/arbitration.go",
		"if trim == nil || trim.View != v.ID {", "if trim == nil || trim.View != 0 {"),
	one("an arbitrated lease needs only a quorum", arbitrated, "shards/read_lease.go",
		"need = len(v.Members) - 1", "need += 0"),
	one("a takeover ignores old leases", arbitrated, "shards/read_lease.go",
		"return l.started + l.grantDuration()", "return 0"),
	one("an excluded replica takes over", decisions, "shards/arbiter/core.go",
		"upToDate := slices.Contains(r.Members, c.Self) && ", "upToDate := "),
	one("a replica without its log takes over", decisions, "shards/arbiter/core.go", " && s.Intact", ""),
	one("a member without a view takes over with a shorter log", "./shards/arbiter TestLongestLogTakesOver",
		"shards/arbiter/core.go", "s.Last == 0 || last > s.Last || ", "s.Last == 0 || "),
	one("a takeover forgets the other replicas", decisions, "shards/arbiter/core.go",
		", Former: without(r.Holders(), c.Self),", ","),
	one("the first stale replica takes over", decisions, "shards/arbiter/core.go",
		"c.offered.elapsed >= patience", "patience >= 0"),
	one("an empty replica keeps the planner waiting", decisions, "shards/arbiter/core.go",
		"r.Nodes = without(r.Nodes, c.Self)\n\t\tr.Former = without(r.Former, c.Self)",
		"r.Former = without(r.Former, c.Self)"),
	one("an empty replica founds an existing group", decisions, "shards/arbiter/core.go",
		"Join: r.View > 0 || ", "Join: "),
	one("a replica is deleted after a stale read", decisions, "shards/arbiter/core.go",
		"in.ifFresh(Action{Kind: Delete})", "Action{Kind: Delete}"),
	one("a replica is removed before its successor is a member", decisions, "shards/arbiter/record.go",
		"if i < 0 || !complete {", "if i < 0 {"),
	one("a silent channel is hidden by the others", "./internal/fabric/mux TestLiveness", "internal/fabric/mux/link.go",
		"case p.echoes < l.awaited:", "case l.awaited > 0:"),
	one("a region is written across sessions", "./internal/fabric/mux TestConformance",
		"internal/fabric/mux/channel.go", "l.fence.Allows(region)", "l.fence.Open()"),
}

// rollbacks holds the mutants of the checks of landmarks.
var rollbacks = []mutant{
	one("a session opens without a check of its landmark", images, "shards/gateway/serve.go",
		"if !s.replica.Engine.Lacks(q.Landmark) {", "if q.Verb != wire.VerbClose {"),
	one("a landmark is only a version", images, "shards/internal/logmeta/landmarks.go",
		"return at != l.Time", "return at == 0"),
	one("a replica drops its landmark to follow a peer", images, "shards/divergence.go",
		"if own.Version <= common {", "if own.Version <= common || l.cfg.arbitrated() {"),
	one("a group opens without its registered landmark", images, "shards/arbiter/core.go",
		"case s.Intact && in.LacksLandmark", "case s.Intact && s.Last == 0 && in.LacksLandmark"),
	one("a compacted log has every landmark", "./shards/internal/logmeta TestLandmarks",
		"shards/internal/logmeta/landmarks.go", "case h.index.Err() != nil:", "case h.index != nil:"),
}
