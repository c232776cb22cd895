// Package namespace is the replicated state machine for filesystem metadata: directory entries,
// inodes, extended attributes (xattrs), ACLs, leases, quotas and orphans. All state lives in
// versioned records of the index. Apply writes new versions, and the query functions read through
// an index.Reader, so current and historical reads share one code path.
//
// Two packages below this one have operations and tables of their own in the same state machine.
// Package locks has the file locks. Package retain has the snapshots, and all else that decides which
// history exists. Decode and Apply accept their operations too, and pass them on by opcode. Neither
// package changes an inode. The invariants below cover all three packages.
//
// # Terms
//
//   - A mount is the filesystem as one node or one client serves it. A client has no replicas, and
//     sends its operations through a node, its gateway. An incarnation is one start of a node or a
//     client.
//   - A confined client may use only the tree below one directory, its root. The guard, which runs
//     in the gateway, enforces that. A client may be hostile, so many rules here limit how long a
//     mount can delay other mounts.
//   - The data shards are separate state machines that store the contents of files. They cannot
//     read the namespace.
//   - A group is a set of replicas with one log. A group stalls while it waits for a slow or failed
//     member.
//   - A holder is a mount with leases or rights. A recall asks the holder to return them. A
//     revocation takes them from a holder that does not answer. A ban denies the holder new ones
//     for LeaseBan.
//   - A step is an operation that a holder has queued. Its system call has already returned, so
//     refusing a step loses a change that the application believes is done. To drain is to send the
//     queued changes and await their results.
//   - The reaper is the background task that deletes orphans and their contents.
//   - A waiter is a mount that has made a recall, and waits for the answer. A mount is fenced when
//     it has lost a lock or acknowledged writes: all further operations of its incarnation fail.
//   - The leader is the member of the namespace's group that proposes the operations of background
//     work, such as Inherit.
//   - A history budget limits the space of old versions. An inode's horizon is the timestamp
//     before which its old versions have been discarded. Package retain explains both.
//   - An unversioned record has only its current value. A function that reads such a record needs
//     a reader of the newest state.
//
// # Encoding
//
// The first byte of a key selects the table. Inode numbers in keys are 8 bytes, big-endian, so a
// directory's entries are adjacent and sorted by name.
//
//	'G' node(4)      waiver time
//	'H' dir file     rights to a file, or with file 0 to the directory: list of node and Rights
//	'I' node(4)      Sharing: Incarnation, Seq, number of grants and of those with MayBuffer,
//	                 five times about slow answers, Revoked, list of Recalls, list of Waits
//	'I' node(4) dir file
//	                 marks an 'H' record that has the node; the value is empty
//	'J' 0            Delegates: Ended, list of node, quota and when it was Heard
//	'J' dir          exclusive lease: node
//	'K' node(8)      Delegation: Quota, number of batches, steps since it was told to stop,
//	                 list of Ranges, list of directories
//	'L' dir          leases and intents: list of node, leased Parts, intended Parts
//	'M' node(4)      Holding: Incarnation, Since, Asked, number of directories, end of a ban,
//	                 end of the effect of slow answers, list of Recalls
//	'M' node(4) dir  marks a directory that has the node in its 'L' record; the value is empty
//	'd' parent name  directory entry: inode number, type
//	'i' inode        inode: format (1, plus 32 Relinked, 64 has CtimeCalled, 128 has BtimeCalled);
//	                 flags (1 linkable, 2 has quota, 4 moved, 8 has author,
//	                 FileFlags); quota, if any; mode, uid, gid, nlink, length of xattr names;
//	                 btime; atime, mtime and ctime relative to btime; then parent and entry count
//	                 (directory), rdev (device) or target (symlink); home, unless a directory;
//	                 parent, if moved;
//	                 node, user ID and process ID of the author, if any; CtimeCalled and
//	                 BtimeCalled relative to ctime and btime, if any
//	'l' inode parent link, the reverse of an entry: the name ends the key or, for a directory,
//	                 is the value
//	'o' inode        orphan: Gone (0 or 1), list of nodes that keep it, Dir, Reserved,
//	                 Since unless it is 0
//	'q' quota        quota: Pending (0 or 1), directory, byte limit, file limit, history budget,
//	                 files used, metadata bytes, bytes logged and when, Outer, Inner, Remnant (0 or 1)
//	'r'              Announcement: At, Orphans
//	's'              next inode number (also used for quota IDs), number of inodes
//	'v' dir          exclusion from the backup: Since, Ended
//	'x' inode name   xattr value
//
// Flags, formats and types are single bytes, times are signed varints, and other numbers are
// unsigned varints. Strings and lists are length-prefixed. An operation is an opcode byte followed
// by its fields. The fields of an operation on files or leases have a fixed order, and the author
// may follow them; see WithAuthor. The other operations are rare, and use package tagged.
//
// # Validation
//
// Apply checks every condition that depends on the state, except access control. The caller's
// kernel has already checked permissions, the sticky bit and the group membership needed for
// setgid. As on other shared filesystems, a concurrent permission change does not affect the
// operation. The size, atime and mtime of a regular file belong to package contents.
//
// # Names
//
// Each directory entry has a second record, its link, which is keyed by the inode that the entry
// refers to. Links and Path therefore find the names of an inode, now or in history, without
// searching. An operation changes both records together, and both follow the horizon of the directory.
//
// # Leases
//
// A mount with a lease on Parts of a directory answers from its caches, because no other mount
// changes those parts. Suppose that mount A has cached that d/f does not exist, and mount B creates
// d/f. If the Create succeeded, A would still answer ENOENT after B's call had returned. So the
// Create fails with errs.Leased. B then records an intent (Intend), which recalls A's lease, and
// repeats the Create once A has answered (Return). The intent also prevents new leases. Otherwise A
// could get the lease again before each of B's attempts.
//
// The data shards cannot see leases, and so cannot refuse a write. A mount therefore records an
// intent on Contents before it writes. Leases do not conflict with each other, and neither do
// intents. Package lease is the mount's side of this protocol. Like locks, leases have no history.
//
// No lease covers access times, Inode.Quota, or an inode without links: Touch, Inherit and Reap
// never wait.
//
// # Exclusive leases
//
// A mount with the exclusive lease on a directory (Acquire) is the only mount that may read or
// change the directory. The holder can therefore compute the outcome of an operation itself
// (PreviewStep), answer the program, and later submit many steps as one Batch. A directory that a
// step creates is exclusive from its start, so tar can fill the directory without waiting. All
// exclusive leases of a mount together are its Delegation.
//
// The namespace lacks the queued steps, so even a reader on another mount would miss calls that
// have returned. A reader finds the lease with ExclusiveHolder, and recalls the lease with an
// intent.
//
// Some operations wait until no mount, not even their own, has an exclusive lease in a whole tree:
//
//   - A snapshot would lack the queued steps.
//   - A new or lower quota might refuse the queued steps. For the same reason, a change waits if
//     it would take the room that a quota keeps for the holders' queues.
//   - The move of a directory could take the tree out of a confined holder's root, and the holder
//     could go on changing the tree.
//
// # Rights
//
// Leases cover directories. Rights cover the contents of files: they say whether a mount may cache
// a file, or return from a write before the write is ordered. For example, mount A buffers writes
// to a file, and mount B wants to read the file. B's Share recalls A's right to buffer, and B waits
// for the answer. Otherwise B would miss writes that have returned on A.
//
// There are two kinds of rights. A use lets a mount read, change or cache a file. A privilege lets
// the mount's writes return without waiting for the replicas, or for the caches of other mounts.
//
// # Quotas
//
// A quota limits a directory tree. Each inode stores the quota it is charged to, inherited from its
// directory at creation, so accounting never walks up the tree. A file can therefore move between
// quotas only by being copied: Rename and Link fail with CrossDevice, as with XFS project quotas.
// When a non-empty directory gets a quota, the leader propagates it top-down with Inherit, one
// directory at a time.
//
// Quotas nest. An inode stores only its innermost quota, and each quota stores the next outer
// quota. The counts of a quota include the counts of its inner quotas, and a change must fit into
// all enclosing quotas. So a generous quota on /a/b does not lift the limit on /a.
//
// # Orphans
//
// An inode that loses its last link becomes an orphan, because a program on any mount may still
// have the file open. The orphan's record says since when. Package orphans is the mounts' side of the
// three steps that delete the inode:
//
//   - One node submits Announce, which asks the mounts to waive the orphans that exist.
//   - Each mount submits Waive, which sets the mount's waiver time. The mount has then waived
//     all older orphans, except for those that it keeps, and must refuse to open them.
//   - The node submits Reap, which deletes the orphans that all mounts have waived.
//
// A waiver is one row, however many orphans it covers, so the operations for a removal do not grow
// with the number of mounts. (A mount that uses many inodes still reads the list of orphans.) An
// exception is stored in the record of its orphan. So a mount can keep any number of orphans for
// any time, and its row neither grows nor holds back other orphans.
//
// The contents of a regular file are in a data shard, and take a second operation to delete. A
// crash in between must not leak them. So an orphan record marked Gone remains until Dropped
// confirms that the contents are deleted too. All of these operations are idempotent, so after a
// crash any node can list the Orphans and resume.
//
// # Invariants
//
//	T1   Apply depends only on the state, the operation and the timestamp, so replicas have equal
//	     Digests.
//	T2   An inode's link count is the number of entries that refer to it; a linked directory's is 2
//	     plus its number of subdirectories. Every entry refers to an existing inode, entries and
//	     links correspond one to one, and entry counts are exact. An inode has an orphan record
//	     that is not Gone if and only if its link count is 0.
//	T3   No directory is its own ancestor. Every linked directory below the root has exactly one
//	     entry, in its Parent, and descends from the root.
//	T4   While a version is retained, later operations never change the result of reading it.
//	     Locks, leases and rights have no history, and are exempt.
//	T5   A failed operation changes nothing.
//	T6   Every record decodes, the counters are exact, and inode numbers are never reused.
//	T7   No two owners hold conflicting locks, every waiter conflicts with a held lock, and
//	     ReleaseNode releases all of a node's locks.
//	T9   Every snapshot's directory exists, and its tree is intact at its timestamp. Snapshots
//	     are found through their directory, so Rmdir and Rename refuse to remove such a directory.
//	     An expired timestamp is never retained again, even under a longer policy. Garbage
//	     collection may have deleted some of its rows, and a reader would see an incomplete tree.
//	T10  Not even root can change the links or attributes of an immutable or append-only inode, or
//	     remove entries from such a directory. An immutable directory also refuses new entries.
//	     SetFlags and Touch are exempt. An append-only inode allows setting its times to now and
//	     clearing its privileges, because an append does both.
//	T11  A quota's file count is the number of linked inodes charged to the quota or to its inner
//	     quotas, including the quota's own directory. An inode without a quota of its own is
//	     charged to its directory's quota, unless the inode predates that quota or has a link
//	     elsewhere.
//	T12  Horizons only advance and never affect a snapshot. A read that retain.Rules allows returns
//	     the same result as before any Trim, except for the times and counts of a traversable
//	     directory.
//	T13  A quota's Metadata is the sum over the inodes charged to the quota or to its inner
//	     quotas. Only SetQuota, Inherit and the steps that follow an Inherit can take the sum
//	     over the limit.
//	T14  Purged contents never become readable again. The current contents of a file with links
//	     are never purged.
//	T15  While a mount has a lease, no operation of another mount changes the Paths, the Listing
//	     or the Permissions that the lease covers. A lease that conflicts with another mount's
//	     intent is older than the intent, and has been recalled.
//	T16  While a mount has an exclusive lease, no other mount has a lease on the directory. If
//	     another mount's change uses the directory or its files, the only possible outcome is
//	     errs.Leased.
//	T17  A step has the outcome of its preview, unless the lease was revoked, the holder has
//	     queued more than MaxQueued steps, or the holder has ignored a request to stop.
//	T18  A privilege is granted only while no other mount has a conflicting use; see Rights. A
//	     request recalls all conflicting rights of other mounts.
//	T19  Reap deletes an orphan only if each member has a waiver time after the orphan's Since, and
//	     does not keep the orphan. A mount cannot take a waiver back, and changes the record of an
//	     orphan at most twice.
//
// Check verifies T2, T3, T6, T7, T9, T11, T13, T15 and T16 over an entire state. Of T9, Check verifies
// only that each snapshot's directory exists and that its timestamp is retained.
package namespace
