package mutants

// endTimes holds bugs by which a row ends at another time than its file has stopped using it. TestHistories must find
// each from what users can see: reads, dfs du, and the bytes on the disks.
var endTimes = []mutant{
	{"a purge leaves the garbage of a file that was emptied", chronicles, []edit{
		{"internal/fs/reclaim/collector.go", "hasGarbage = contents.HadGarbage(rows, s.first, s.by)", ""},
		{"internal/fs/contents/lifetime.go", "\treturn f.ends[generation]\n", "\treturn hlc.Latest\n"},
	}},
	one("a purge does not free what a file has replaced", chronicles, "internal/fs/purge/free.go",
		"err = collector.Free(ctx, f.Ino, f.Before)", "_ = collector"),
	one("a purge reaches a chunk's term beyond a file's departure", chronicles, "internal/fs/purge/free.go",
		"if needed > f.Before || f.Before == hlc.Latest {", "needed += 15e9\nif needed > f.Before || f.Before == hlc.Latest {"),
	one("overwritten bytes of a chunk end when they are deleted", chronicles, "internal/fs/contents/lifetime.go",
		"return e.Stored(), e.Ended", "return e.Stored(), v.Until"),
	one("replaced ranges wait for the term of their chunk", chronicles, "internal/fs/reclaim/collector.go",
		"isDue := u.Closed || u.Chunk.Expires() < now", "isDue := u.Closed && s.by != hlc.Latest || u.Chunk.Expires() < now"),
	one("a garbage generation ends when it is pruned", chronicles, "internal/fs/contents/lifetime.go",
		"\treturn f.ends[generation]\n", "\treturn hlc.Latest\n"),
	one("a removed file ends when it is dropped", chronicles, "internal/fs/contents/lifetime.go",
		"return min(f.ends[generation], f.unlinked)", "return f.ends[generation]"),
}
