package mutants

// endTimes holds bugs by which a row ends at another time than its file has stopped using it. TestHistories must find
// its bugs from what users can see: reads, dfs du, and the bytes on the disks.
var endTimes = []mutant{
	{"a purge leaves the garbage of a file that was emptied", chronicles, []edit{
		{"internal/fs/reclaim/collector.go", "hasGarbage = contents.HadGarbage(rows, s.first, s.by)", ""},
		{"internal/fs/contents/lifetime.go", "\treturn f.ends[generation]\n", "\treturn hlc.Latest\n"},
	}},
	one("a purge does not free what a file has replaced", chronicles, "internal/fs/purge/free.go",
		"err = collector.Free(ctx, f.Ino, f.Before)", "_ = collector"),
	one("a purge reaches a chunk's term beyond a file's departure", chronicles, "internal/fs/purge/free.go",
		"if needed > f.Before || f.Before == hlc.Latest {",
		"needed += 15e9\nif needed > f.Before || f.Before == hlc.Latest {"),
	one("overwritten bytes of a chunk end when they are deleted", chronicles, "internal/fs/contents/lifetime.go",
		"return e.Stored(), e.Ended", "return e.Stored(), v.Until"),
	one("replaced ranges wait for the term of their chunk", chronicles, "internal/fs/reclaim/collector.go",
		"isDue := u.Closed || u.Chunk.Expires() < now",
		"isDue := u.Closed && s.by != hlc.Latest || u.Chunk.Expires() < now"),
	one("a garbage generation ends when it is pruned", chronicles, "internal/fs/contents/lifetime.go",
		"\treturn f.ends[generation]\n", "\treturn hlc.Latest\n"),
	one("a removed file ends when it is dropped", chronicles, "internal/fs/contents/lifetime.go",
		"return min(f.ends[generation], f.unlinked)", "return f.ends[generation]"),

	one("the past of a nameless file shows holes", "./internal/fs/contents TestNamelessHistoryIsLost",
		"internal/fs/contents/lifetime.go", "return unlinked <= r.at && r.at < dropped", "return unlinked > dropped"),
	one("the past does not show retired extents", "./internal/fs/contents TestLifetimes",
		"internal/fs/contents/lifetime.go", "e.Stored() <= r.at && r.at < e.Ended", "e.Stored() > e.Ended"),
	one("a punched range can be filled again", "./internal/fs/contents TestFencesExpire",
		"internal/fs/contents/delete.go", "\t\tc.raiseFence(r)\n", ""),
	one("a replaced range can be attached again", "./internal/fs/contents TestChunkRefusals",
		"internal/fs/contents/attach.go", "ok && (!u.Closed || c.format < dataformat.EndTimes)", "ok && u.Len > 0"),
	one("the chunks of a removed file end when it is closed", "./internal/fs/reclaim TestRemovedFile",
		"internal/fs/reclaim/collector.go", "min(cmp.Or(u.Ended, at), limit)", "min(cmp.Or(u.Ended, at), max(limit, at))"),
	one("a tombstone goes before the backup has it", "./internal/index TestSweepKeepsRecentTombstones",
		"internal/index/sweep.go", "\tcase newest && since > s.Complete:\n", ""),
	one("a purge of release 0.2.0 counts as complete", "./internal/node/maintenance TestErasureOfEarlierRelease",
		"internal/node/maintenance/erasure.go", "d.Len() == 0 || d.Uvarint() < erasureRules", "d.Len() != 0 && d.Uvarint() < erasureRules"),
	one("a restored moment lacks the chunks that were punched since", "./internal/backup TestRowsThatEndEarly",
		"internal/backup/archive/revert.go", "err := im.reviveChunks(); err != nil", "err := im.x.Err(); err != nil"),
	one("a restored cluster keeps a removed file without its extents", "./internal/backup TestRowsThatEndEarly",
		"internal/backup/archive/prepare.go", "err := im.dropOrphans(); err != nil", "err := im.x.Err(); err != nil"),
}
