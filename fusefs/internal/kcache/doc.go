// Package kcache keeps the kernel's caches of one mount coherent with changes on other mounts.
//
// The package decides for how long the kernel may cache each reply, invalidates what has changed,
// and makes the kernel write out what programs have stored through mappings. Requests for the
// attributes and contents of a live file, as opposed to a file in history, pass through the Cache
// on their way to package vfs.
//
//	attrWarranties, nameTable  let the kernel cache attributes and names
//	renameFollower             moves directories that other mounts rename
//	pageInvalidator            invalidates pages after remote writes, and around appends
//	sizeRevalidator            tells the kernel that a file has shrunk
//	ownTruncations             hold READs until the kernel knows of a truncation on this mount
//	KernelOwner                tracks the owner against which the kernel checks chmod(2)
//	pageOut                    flushes pages that were dirtied through mappings
//	twins                      merge concurrent changes to one mapped page
//
// # What the kernel does
//
// Most rules in this package follow from six facts about FUSE in Linux:
//
//   - The kernel ignores the attributes in the reply to a GETATTR or LOOKUP if the inode was
//     invalidated or written after the kernel sent the request. The mount is not told. The kernel
//     always accepts the reply to a SETATTR.
//   - A notification can raise the kernel's size of a file (Kernel.ExtendSize), but cannot lower
//     the size.
//   - read(2) fetches expired attributes before it uses cached pages (AUTO_INVAL_DATA).
//     sendfile(2), splice(2) and mappings use the cached pages and the cached size without any
//     request.
//   - The kernel pads the last page of a file with zeros, and read(2) copies from a page without a
//     lock.
//   - An invalidation of attributes never blocks. An invalidation of pages waits for the READs and
//     WRITEs that have locked those pages, and writes dirty pages out. An invalidation of a name
//     waits for the lock of its directory.
//   - The kernel reports neither mmap(2) nor a store through a mapping.
//
// # Names and attributes
//
// A term is the time for which a reply lets the kernel cache a name or attributes. The mount gives
// a term only while it is sure to hear of a change before any other mount can see the change. A
// mount with a local replica hears of each operation before the replica acknowledges the operation,
// for as long as the replica's read lease lasts. A mount also hears of changes in the directories
// on which it has a directory lease, because the writer recalls that lease first (package lease).
//
// By default the kernel may cache the attributes of directories for up to a second, and those of
// files for 20 ms. It caches no names of files. It may cache the names of frequently used
// directories for 10 ms, and a call that removes such a name, on any mount, waits until that term
// is over.
//
// The kernel fetches attributes again before it shows or checks them, unless they have a term. So a
// reply without a term need not be current in every field, which saves round trips in a directory
// that several mounts are changing. The reply to a LOOKUP may have an old size, or old times of a
// directory (ForLookup). The mode and the owner are always current, because the kernel uses them
// without asking again, for example to check the sticky bit.
//
// With Config.TTL, the user trades some of this strictness for speed. The kernel gets a long term,
// also for the names of files, for absent names and for listings. A recall then invalidates the
// names instead of waiting for their terms.
//
// # Pages and sizes
//
// A remote change to an open file returns only after Refresh has dropped this kernel's pages and
// given this kernel the new size (recalls.go). So every later call sees the change.
//
// A read that is concurrent with the change needs more. A reader on a third mount may already have
// seen the new bytes, and a later read here must not return the old bytes. So the mount also marks
// the file as stale when it hears of the change, and the GETATTR that precedes read(2) waits for a
// refresh. A store through a remote mapping causes no recall until its program syncs or closes the
// file, so a background task refreshes each stale file after 10 ms.
//
// It would not be simpler to recall the caches before the change. sendfile(2) never asks for the
// size, so the mount would still have to give the kernel the new size afterwards. A truncation
// would still need sizeRevalidator. And a recall cannot wait for a read(2) that is copying from a
// page, so the mount would still have to keep that reader from the padding (padding.go).
//
// FUSE lacks notifications for some of this work, so the package also makes system calls on its own
// mount. The handlers must recognize the requests that those calls cause: see NodeOfName,
// PagesOut and Revalidates.
//
// # Invariants
//
// The numbers are shared with the packages fusefs and vfs.
//
//	U2    A remote change is visible to every call that starts after the change was acknowledged.
//	      A mapping shows the change once a program fetches the file's attributes or locks the
//	      file, or after the background refresh. Without a quorum, a node serves no current state
//	      except the root's attributes (state.Reader.ForRoot).
//	U13   The kernel never uses attributes that are older than those visible on any node. The
//	      mount invalidates the attributes before this node acknowledges or sends a change to
//	      them, and before it returns the lease on their directory. No term outlasts that lease or
//	      the node's read lease. An open file's attributes get a term only while none of the
//	      file's cached pages is stale.
//	U15   The kernel never uses a directory's name that any node shows as removed. This mount
//	      neither submits a removal nor answers a recall while the kernel has the name. The
//	      exception is a thread that takes longer than maxReplyDelay to consume its reply.
//	U16   With Config.TTL, the kernel gets a term only under a directory lease or a read lease,
//	      and the mount notifies the kernel when the lease ends. The kernel may serve stale data
//	      until the notification: a recall waits only briefly for names, and a mount that hangs or
//	      is cut off notifies late. After the removal of its name, an open file or directory may
//	      show its old link count and ctime. U2, U13 and U15 still hold for the contents of a file
//	      that has just been opened or locked.
//	U18   A direct append survives a concurrent change to the same page through a local mapping.
//	U24   The mount submits the stores through mappings before it releases any lock, and otherwise
//	      within about pageOutInterval. When the mount grants a lock, all mappings show what the
//	      previous holder had submitted.
//	U25   If another node also writes to a file, writing out a page changes only the bytes that
//	      were modified here.
//	U26   The kernel moves a directory that another node has renamed, with the working directories
//	      and mounts below that directory.
//	U39   A mapping shows an overwrite that has bypassed the page cache once the write has returned,
//	      and a store to the same page does not undo the write.
//	U41   A read that races with a truncation, or with the failure of a buffered write, does not
//	      return the zeros with which the kernel pads a short READ. That holds for every reader,
//	      whether or not the mount can see its system call. There are two exceptions. splice(2)
//	      passes on pages that the kernel may zero afterwards, and a page fault may bring the
//	      padding to a concurrent read (short_read.go).
//
// # Locking
//
// Ordinary mutexes are not held while waiting, with one exception: refreshAroundLocks holds
// waitingChanges.mu until its ExtendSize has returned or blocked. pageOut.mu may be held around
// twins.mu, and attrWarranties.mu is held during the invalidation of attributes, which never blocks.
//
// A state.Mutex such as Inode.invalidateMu may be held while waiting for the kernel. The kernel may
// in turn be waiting for the reply to a READ or a WRITE that has locked a page. If the handler of
// that request waited for invalidateMu, the two would deadlock. So those handlers never take
// invalidateMu, except for a direct append, for which the kernel has locked no page. READs do wait for
// bypassState.submitting, whose holder therefore drops pages only around the READs in progress.
package kcache
