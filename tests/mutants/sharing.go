package mutants

// sharing holds the bugs of copies that share data.
var sharing = []mutant{
	one("a copy from history misses the changes of its batch", simulation, "shards/apply.go",
		"source.At != 0 && tx.Touches(source.Sub)", "source.At != 0 && false"),
	one("a copy reads history that has expired", "./shards/group TestSharing", "internal/fs/fsmachine/share.go",
		"then != 0 && names != nil &&", "false &&"),
	one("a copy relies on an old check of retention", "./shards/group TestSharing", "shards/group/share.go",
		"at-hlc.Timestamp(statemachine.ShareWindow), ", ""),
	one("a copy reads a shard that has left", "./shards/group TestSharing", "shards/group/share.go",
		"source.Sub).state != Owned", "source.Sub).state == Incoming"),
	one("marking misses the data of a shard that leaves", "./shards/gc TestGCMarksDataOfDepartedShard",
		"shards/gc/run.go",
		"!ok || v.Clearings() == g.clearings", "!ok || v.Clearings() >= g.clearings"),
	one("a client vouches for expired history", "./internal/fs/guard TestCloneFromExpiredHistory",
		"internal/fs/guard/data_ops.go", "if from.Checked != 0 {", "if false {"),
}
