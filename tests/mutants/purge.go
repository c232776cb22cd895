package mutants

// purging holds the bugs that would leave purged data readable or on disk, or erase other data.
var purging = []mutant{
	one("a purge takes the current contents of a file with links", "./namespace TestPurge", "namespace/retain/purge.go",
		"tx.Tree().Inode(f.Ino).Linked", "false"),
	one("a later purge makes contents readable again", "./namespace TestPurge", "namespace/retain/purge.go",
		"before > purgedBefore(tx.Before(), f.Ino)", "before > 0"),
	one("a purge follows a directory that has left its path", "./internal/fs/purge TestPlan",
		"internal/fs/purge/plan.go", "until := min(e.Until, left);", "until := min(e.Until, left|hlc.Latest);"),
	one("a purge misses the copy of a part", "./internal/fs/purge TestCopiesAfterMoves", "internal/fs/contents/change.go",
		"e.Origin.Add(skip)", "e.Origin"),
	one("an erased range is served", "./versionlog TestCompactErasesRanges", "versionlog/record/erase.go",
		"return ok && from < to", "return ok && from > to"),
	one("erasure skips the live records of a compacted segment", "./versionlog TestCompactErasesRanges",
		"versionlog/compact.go", "len(p.opts.deadRanges(meta)) == 0", "len(p.opts.deadRanges(meta)) >= 0"),
	one("erasure forgets the references that did not fit", "./shards/gc TestExactRefs", "shards/gc/erasure.go",
		"x.refs = x.refs[:x.search(x.to)]", "x.refs = x.refs[:x.search(x.to-1)]"),
}
