// Package rights lets a mount cache the pages of a file or buffer its writes, and still see every
// change that has returned on another mount. A Sharer is one mount's side of that protocol.
//
// Leases and intents keep the rows of a directory current. They do not suit the contents of an open
// file: a writer keeps its intent for as long as the file is open, and a reader that is denied a
// lease cannot keep its kernel from caching pages. So a mount also holds namespace.Rights, and a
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
// # Invariants
//
// The numbers are shared with package lease.
//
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
//	      another mount. The shard refuses the write instead; see late.go.
//	LE13  No change of another mount makes a buffered write fail, as long as the write's mount keeps
//	      its rights and the namespace keeps its view.
package rights
