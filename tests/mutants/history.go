package mutants

// historyCommands holds the bugs of dfs log and dfs diff.
var historyCommands = []mutant{
	one("a scan for changes includes the start of its interval", "./internal/index TestChangedKeys",
		"internal/index/changed.go", "rowTime(history.it.Key()) > after", "rowTime(history.it.Key()) >= after"),
	one("a client names a node as the author", "./internal/fs/guard TestAuthors", "internal/fs/guard/guard.go",
		"node == 0 || node == c.cfg.Client", "node == 0 || node != 0"),
	one("a diff misses writes", "./internal/fs/changes TestDiff", "internal/fs/changes/inode_filter.go",
		"if e.Type == namespace.Regular {", "if e.Type == namespace.Fifo {"),
	one("a read hides an earlier chmod from a log", "./internal/fs/changes TestLogOfInterval",
		"internal/fs/changes/finder.go", "max(run.last, since) > s.after", "run.last > s.after"),
	one("a log shows the names in a directory that can only be searched", "./fusefs TestLogAndDiffPermissions",
		"internal/fs/changes/path_finder.go", "v.list = v.search && ", "v.list = v.search || "),
}
