// Package vfs is the filesystem that one mount serves, without FUSE. It turns calls such as open, write and
// rename into operations on the replicated state machines, and keeps the state that POSIX needs between
// calls. It works by inode number, and leaves permissions to the kernel.
//
//	         Kernel      caches and references; package kcache
//	           ^
//	calls --> FS --> Store      the cluster; package fsstore
//
// An FS consists of these parts:
//
//	StateReader, submitter  killable reads from and submissions to the Store
//	File, Handle            what the kernel knows, and what is open
//	writeRun                the writes that form one version of a file
//	pendingWrites           writes that have returned but are not delivered
//	writeCoalescer          merges small writes into one operation
//	lockTable               cluster-wide fcntl and flock locks
//	quotaEnforcer           byte quotas
//	atimeTracker            batched access time updates
//	closeReporter           batched reports of files closed after writing
//	openFiles, reaper       delete unlinked files after their last close
//
// # Changes
//
// A change of names or attributes succeeds once it is delivered, which means that every member has received
// it. Its method returns a Pending as soon as the operation is submitted. A write returns at that point
// too, unless another mount uses the file (rights.go). Its result is collected later, and local calls for the
// file's contents or attributes first wait for its pending writes.
// Small writes are coalesced while the previous write is in flight.
//
// Within a burst (bursts.go), changes and the first writes to new files are queued instead (write_back.go).
//
// Access times follow the relatime rule and are replicated within a second. Watchers learn within 100 ms
// that a written file was closed. File locks and their wait queues are part of the namespace, so they are
// cluster-wide.
//
// # Waiting
//
// The context of a call is usually a Caller. A harmless signal does not end its waits, but the death of
// its thread does (WaitKillable). Before a call first waits for anything but the local disk, it calls
// WillWait. So a call that needs no other node can be served by the goroutine that has received it,
// and nothing has to predict which calls those are.
//
// # Remote subgroups
//
// In a cluster with several groups, and on a client, some subgroups have no replica on this node. The Store
// reads those over the network, and reports only the changes to keys that the mount has read (events.go).
// The mount therefore reads the keys that it depends on: those of an open file, and the lock record of a
// waiter. Background work uses one group after another and skips those that are unavailable. A call that
// waits for one ends if its caller is killed or asked to stop, or if the Store gives up (remote.go,
// interrupts.go).
//
// Under the lease on a directory, the mount reads its entries and attributes without a round trip (leases.go).
// Before it changes what other mounts may have leased, it recalls their leases (intents.go).
//
// A read that is given up finds no rows, and fails the index.Scope of its reader. For a request that is
// the Caller: nothing more is submitted for it, and its reply is the error.
//
// Writes do not read their inode. So if the namespace is remote, another node's change to a file's set-user-ID bit,
// flags or quota affects writes through existing handles only once it is reported.
//
// # Invariants
//
// The numbers are shared with package fusefs.
//
//	U7   A write that returned successfully is delivered, at the latest by close unless it is queued, or
//	     else a later write, fsync or close returns its error. An error is reported once to a write or close of
//	     the handle, and once to an fsync through any handle. It also counts as a loss (U38). A file's
//	     pending writes are bounded.
//	U9   An unlinked inode is released only when it is not open here, and is never opened
//	     afterwards. Its contents are deleted, despite any crashes, once all nodes have released it,
//	     except those absent for very long (Store.Members).
//	U10  A granted lock is released when POSIX requires, at the latest when the handle that
//	     requested it is closed or the node restarts. Until then no conflicting lock is granted,
//	     unless the node has long been unreachable (Store.Silent). In that case its mount is aborted
//	     before it makes another change. No call that starts after the close is refused because of the
//	     lock, unless the holder's mount does not answer (lock_questions.go).
//	U14  An explicitly set atime is never overwritten because of an earlier read.
//	U17  The mount submits operations in the order of its replies: coalesced writes precede every
//	     later request. One append stays in order even if the kernel splits it into concurrent
//	     WRITEs.
//	U27  A file that another node executes cannot be opened for writing or truncated (ETXTBSY).
//	U28  The mount has read or written every remote key on whose changes it depends, and reads it again after
//	     the Store reports that anything may have changed. U2, U10, U24 and U26 thus hold for remote
//	     subgroups, and an unavailable group delays neither unmounting nor reaping in the others.
//	U32  Only the changes of a process in a burst are queued, and the writes to the files that it
//	     creates by them. Every later call on any mount sees them, unless this mount dies.
//	U34  A caller that survives a signal gets EINTR only while it waits for a lock, or during an outage
//	     if the signal asks it to stop. Its request has then changed nothing, and can be repeated.
//	U36  A change of a file's contents that has returned is seen by every later call on every mount,
//	     within the limits of LE8 and LE9.
//	U38  Every change is recorded in the losses.Ledger from before it returns until it is durable. The Ledger
//	     admits every change and every sync of an application.
//
// # Locking
//
// Ordinary mutexes are neither nested nor held while waiting for the Store or the kernel, with these
// exceptions: pendingWrites.mu may be held around Handle.mu and Kernel.MarkStale, and
// Handle.Save nests several while nothing else runs.
//
// A Mutex may be held while waiting, and around other mutexes.
package vfs
