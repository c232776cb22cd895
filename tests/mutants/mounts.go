package mutants

// mounts holds the bugs of a mount whose subgroups are remote, or that is confined.
var mounts = []mutant{
	one("a new file's inode is never read", "./fusefs TestRemoteChangesToNewFile", "fusefs/new_files.go",
		"go f.checkNewInode(n)", "_ = f.checkNewInode"),
	one("a failover leaves pages cached", "./fusefs TestFailoverInvalidatesPages", "fusefs/events.go",
		"f.onMissedWrites(n)\n", "_ = f.onMissedWrites\n"),
	one("a lookup shrinks a file during a write", "./fusefs TestWriteDuringRemoteTruncation", "fusefs/kernel_cache.go",
		"p.invalidateAttr(n.id)", ""),
	one("a file shrinks without the inode's lock", "./fusefs TestWriteDuringRemoteTruncation",
		"fusefs/size_revalidator.go", "if !r.inodeHeld {", "if false {"),
	one("a revalidation removes capabilities", "./fusefs TestRevalidationChangesNothing", "fusefs/xattr.go",
		"f.pages.revalidator.of(h.Pid) != nil", "false"),
	one("a failover wakes no lock waiter", "./fusefs TestRemoteLockWaiter", "fusefs/events.go",
		"f.locks.wakeWaiters()", ""),
	one("a failover loses renames", "./fusefs TestFailoverFollowsRenames", "fusefs/events.go",
		"vfs.Poke(f.follower.missed)", ""),
	one("a lock is granted before other groups report their writes", "./fusefs TestLockRevalidatesRemoteFiles",
		"fusefs/lock_requests.go", "slices.Compact(subs)", "subs[:0]"),
	one("a quota ignores late reports", "./fusefs TestRemoteQuota", "fusefs/quota.go",
		"q.reads.CatchUp(ctx, remote)", "q.reads.CatchUp(ctx, nil)"),
	one("a remote timestamp counts as pinned", "./fusefs TestRemoteHistoryIsNotPinned", "internal/fs/history/pins.go",
		"u.pin.Covers(ino) && m.local()", "u.pin.Covers(ino)"),
	one("a lookup reuses a state from before the mount's own change", "./fusefs TestLookupAfterOwnChange",
		"fusefs/path_walks.go", "step.changes != w.changes.Load() || ", ""),
	one("history shows a directory from before it entered the root", "./fusefs TestSubdirectoryMount",
		"internal/fs/history/rules.go", "return s, namespace.ErrOutsideRoot", "return s, nil"),
}
