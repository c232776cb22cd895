// Package kcache keeps the kernel's caches of one mount coherent with changes on other nodes. It decides
// for how long the kernel may cache what a reply says, invalidates what has changed, and has the kernel
// write back what applications have stored through mappings. Requests for a live file's attributes and
// contents pass through it on their way to package vfs.
//
//	attrLeases, nameTable     let the kernel cache attributes and names under leases
//	renameFollower            moves directories that other nodes rename
//	pageInvalidator           invalidates pages after remote writes, and around appends
//	sizeRevalidator           tells the kernel that a file has shrunk
//	KernelOwner               tracks the owner against which the kernel checks chmod(2)
//	writeback                 flushes pages that were dirtied through mappings
//	twins                     merge concurrent changes to one mapped page
//
// By default the kernel does not cache the names of live files. It may cache the attributes of
// directories, and briefly those of files, under leases that are revoked before a conflicting
// operation is acknowledged. It may cache the names of frequently used directories for a few
// milliseconds; a call that removes such a name, on any mount, waits for that time. Those names, and the
// attributes from a remote subgroup, are cached only within the mount's directory leases (package lease).
//
// A remote change to an open file returns only after Refresh has dropped the pages and given the kernel the
// new size (recalls.go). That serves all later calls. A read that is concurrent with the change needs more,
// because it must not miss what another reader has seen. The kernel fetches a file's attributes before it
// reads cached pages (AUTO_INVAL_DATA), and that request waits for the same refresh. Stores through remote
// mappings wait for nobody, so pages are also invalidated shortly after any change is delivered.
//
// A recall before the change would not make that work unnecessary. The kernel has no state in which it asks
// for the size before sendfile(2), so it must be given the new size, which is known only after the change. No
// notification lowers a size, so a truncation needs sizeRevalidator. And read(2) takes no lock that a recall
// could wait for, so a reader may be copying from a page at the moment when the size changes.
//
// The kernel pads a file's last page with zeros, which a reader would see if the size grew first. padding.go
// lists the ways in which it can grow.
//
// Config.TTL is a longer term under the same leases, which the names of files, absent names and listings get too.
// A recall invalidates such names instead of waiting them out. A standalone mount has every lease.
//
// FUSE lacks notifications for some of this, so the package also makes system calls on its own mount. The
// handlers must recognize their requests: see NodeOfName, WritesBack and Revalidates.
//
// # Invariants
//
// The numbers are shared with package fusefs.
//
//	U2   A remote change is visible to every call that starts after the change was acknowledged. A
//	     mapping shows it once an application fetches the file's attributes or locks the file, or
//	     after the background invalidation a few milliseconds later. Without a quorum, a node serves
//	     no current state except the root's attributes (vfs.StateReader.ForRoot).
//	U13  The kernel never uses attributes older than those visible on any node. They are invalidated
//	     before this node acknowledges or sends a change to them, or returns the lease on their
//	     directory, and are never cached beyond that lease or the node's read lease. An open file's
//	     attributes are cached only while none of its cached pages is older.
//	U15  The kernel never uses a directory name that any node shows as removed: this node neither
//	     submits a removal nor answers a recall while the kernel has the name. The exception is a thread
//	     that consumes its reply later than maxReplyDelay.
//	U16  With Config.TTL, the kernel gets a term only under a lease, and is notified when that ends. It may
//	     serve stale data until then: a recall waits only briefly for names, and terms outlast the leases
//	     of a mount that hangs or is cut off. An open file or directory may miss what the removal of its
//	     name does to its link count and ctime. U2, U13 and U15 hold for the contents of a file that has
//	     just been opened or locked.
//	U18  A direct append survives a concurrent change to the same page through a local mapping.
//	U24  Stores through a mapping are submitted before this mount releases any lock, and otherwise
//	     within about writebackInterval. When a lock is granted, all mappings show what was
//	     submitted before its release.
//	U25  Writing back a page of a file that another node also writes changes only the bytes that
//	     were modified here.
//	U26  The kernel moves a directory that another node has renamed, with the working directories
//	     and mounts below it.
//
// # Locking
//
// Ordinary mutexes are not held while waiting. writeback.mu may be held around twins.mu, and attrLeases.mu
// is held during the invalidation of attributes, which never blocks.
//
// A vfs.Mutex may be held while waiting for the kernel, which may in turn wait for the reply to a READ or a
// WRITE. So neither of those waits for Inode.invalidateMu, except for a direct append, for which the kernel
// has locked no page.
package kcache
