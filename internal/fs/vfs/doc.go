// Package vfs is the filesystem that one mount serves, without FUSE. It turns calls such as open,
// write and rename into operations on the replicated state machines, and keeps the state that POSIX
// needs between calls. It works by inode number, and leaves permissions to the kernel.
//
//	          Kernel        caches and references; package kcache
//	            ^
//	calls -->  FS  --> Store    the cluster; package fsstore
//
// An FS consists of these parts:
//
//	FileReader      killable reads from the Store
//	operations      changes that wait for their results
//	File, Handle    what the kernel knows, and what is open
//	writeRun        the writes that form one version of a file
//	writeResults    the failures of a file's writes, until programs have learned of them
//	Atimes          batched access time updates
//	Placer, Cloner  the shards of new files, and copies that share data
//	openFiles       counts the users of each inode
//
// An FS holds no change that it has answered. Those are in the Store's outbox, which keeps their order.
//
// It also has a filelocks.Table, a quota.Enforcer and a reclaim.Reaper. Package state says how a
// call waits.
//
// # Terms
//
// The state machines are called subgroups. The namespace has the directories, inodes and locks.
// Each data shard has the bytes, sizes and times of some regular files. A subgroup belongs to a
// group: a set of replicas with one log, like a Raft group. A view is a group's current set of
// members, and a view change removes a failed member. A mount runs on a node, which has replicas,
// or on a client, which has none. A confined client sees only one directory tree.
//
// The mount submits an operation to the Store. The operation is delivered, or ordered, once every
// member has received it, and then has a result. It is durable only later, when every member has
// synced its log. A corked operation is held back briefly, so that it can be sent together with the
// next operations.
//
// The rows of a subgroup have history, so a file can be read as of a past timestamp. A live file
// belongs to the current state. Retention decides which timestamps stay readable. Thinning discards
// versions early, to keep a user or a quota directory within its history budget. A purge destroys a
// file's contents in all of history. A file is lost if its group has lost changes for good, so that
// its contents cannot be trusted.
//
// A mount is fenced when the cluster has taken away its locks, or has lost its operations. All
// further operations of the mount fail, and it starts again as after a crash.
//
// # Other mounts
//
// A call sees every change that has returned on any mount. To keep that promise without a round
// trip for each call, a mount holds four things (package lease):
//
//   - A lease on a directory lets the mount answer from its caches (validity.go).
//   - An intent says that the mount is changing a directory or its files, and keeps other mounts
//     from having leases there (intents.go).
//   - An exclusive lease lets the mount queue its changes of a directory, and submit them later
//     (write_back.go). The mount itself reads a draft: the namespace with the queue on top.
//   - Rights to a file let the kernel cache the file's pages, or let the mount buffer writes:
//     answer them before they are delivered (rights.go).
//
// A claim names what a lease or an intent covers: a directory and some of its parts. The parts are
// the names of its subdirectories (Paths), its entries and their inodes (Listing), the data of its
// files (Contents), and who may use the directory (Permissions). A file is always covered by its
// home, the directory in which it was created. A mount that needs what another mount holds recalls
// it, and revokes it if the holder does not answer. To settle a claim or a file is to wait until no
// mount has changes to it that are only queued or buffered.
//
// # Changes
//
// A change of names or attributes succeeds once it is delivered. Its method returns a Pending as
// soon as the operation is submitted. A write is normally buffered, and waits for its delivery if
// another mount uses the file. A buffered write is pending until it has left the outbox. Calls on
// this mount that read the file's contents or attributes first wait for the file's pending writes.
// FS.Write says what a write needs before it may enter the outbox.
//
// A burst is a quick series of changes by one process, such as tar (bursts.go). Within a burst, the
// mount queues the changes, and the first writes to new files.
//
// Access times follow the relatime rule and are replicated within a second. Programs that watch for
// changes learn within 100 ms that a written file was closed. File locks and their wait queues are
// part of the namespace, so they are cluster-wide.
//
// # Remote subgroups
//
// A subgroup is remote if this machine has no replica of it. The Store reads a remote subgroup over
// the network, and reports only the changes to keys that the mount has read (events.go). The mount
// therefore reads some keys just to subscribe to them. For example, a waiter that had not read its
// lock record would not be told that the lock was granted.
//
// A write does not read its inode each time. Suppose that the namespace is remote, and another
// mount changes a file's set-user-ID bit, flags or quota. Writes through existing handles respect
// that change only once the Store has reported it.
//
// # Invariants
//
// The numbers are shared with packages filelocks and fusefs.
//
//	U7    A write that has returned successfully is delivered, or else a later write, fsync or
//	      close returns its error. close waits for the delivery, unless the write is queued. An
//	      error is reported to two writes or one close of the same handle, and once to an fsync
//	      through each handle. The failure also counts as a loss (U38).
//	U9    The mount waives an unlinked inode only when the inode is not open here, and never
//	      opens the inode afterwards. The contents are deleted, despite any crashes, once all
//	      mounts have waived the inode. Mounts that have been absent for very long do not count
//	      (Store.Members). Package orphans has the protocol.
//	U14   An explicitly set atime is never overwritten because of an earlier read.
//	U28   The mount has read or written every remote key on whose changes it depends, and reads
//	      the key again after the Store reports that anything may have changed. So the rules for
//	      caches, locks, mappings and renamed directories (U2, U10, U24, U26) also hold for remote
//	      subgroups. An unavailable group delays neither an unmount nor the deletion of orphans in
//	      other groups.
//	U32   The mount queues only the changes of a process in a burst, and the writes to files whose
//	      creation is queued. Every later call on any mount sees the queued changes, unless this
//	      mount dies.
//	U34   A caller that survives a signal gets EINTR only while it waits for a lock, or during an
//	      outage if the signal asks it to stop. Its request has then changed nothing, and can be
//	      repeated.
//	U36   A change of a file's contents that has returned is seen by every later call on every
//	      mount. The exceptions concern mounts that have lost their rights; see LE8 and LE9 in
//	      package rights.
//	U38   Every change is recorded in the losses.Ledger from before the change returns until it is
//	      durable. The mount asks the Ledger before every change and every sync of an application,
//	      so a program whose earlier call was lost gets an error (losses.go). A removal first has
//	      the mapped pages written out that may find no room (mapped_pages.go).
//
// # Simulation
//
// The package starts goroutines, waits and reads the monotonic clock only through
// Store.Scheduler, and sorts what it takes from maps. So tests/sim/groups can run whole mounts
// deterministically. Signals, contended locks and live upgrades are the exceptions.
//
// # Locking
//
// Ordinary mutexes are neither nested nor held while waiting for the Store or the kernel, with
// these exceptions: the outbox's mutex may be held around Handle.mu, writeResults.mu and
// Kernel.MarkStale, and Handle.Save nests several mutexes while nothing else runs.
//
// A state.Mutex may be held while waiting, and around other mutexes.
package vfs
