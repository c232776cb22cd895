// Package lease lets a mount answer from its caches without asking a replica, and still see every
// change that has returned on another mount. See Gray and Cheriton, Leases (SOSP 1989).
//
// The namespace, a replicated state machine, records what each mount holds, and refuses the
// operations that conflict. This package is the mount's side of that protocol, and is the same on
// nodes and on clients. A mount can hold four things:
//
//	lease            the mount may cache a directory
//	intent           the mount is changing a directory, so no other mount gets a lease there
//	exclusive lease  the mount may queue changes of a directory (write-back)
//	rights           the mount may cache or buffer the contents of a file
//
// A claim (namespace.Claim) names a directory and some of its parts: the names of its
// subdirectories (Paths), its entries and their inodes (Listing), the data of its files (Contents),
// or who may use the directory (Permissions). Mounts that create files in one directory at the same
// time can all keep Paths and Permissions.
//
// A mount that needs what another mount holds is the waiter. The waiter recalls the claim, and the
// holder answers by returning the claim. If the holder stays silent, the waiter revokes the claim.
//
//	reader                      namespace                      writer
//	  |-- Lease(dir) -------------->|                             |
//	  |   reads from its caches     |<------------- Create(dir) --|  fails with errs.Leased
//	  |<-- its Holding has changed -|<------------- Intend(dir) --|  recalls the lease
//	  |   empties the kernel's cache|                             |
//	  |-- Return(dir) ------------->|<------------- Intend(dir) --|  nothing is in the way
//	  |                             |<------------- Create(dir) --|
//
// Only the writer's call waits. The replicas go on with other operations.
//
// # Leases
//
// A mount asks for the lease on a directory after four reads there within a second have had to go
// to a replica (demand.go). The mount then fetches the directory's rows into the router's cache, in
// a few round trips (survey.go). A mount with local replicas reads the replicas instead, and needs
// leases only to let its kernel cache names.
//
// A lease is valid for a term of one second (namespace.LeaseTerm). To renew all of its leases, the
// mount makes one linearizable read of its Holding, the row of the namespace that lists its
// recalls. If the row shows no recall, a new term runs from the start of the read. No term can
// therefore begin after a recall. A waiter that has had no answer for 1.2 s (namespace.RevokeAfter)
// knows that the holder's last term is over, even if the holder is cut off, and revokes the leases.
// The two machines compare no clocks. An idle mount renews nothing. It returns all of its leases after
// recalls in three directories, unless its kernel is caching under them.
//
// # Small files
//
// A program that reads many small files would wait for a round trip for each. So on the second such
// read in a directory with a lease on Contents, the mount fetches the files of up to 64 KiB that
// are likely to follow, with one request for each group (small_files.go). It fetches further ahead
// with each read, and keeps at most 8 MiB. Once programs have read in three directories within a
// second, the requests also cover the directories that a walk of the tree would reach next. The
// mount stops fetching ahead while programs leave too many of the files unread.
//
// Each file arrives with its attributes, which every change of the contents rewrites. The mount
// uses the bytes only if the lease shows that the file still has those attributes. So no change has
// to find the fetched bytes, not even a change through this mount.
//
// # Intents
//
// The namespace refuses a change that conflicts with a lease, and the writer repeats the change
// after a recall. That does not work in two cases. A data shard knows nothing of leases, so the
// shard would accept a write to a file whose size another mount has cached. And a mount that
// submits several operations without waiting cannot repeat the first after the second has been
// applied. In both cases the mount records an intent beforehand, which recalls the leases and
// prevents new leases.
//
// Intents do not conflict with each other, so they delay no writer. A reader that is denied a lease
// asks the writer to return its unused intents, and reads from the replicas meanwhile. If the writer
// does not answer for ten seconds, the namespace ends the writer's intents on names. An intent on
// contents does not lapse in that way, because a delayed write may reach its shard at any time.
//
// # Write-back
//
// With the exclusive lease on a directory (delegation.go), a mount runs the namespace's state
// machine itself to find the outcome of a change, answers the program, and queues the change
// (queue.go). The mount's own calls read a draft: the applied state with the queue on top
// (draft.go). Any other mount must recall the lease even to read the directory, and the holder
// empties its queue before it answers. So no other mount can tell that a change was queued.
//
//	calls --> open batch --> sealed batches --> round:  contents of new files, group by group
//	                                                    then the batches, each one atomic
//
// A queued change is a step, and a batch is a series of steps that the namespace applies
// atomically. The queue also has the first contents of the files that its steps create
// (new_inode.go). Those files get their inode numbers from a range that the mount has reserved. A
// round sends all that is queued (sender.go), so each group syncs once for many files.
//
// An operation that is not queued is direct. A direct operation first drains the queue, which means
// that it waits until the namespace has applied the queue.
//
// # When a change is queued
//
// A change is queued only if all of the following hold. Otherwise the change is direct.
//
//   - The mount writes back (Config.WriteBack), and is not stopping.
//   - The calling process is in a burst: it has made 32 changes in quick succession, and has run
//     no other program in between. Waiting for a processor is no pause. Package vfs decides that. A
//     script might read the clock after a call, and expect history to show the call at that time.
//   - The operation is of a kind that a batch can hold (namespace.PreviewStep), and the preview
//     does not fail for a quota.
//   - The namespace's group is up, has disk space and is not throttled (accepts). A queued call
//     has returned, so it can no longer get ENOSPC.
//   - If the queue is empty, at most 256 KiB of direct writes are waiting to be sent. A round
//     would have to wait behind those writes.
//   - The mount has the exclusive lease on each directory of the change, and an inode number if
//     the change needs one, or gets them after at most two waits of 200 ms. The mount does not ask
//     for a directory that was just denied or recalled. It does wait for readers to give way.
//   - The term is running, and the mount is not returning its exclusive leases.
//   - No direct operation of the mount is under way, or all such operations end within 20 ms. The
//     draft would lack their effects.
//   - Write-back is not paused. It pauses for up to 2 s after such a wait has failed, and when the
//     queue keeps being drained after a few steps (drainLocked).
//
// A full or late queue does not make a change direct. The caller waits for room (hasRoomLocked).
//
// A write is queued only if it continues at the end of a file whose creation is in the open batch,
// before the creator closes the file. The write must not be synchronous, the file must stay within
// 512 KiB and fit into the queue, and the file's data shard must pass accepts.
//
// # Rights to files
//
// Leases and intents keep the rows of a directory current. They do not suit the contents of an open
// file: a writer keeps its intent for as long as the file is open, and a reader that is denied a
// lease cannot keep its kernel from caching pages. So a Sharer also holds namespace.Rights, and a
// mount buffers or caches a file only while no other mount can notice. See Nelson, Welch and
// Ousterhout, Caching in the Sprite Network File System (1988).
//
// There are two kinds of rights. A use lets a mount access a file (UsesFile), or lets its kernel
// cache the pages or the size. A privilege lets a write return early: before the shard has ordered
// the write (MayBuffer), or without a recall of other kernels' caches (MayOverwrite, MayResize).
//
//	reader                      namespace                      writer
//	  |                             |<---- asks for privileges ---|  buffers its writes
//	  |-- asks for uses ----------->|---------- recall ---------->|  drains them
//	  |<----------------------------|<--------- answer -----------|
//	  |   fills the kernel's cache  |                             |  writes, and waits for the shard
//	  |<--------- recall -----------|<---- caches are outdated ---|
//	  |   refreshes the kernel      |                             |
//	  |---------- answer ---------->|---------------------------->|  the write returns
//
// The writer recalls the caches after its change, not before. Suppose that the writer appends to a
// file that the reader serves with sendfile(2). That call stops at the size that the kernel has
// cached, and sends no request. So the reader must give its kernel the new size, and the new size
// is known only once the shard has ordered the append. For the same reason the reader keeps the
// right to cache the size until it closes the file. The reader does lose the right to cache pages,
// so further overwrites need no recall until the reader reads again.
//
// A mount that is alone in a directory gets its rights for all files there with one request. The
// first recall splits those rights into rights to the files that are open. A mount that goes on
// creating files in such a directory gets the rights to each file with its creation (Created).
// Rights have a term and are revoked as leases are, but separately: a mount that is banned from
// leases keeps its rights. A mount that reads a tree asks for its rights in many directories at once
// (askAheadLocked).
//
// A mount uses a right before the grant is durable, or else the first open in each directory would
// wait for the disks. If the namespace loses a grant in a crash, the mount notices within a term.
//
// # Concurrency
//
// Holder.mu guards the state of both the Holder and its Sharer. The package starts goroutines and
// blocks only through Config.Scheduler, and sorts what it takes from maps where the order matters.
// A simulator can therefore run the package deterministically.
//
// # Invariants
//
// A mount that is fenced fails all further calls on its open files, and starts again as after a
// crash.
//
//	LE1   While Remaining is positive for a claim, Draft is linearizable for the rows that the
//	      claim covers. So is Router.Applied for the contents of a file whose creation is not
//	      queued.
//	LE2   No other mount changes those rows until the time that Remaining has returned is over, or
//	      until Observer.Recalled has returned.
//	LE3   An operation that is submitted between Intend and Release is not refused for a lease,
//	      and leaves no other mount with a stale cache. The exception is a mount that ignores a
//	      reader for ten seconds: it loses its intents on names, and the namespace may refuse it
//	      again.
//	LE4   A holder that does not answer delays a writer by about 1.2 s (namespace.RevokeAfter),
//	      and then gets no lease for a minute (namespace.LeaseBan). The holder gets more time if a
//	      stalled group keeps it from sending its queue; see heldUp.
//	LE5   After Settle, the namespace has every queued change under the claim that had returned on
//	      any mount, unless that mount has died or will be fenced.
//	LE6   A queued change takes effect with the outcome that Queue has returned, or else the mount
//	      dies or is fenced. Whichever groups crash, the mount's surviving changes, queued and
//	      direct, are a prefix of its changes. Package losses reports the loss to the programs.
//	LE7   Once the oldest queued change has waited for half of MaxLag, a further call waits,
//	      unless the call completes a new file that is already queued. Otherwise tar could outrun
//	      the cluster, and its files would appear in history long after their calls had returned.
//	LE8   After Sharer.Settle, Cache or BeforeChange, a file's shard has every write that had
//	      returned on another mount, unless that mount has lost its rights while the write was
//	      buffered. After SettleAll the same holds for every file, except for writes that take
//	      longer than namespace.SnapshotPatience.
//	LE9   When a change returns, no other mount that still has its rights caches older pages or an
//	      older size. A mount starts to drop its pages before its rights can be revoked, except
//	      just after a slow read; see isFetchingLocked.
//	LE10  A mount that does not answer a recall of rights delays a call by about
//	      namespace.RevokeAfter. A writer that says that it is draining may take
//	      namespace.MaxStall, and longer while a group is down. A mount that has announced a live
//	      upgrade may take namespace.MaxPause.
//	LE11  A write that a mount had buffered when it lost its rights undoes no later change of
//	      another mount. The shard refuses the write instead; see AloneUntil.
//	LE12  The bytes that SmallFile returns were the file's contents at some moment of the call.
package lease
