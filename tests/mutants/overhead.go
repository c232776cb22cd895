package mutants

const (
	hostileTests = "./shards/gateway Test(HostileClient|HonestClient)"
	overheadFile = "shards/group/overhead.go"
)

// overheads holds the bugs that let a client fill the disks, or that slow an honest one.
var overheads = []mutant{
	one("overhead: a gateway holds no client back", hostileTests, "shards/gateway/session.go",
		"if s.holdBack(b) {", "if false {"),
	one("overhead: the history of pins is free", hostileTests, "internal/fs/fsmachine/machine.go",
		"return namespace.Owner(key) != 0 || namespace.IsOrphanKey(key)", "return true"),
	one("overhead: the reserve of a full disk is free", hostileTests, overheadFile,
		"o.reserve.Charge(e.Origin, records+rows, now)", ""),
	one("overhead: changes of files are charged", hostileTests, overheadFile,
		"max(records-recordsPerRow*used.accounted, 0)", "max(records, 0)"),
	one("overhead: it never expires", "./shards/gc TestOverheadExpires", "shards/gc/compact.go",
		"\t\tg.expireOverhead()\n", ""),
}
