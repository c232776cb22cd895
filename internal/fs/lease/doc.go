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
//	rights           the mount may cache or buffer the contents of a file (package rights)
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
// Package prefetch decides which leases are worth asking for, and fetches the rows and the small
// files that they cover. A mount with local replicas reads the replicas instead, and needs leases
// only to let its kernel cache names.
//
// A lease is valid for a term of one second (namespace.LeaseTerm). To renew all of its leases, the
// mount makes one linearizable read of its Holding, the row of the namespace that lists its
// recalls. If the row shows no recall, a new term runs from the start of the read. No term can
// therefore begin after a recall. A waiter that has had no answer for 1.2 s (namespace.RevokeAfter)
// knows that the holder's last term is over, even if the holder is cut off, and revokes the leases.
// The two machines compare no clocks. An idle mount renews nothing. It returns all of its leases after
// recalls in three directories, unless its kernel is caching under them.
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
// With the exclusive lease on a directory (delegation.go), a mount may answer changes before the
// namespace has them. Package outbox queues and sends those changes, and uses the leases through a
// Delegate. The mount's own calls read a Draft. Any other mount must recall the lease even to read
// the directory, and the Holder answers only after the queue has been applied. New files get their
// inode numbers from a range that the mount has reserved with the leases.
//
// # Concurrency
//
// A Holder makes the mount's rights.Sharer and prefetch.Prefetcher. Their mutexes are taken in this
// order: the Sharer's, the Prefetcher's, the Holder's. The mutex of the outbox precedes the Holder's.
// All three start goroutines and block only through Config.Scheduler, and sort what they take from
// maps where the order matters. A simulator can therefore run them deterministically.
//
// # Invariants
//
// A mount that is fenced fails all further calls on its open files, and starts again as after a
// crash. Package rights has LE8 to LE11.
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
//	      any mount, unless that mount has died or will be fenced. A crash can undo the revocation of that
//	      mount's leases. A caller that has revoked them, or has since called ReadLatest, is then fenced instead.
//	LE12  The bytes that SmallFile returns were the file's contents at some moment of the call.
package lease
