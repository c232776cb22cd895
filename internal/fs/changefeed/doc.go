// Package changefeed reports changes to the filesystem in order, for dfs watch. Callers long-poll
// with the timestamp up to which they have seen everything.
//
// The feed stores nothing on disk. The logs supply every operation, including those that failed. The
// versioned index of the namespace shows what each one did, since it can be read just before and
// just after the operation's timestamp. If that history was thinned, the feed reports only the
// affected inodes.
//
// A page is made in three steps. A replica of each group makes its state final up to one timestamp
// and scans its log (source.go). The node merges the results by timestamp and group, as far as all
// scans got (merge.go). The group that owns the namespace then works out the effects (diff.go). A
// group is scanned even if it owns nothing, because a move leaves the log behind.
//
// Operations name inodes. That group also finds their paths, from the links that the inodes had at
// the time (paths.go), so a watch has no state besides its cursor. The mount then removes the events
// that the caller may not see.
//
// # Invariants
//
//	CF1  While its history is intact, a namespace operation is reported only if it had an effect.
//	CF2  A page has the operations of all groups in an interval of timestamps, each once, wherever
//	     their subgroups have moved. If a log no longer has them, or a group may have lost them in a
//	     recovery, the request fails. A page ends where such a gap begins.
//	CF3  A reply depends only on the directory and the cursor, so any node can continue a watch.
//	CF4  A confined client gets only the events that happened below its root.
package changefeed
