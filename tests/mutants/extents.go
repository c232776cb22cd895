package mutants

// extents holds the bugs that would let defragmentation or a combined read change a file.
var extents = []mutant{
	one("defragmentation undoes an overwrite", groups, "internal/fs/contents/defragment.go",
		"since > o.AsOf {", "since > o.AsOf && false {"),
	one("defragmentation fills a hole", "./internal/fs/contents TestDefragmentConflicts", "internal/fs/contents/defragment.go",
		"return old, at == end && len(old) == o.Extents", "return old, len(old) > 0"),
	one("defragmentation rewrites its own extents", "./internal/fs/contents TestAppendedDataIsRewrittenOnce",
		"internal/fs/contents/defragment.go", "return e.Len < largeExtent/2", "return e.Len < largeExtent"),
	one("a combined read skips the checksums", "./versionlog TestReadMany", "versionlog/read_many.go",
		" || rec.VerifyData() != nil", ""),
}
