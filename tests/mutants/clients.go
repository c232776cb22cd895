package mutants

const clientTests = "./internal/node/clients Test"

// clientMounts holds the bugs that would admit the wrong client, or misjudge whether one is alive.
var clientMounts = []mutant{
	one("a client token admits a second key", clientTests, "internal/node/clients/tokens.go",
		`case r.Key != "" && r.Key != key:`, `case r.Key != "" && r.Key != key && false:`),
	one("a client displaces its own connection at a stale address", "./internal/client TestUnsuitableNodes",
		"internal/node/clients/conn.go", "case h.To != 0 && h.To != s.cfg.Self:", "case false:"),
	one("a client uses a node whose clock is off", "./internal/client TestUnsuitableNodes",
		"internal/client/session.go", "case g.Skew == nil:", "case true:"),
	one("a client believes a former home", "./internal/client TestUpdateOfFormerHome", "internal/client/home.go",
		"current := from == s.home", "current := true"),
	one("a join token admits a client", clientTests, "internal/node/clients/tokens.go",
		"case r == nil || !r.Client:", "case r == nil:"),
	one("the key in a Hello is believed in a cluster with a CA", clientTests, "internal/node/clients/conn.go",
		"h.Key = identity.ClientKey(nc)", "_ = identity.ClientKey(nc)"),
	one("a revoked client keeps its connection", clientTests, "internal/node/clients/watch.go",
		"case r == nil || r.Revoked ||", "case r == nil ||"),
	one("a copy of a client's credentials takes over its mount", clientTests, "internal/node/clients/mounts.go",
		"r.Directory == h.Directory && ", ""),
	one("a fenced client may connect", clientTests, "internal/node/clients/mounts.go",
		" || l.fenced[r.ID] >= r.mount() {", " {"),
	one("a fenced mount survives a live upgrade", clientTests, "internal/node/clients/mounts.go",
		" || s.roll().checkMount(r, h, r.Incarnation) != nil", ""),
	one("a client's lease runs without a quorum", clientTests, "internal/node/clients/watch.go",
		"s.silence = nil //", "_ = s.silence //"),
	one("a client outlives its home forever", clientTests, "internal/node/clients/watch.go",
		"|| leader && !slices.Contains(v.InView, r.Home)", "|| leader && !slices.Contains(v.InView, s.cfg.Self)"),
	one("a client may fence a live lock holder", clientTests, "internal/node/clients/mounts.go",
		"if !silent || incarnation > latest {", "if !silent && latest == 0 || incarnation > latest {"),
}
