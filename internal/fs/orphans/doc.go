// Package orphans decides when an unlinked inode, an orphan, can be deleted. The namespace lists the
// orphans, but only the mounts know which files are open. A Mount is one mount's side of the protocol.
// A reclaim.Reaper calls its Round periodically, and deletes the contents of the files.
//
//	first member                 namespace                  every mount
//	     |-- Announce ------------->|-- announcement at T ------>|   finds the orphans that it uses
//	     |                          |<-- Waive before T, --------|
//	     |                          |    except for those        |
//	     |-- Reap ----------------->|
//
// The first member is the node with the lowest ID among the mounts. It lists the orphans, and announces
// them if any is newer than the last announcement. Each mount then waives all orphans from before the
// announcement with one operation. A waiver is a promise never to open the orphan again. The mount
// keeps the orphans that it uses, and frees each of them later. The first member deletes the orphans
// that all members have waived.
//
// # Costs
//
// A mount reads the announcement and its own waiver time. A remote namespace reports the changes of
// both rows, so a mount sends nothing while no file is removed.
//
// For each announcement, a mount must find the inodes that it uses and that are orphans. It goes through
// the shorter list. An idle mount uses few inodes, and looks up each of them, whatever the number of
// orphans. A mount whose kernel caches a large tree scans the orphans instead. So does a mount in its
// first round, because it must free the orphans that an earlier process has kept.
//
// # Races
//
// An open counts its file as open, reads the inode, and calls MayOpen if the inode has no links. A
// round reads the announcement, then looks at the open files, and then makes its promise. If the round
// has missed a file, the open has read the inode after the announcement, and so calls MayOpen. Before
// the promise, MayOpen adds the file to those that the round keeps. After the promise, MayOpen refuses.
//
// A create cannot count its file before it knows the inode number, and the file may be an orphan by
// then. So a round waits for the creates that began before it has read the announcement (TrackCreate).
//
// A round takes the announcement from a linearizable read. If a crash of the namespace's group undoes
// the announcement, the router fences the mount. Otherwise the group could go on to create orphans with
// earlier timestamps, which the mount would waive without having seen them.
//
// # Concurrency
//
// A Mount starts no goroutine, and blocks only in calls of its Cluster, so the simulator runs it.
//
// # Invariants
//
//	OP1  No orphan is deleted while a member has it open.
//	OP2  An orphan is deleted once no member uses it, whatever other orphans are in use, and whichever
//	     processes have died.
//	OP3  For each announcement, a mount that uses few inodes and no orphan submits one operation, and
//	     reads a number of rows that does not depend on the number of orphans. Without a new orphan,
//	     such a mount submits nothing after its first round.
package orphans
