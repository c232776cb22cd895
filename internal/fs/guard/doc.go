// Package guard authorizes the requests of client mounts at a gateway. It assumes that the client
// sends arbitrary bytes. Everything that is not listed here is refused.
//
// Within its grant, a client is trusted like the kernel of a node: it checks file permissions and
// chooses the user ID of its operations.
//
// # Confinement
//
// A confined client may use the inodes that are reachable from its root directory:
//
//   - A directory records its parent, so the guard walks up to the root.
//   - An orphan records the directory in which it lost its last link.
//   - Any other inode is reachable if one of its links is in a reachable directory.
//
// The guard needs nothing but the namespace for this, so any gateway can decide any request.
//
// An inode that is reachable now can be read with all of its own history. Any other can be read up
// to a retained timestamp at which it was reachable.
//
// # Freshness
//
// The guard first decides from the newest namespace that its node has seen, which needs no message.
// Before it refuses, it repeats the decision with a linearizable read. So a client never loses an
// access because its gateway lags, but may keep one for that long.
//
// # Invariants
//
//	GD1  A client submits only the operations of a mount, in its own name. Those include keep rules,
//	     snapshots and, unless it is confined, quotas. It releases the lock of another holder only
//	     after that holder was fenced, and can neither waive an orphan for another nor delete one.
//	GD2  A client changes the contents only of regular files (see also GD9), in their own shard, and is
//	     charged to their quota. The gateway refuses growth far beyond a quota's limit.
//	GD3  A read-only client changes only its locks, its leases, its pins and its waivers of orphans.
//	GD4  A confined client neither changes nor locks an inode that it cannot reach, nor its snapshots.
//	     It cannot remove or rename a protected snapshot of any directory. A manager can, and can set
//	     quotas, but only in the directories below its root. A tenant cannot set keep rules.
//	GD5  A confined client reads no attribute, name or content of an inode that it cannot reach, and
//	     no client reads streams. Change notifications, and the rows that they bring, reveal no more
//	     than reads.
//	GD6  Any gateway admits the requests of an honest mount, also for files that were renamed or
//	     unlinked within its root while they were open.
//	GD7  No request makes a replica panic or violate an invariant of its state machines, and the
//	     work to check one is bounded.
//	GD8  A confined client gets leases only on directories that it reaches, and recalls only those that cover
//	     inodes that it reaches, and the exclusive ones under its quota. No client revokes a lease before
//	     its term has ended, or writes to a file on which the gateway knows of a lease.
//	GD9  A client queues changes only in directories that it reaches. It stores contents without an inode
//	     only under numbers that it has reserved, and is charged to the quota of its exclusive leases.
//	GD10 A confined client gets and recalls rights only to files that it reaches, or whose home it reaches.
//	     It may make all mounts drain their writes for a snapshot. No client revokes rights before their term has ended.
//	GD11 A client stores bytes outside of a file's home shard only in chunks that the home shard has recorded.
//	     Until the bytes are attached, the size of their chunk counts against the file's quota.
package guard
