// Package retain is the part of the namespace's state machine that decides which history exists. Its
// operations read inodes only through a Tree, and change none. Invariants whose names begin with T
// are those of package namespace.
//
// # Terms
//
//   - The namespace and the data shards, which have the contents of files, store versioned rows.
//     History is those rows read at an earlier timestamp. An extent is a row that refers to a
//     range of a file's bytes.
//   - A group is a set of replicas with one log. Each replica deletes old rows at its own pace
//     (garbage collection). A group without the namespace does so by a copy of this package's
//     rows. The leader is the member of the namespace's group that proposes background operations.
//   - A mount is the filesystem on one node or client. A confined client may use only one
//     directory tree. The node that serves the client, its gateway, enforces that limit.
//   - The policy retains every timestamp of a recent window, and single older timestamps, the
//     retention points. The other timestamps expire.
//   - A pin is a mount's request to keep history that an application is reading. Without a pin,
//     the timestamp could expire in the middle of a long copy.
//   - A history budget limits the space of old versions, for the cluster or for a directory with a
//     quota. Old versions are charged to a Producer.
//
// # Does a version still exist?
//
// Rules gives the answer, to readers and to garbage collection alike. An inode can be read at a
// timestamp if all of the following hold:
//
//  1. The timestamp has not expired. The policy retains it, a snapshot has it, or the reading mount
//     pinned it in time (SetPins).
//  2. If the timestamp has survived only as the snapshot of a directory, the inode is in the scope
//     of that snapshot.
//  3. The timestamp is not before the inode's Horizon, or else a snapshot has the inode.
//  4. For the bytes of a file, no Purge has erased them. A purge overrides snapshots too.
//
// For example, the policy keeps one day, and /a has a snapshot from last week. At the snapshot's
// timestamp /a/f is readable, and /b/g is not (rule 2). The root is readable only as a Path to /a.
//
// A row counts for the time during which its inode has used it, which may end before the row is deleted. The caller
// of a Filter supplies that time; see Row.
//
// Rules.Readable applies all four rules. Some callers have a different question, and no answer to
// these questions shows that a read of history is valid:
//
//   - Has garbage collection overtaken a read of the live filesystem? Rules.Overtaken.
//   - Which timestamps are worth trying? Rules.Preserves and Rules.PreservesAllSince, and for one
//     inode Rules.RetainedFor, Rules.RetainedForEntry and Rules.InSnapshot.
//   - Were these bytes erased on purpose? Rules.Purged.
//   - Is the tree at this timestamp what applications saw? Rules.GapAt and Rules.Gaps.
//
// # Retention
//
// Package retention computes which timestamps are retained. The result is stored here, so that all
// nodes expose the same history. SetPolicy, Snapshot and RemoveSnapshot define what to retain, and
// Thin, which the leader proposes periodically, expires the rest. Thin deletes nothing; each node's
// garbage collector does that later.
//
// The policy alone does not bound space: a file that is overwritten in a loop could fill the disks
// within the window. So Trim discards further history of individual inodes by giving them a
// Horizon. Package budget chooses the inodes. Expire does the same for the KeepRules of
// directories; see package usage.
//
// # Snapshots
//
// A snapshot belongs to a directory. The operation Snapshot only records a timestamp, as a Hold, so
// it takes no longer for a large tree. Nobody knows yet which inodes are in the tree, and the hold
// therefore retains every inode at first. The leader then lists the tree at that timestamp and
// stores its inode numbers, the scope (SetScope). From then on the snapshot retains only those
// inodes, and the directories above the tree, whose permissions guard the tree. A scope has inode
// numbers because they stay valid when files are renamed, and because the groups that store only
// contents know no paths.
//
// A snapshot of the root needs no scope, and Thin makes its timestamp a retention point. The
// snapshot of a subdirectory /a does not become a retention point. A user's time is rounded down to
// a retained timestamp, so a reader of /b could otherwise land on a timestamp at which only /a is
// readable.
//
// # Rows
//
// The notation is that of package namespace.
//
//	'a' ID(8)        audit record of a purge: ID, origin, uid, files, path, timestamp, number,
//	                 then the spared files unless there are none
//	'b'              cluster history budget, number of Trims, latest Trim cutoff
//	'c'              number of purges that all nodes have erased
//	'c' node(4)      number of purges that the node has erased
//	'c' 2 [node(4)]  the same two, from dataformat.EndTimes on
//	'e' inode        keep rule: duration, user ID, timestamp
//	'f' at part n(8) scope of a snapshot: part 0 marks it complete, 1 is a ScopeBlock of the tree,
//	                 2 marks n as a directory above it, and 3 is the ScopeStep in n (Child, Name)
//	'g'              number of purges
//	'g' inode        timestamp before which the file's contents are purged
//	'h' inode        horizon: last inode covered, Before, Stable
//	'k'              retention: Policy.All, list of tiers (period, duration), From,
//	                 list of delta-encoded retention points
//	'm'              gaps in history (see Missed): the two bounds of each
//	'n' node(4)      term of pins: when it was renewed, number of pins
//	'n' node(4) at   pin: all (0 or 1), then inodes of 8 bytes each, ascending
//	'p' dir          number of the directory's snapshots, time of their last change
//	'p' dir name     snapshot: timestamp, then optionally mode, uid, gid and ClientRoot
//	't'              time of the last change of a hold
//	't' at           hold: directory, Removed (0 or 1)
//	'u' quota uid    producer (key in varints): bytes thinned, time of last Trim, Refused
//
// # Invariants
//
//	RK1   Whatever is readable is kept. A read that Rules.Readable allows uses no row that
//	      Filter.Keeps rejects in the same state, or has rejected in an earlier state.
package retain
