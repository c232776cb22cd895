package kernel

// A Feature is something that older kernels lack.
type Feature struct {
	Name  string // as in dfs status --json
	Since string // the first release of mainline Linux that has the feature
	// Limit says which guarantee does not hold without the feature, and what to do. A mount that is affected
	// reports the Limit. It is empty if all guarantees hold.
	Limit string
}

// The features, as docs/kernels.md describes them.
var (
	Baseline = Feature{"baseline", "6.1",
		"dfs has never been tested on a kernel as old as this one; use Linux 6.1 or later"}
	ExpireNames = Feature{"expire-names", "6.2",
		"with the setting cache, a change on another machine can detach what is mounted inside this mount; " +
			"turn the setting off, or use Linux 6.2"}
	MountBeneath = Feature{"mount-beneath", "6.5", ""}
	MapAppends   = Feature{"map-appends", "6.6",
		"a shared mmap fails on a descriptor that was opened with O_APPEND; that needs Linux 6.6"}
	BirthTime = Feature{"birth-time", "6.6", ""}
	NoAppend  = Feature{"no-append", "6.9", ""}
	Resend    = Feature{"resend", "6.9",
		"if the dfs process is killed, bind mounts and containers lose this mount; to keep it needs Linux 6.9"}
	Abort = Feature{"abort", "6.9",
		"if the dfs process is killed, it and its callers can hang until root ends the mount; " +
			"to prevent that needs Linux 6.9, or fusectl mounted at /sys/fs/fuse/connections"}
	ThreadPidfd  = Feature{"thread-pidfd", "6.9", ""}
	ChrootMounts = Feature{"chroot-mounts", "6.11", ""}
	Idmap        = Feature{"idmap", "6.12", ""}
	ReadIdmap    = Feature{"read-idmap", "6.15", ""}
	ExitStatus   = Feature{"exit-status", "6.15",
		"a program that ignores an error can hide a lost call from its script, so prove a copy with sync DIR; " +
			"to prevent that needs Linux 6.15, or root with CAP_NET_ADMIN outside of a container"}
	WriteInPlace   = Feature{"write-in-place", "6.16", ""}
	DropNames      = Feature{"drop-names", "6.16", ""}
	LongListings   = Feature{"long-listings", "6.16", ""}
	UncachedWrites = Feature{"uncached-writes", "6.17", ""}
	Prune          = Feature{"prune", "6.18",
		"the memory limit does not bound the number of cached files; that needs Linux 6.18"}
	Sync = Feature{"sync", "6.18",
		"sync and sync -f do nothing on this mount, so use sync DIR; they need root, Linux 6.18 and a loop device"}
)

// Features lists all features, oldest first.
var Features = []Feature{
	Baseline, ExpireNames, MountBeneath, MapAppends, BirthTime, NoAppend, Resend, Abort, ThreadPidfd, ChrootMounts,
	Idmap, ReadIdmap, ExitStatus, WriteInPlace, DropNames, LongListings, UncachedWrites, Prune, Sync,
}
