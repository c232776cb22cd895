package mutants

// restores holds the bugs of dfs restore.
var restores = []mutant{
	one("a restore gives a user the privileges of another", "./fusefs TestRestoreAsUser",
		"internal/fs/restore/access.go",
		"!it.old.IsDir() && !untouched &&", "untouched &&"),
	one("a restore leaves old pages in the kernel's cache", "./fusefs TestRestore$", "internal/fs/vfs/events.go",
		"fs.kernel.Bypassed(sub, at, op)", "_ = at"),
	one("a restore changes a file that has a link outside", "./internal/fs/restore TestOutsideIsLeftAlone",
		"internal/fs/restore/match.go", "changes && p.hasOtherNames(c.inodeState) || ", ""),
	one("a restore misses a link that is newer than its plan", "./internal/fs/restore TestOutsideIsLeftAlone",
		"internal/fs/restore/verify.go", "inside == now.Nlink", "inside > 0"),
	one("a restore overwrites a file that replaced the old one", "./internal/fs/restore TestReplacedByRename",
		"internal/fs/restore/match.go", "same || cur.ino == old.ino && ", "same || "),
	one("a restore ignores the lock file of a directory", "./internal/fs/restore TestLockedFiles",
		"internal/fs/restore/locks.go", " || above[path.Dir(e.path)] && isLockFile(e)", ""),
	one("a database is restored without the log that is named after it", "./internal/fs/restore TestCompanions",
		"internal/fs/restore/companions.go", "isLogOf(other, file) || isLogOf(file, other)", "isLogOf(file, other)"),
	one("files that were written in turns are restored alone", "./internal/fs/restore TestCompanions",
		"internal/fs/restore/companions.go", "interrupts(a, b) && interrupts(b, a)", "false"),
	one("a restore empties the unfinished tree of another", "./internal/fs/restore TestRestoresOnTwoMounts",
		"internal/fs/restore/run.go", "err = r.lockStagedDirs(batch)", "err = nil"),
	one("a restore links across a quota", "./internal/fs/restore TestQuotas",
		"internal/fs/restore/match.go", "return first.want.quota == it.parent.want.quota", "return true"),
	one("a restore begins without room for its files", "./internal/fs/restore TestQuotas",
		"internal/fs/restore/limits.go", "q.Files == 0 || !need.creates", "true"),
}
