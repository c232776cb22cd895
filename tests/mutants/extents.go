package mutants

// extents holds the bugs that would let defragmentation or a combined read change a file.
var extents = []mutant{
	one("defragmentation undoes an overwrite", groups, "internal/objects/defragment.go",
		"since > o.AsOf {", "since > o.AsOf && false {"),
	one("defragmentation fills a hole", "./internal/objects TestDefragmentConflicts", "internal/objects/defragment.go",
		"return old, at == end && len(old) == o.Extents", "return old, len(old) > 0"),
	one("defragmentation rewrites its own extents", "./internal/objects TestAppendedDataIsRewrittenOnce",
		"internal/objects/defragment.go", "return e.Len < largeExtent/2", "return e.Len < largeExtent"),
	one("a combined read skips the checksums", "./versionlog TestReadMany", "versionlog/read_many.go",
		" || rec.VerifyData() != nil", ""),
}
