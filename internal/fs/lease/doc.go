// Package lease lets a mount answer from its caches without asking anybody, and still see every change that has
// returned elsewhere. It is the mount's side of the leases and intents of package namespace, and the same for
// members, other nodes and clients. See Gray and Cheriton, Leases (SOSP 1989).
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
// A mount asks for the lease on a directory that it has missed several times within a second (demand.go), and
// fetches the directory's rows in a few round trips (survey.go). The rows stay in the router's cache. A mount
// with local replicas reads those instead, and needs leases only to let the kernel cache names.
//
// One linearizable read of the mount's Holding renews all of its leases for namespace.LeaseTerm, if it shows no
// recall. An idle mount renews nothing. A writer whose recall stays unanswered for longer than a term therefore
// knows that the holder has stopped using its leases, and revokes them. That costs the holder only what it has queued.
//
// # Intents
//
// A mount needs an intent when it cannot have an operation refused: before it writes to a data shard, and before it
// submits operations without waiting for each. An intent on contents never expires: a write may arrive at any time.
// They delay no writer. A reader that is denied a lease asks the writer to return the intents that are not
// in use, and reads from the replicas until then.
//
// # Write-back
//
// With the exclusive lease on a directory (delegation.go), a mount computes the outcome of a change itself and queues
// it (queue.go). Its own calls read a draft, the applied state with the queue on top (draft.go). Any other mount
// must recall the lease before it reads or changes the directory, and the holder empties its queue before it answers.
//
//	calls --> open batch --> sealed batches --> round:  contents of new files, group by group
//	                                                    then the batches, each one atomic
//
// The queue has changes of the namespace, and the first contents of the files that they create (new_inode.go). Those get
// their inode numbers from a reservation. A round takes all that is queued (sender.go), so the groups sync once for many
// files. Any other operation is direct: it waits until the queue has been applied, and is then submitted as usual.
//
// # Rights to files
//
// Leases and intents keep the rows of a directory current. They do not suit the contents of an open file: a
// writer keeps its intent for as long as the file is open, and a reader that is denied a lease cannot keep
// its kernel from caching. So a Sharer also holds namespace.Rights, and a mount buffers or caches a file only
// while no other mount can notice. See Nelson, Welch and Ousterhout, Caching in the Sprite Network File System (1988).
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
// The writer recalls after its change, not before. sendfile(2) stops at the kernel's size without a request,
// so the reader must give its kernel the new size, and that is known only once the change is ordered. For
// the same reason a reader keeps the right to cache the size until it closes the file. It does lose the
// right to cache pages, so further overwrites need no recall until it reads again.
//
// A mount that meets no other in a directory gets its rights for all files there. The first recall splits
// them into rights to the files that are open. Rights have a term and are revoked as leases are, but by
// themselves: a mount that is banned from leases keeps its rights.
//
// A mount uses a right before the grant is durable, or the first open in each directory would wait for the
// disks. If the namespace loses a grant in a crash, the mount notices within a term.
//
// # Concurrency
//
// The package starts goroutines and blocks only through Config.Scheduler, so a simulator can run it.
//
// # Invariants
//
//	LE1  While Remaining is positive for a claim, Draft is linearizable for the rows that it covers, and so is
//	     Router.Applied for the contents of a file whose creation is not queued.
//	LE2  Those rows do not change on another mount until that time is over or Observer.Recalled has returned.
//	LE3  No lease refuses or misses an operation that is submitted between Intend and its release, unless
//	     it is on the namespace and the mount has ignored a reader for ten seconds.
//	LE4  A holder that does not answer delays a writer by about namespace.RevokeAfter, and then gets no lease
//	     for namespace.LeaseBan. For one that is draining, that time does not count while the waiter
//	     sees a group stall, nor for namespace.FailoverPatience afterwards. That ends after
//	     namespace.MaxStall, not counting the time for which a group is down.
//	LE5  After Settle, the namespace has every queued change under the claim that had returned on a mount,
//	     unless that mount has died or will be fenced.
//	LE6  A queued change takes effect with the outcome that Queue has returned, or else the mount dies or is
//	     fenced. What remains of its queued and direct changes is a prefix, whichever groups crash.
//	     Package losses reports such a loss to the programs.
//	LE7  No call starts to change another inode while a change has been queued for half of MaxLag.
//	LE8  After Sharer.Settle, Cache or BeforeChange, a file's shard has every write that had returned on
//	     another mount, unless that mount has lost its rights while the write was buffered. After SettleAll, that holds
//	     for every file, except for writes that take longer than namespace.SnapshotPatience.
//	LE9  When a change returns, no other mount that has its rights caches older pages or an older size.
//	     A mount starts to drop its pages before another can revoke its rights, except just after a slow read.
//	LE10 A mount that does not answer a recall of rights delays a call by about namespace.RevokeAfter. A writer
//	     that says that it is draining may take namespace.MaxStall, and longer while a group is down. A mount
//	     that has announced a live upgrade may take namespace.MaxPause.
//	LE11 A write that a mount had buffered when it lost its rights undoes no later change of another mount.
//	     The shard refuses the write instead.
package lease
