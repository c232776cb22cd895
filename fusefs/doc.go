// Package fusefs implements the mount. It translates the kernel's FUSE requests into operations on,
// and queries of, the replicated state machines. It serves both the current state and, through
// names such as @t=-10m, historical states.
//
//	/dev/fuse <--> request loop --> go-fuse's ProtocolServer --> filesystem --> Store
//
// The filesystem type holds the request handlers. They use these components, none of which refers
// back to it:
//
//	nodeTable, handleTable    the inodes that the kernel knows, and the open files
//	stateReader, submitter    killable reads from and submissions to the Store
//	cloner                    decides whether and how a copy can share stored data
//	writeCoalescer            merges small writes into one operation
//	pageInvalidator           page cache invalidation after remote writes
//	attrLeases, dentryLeases  let the kernel cache attributes and names coherently
//	notifier                  invalidates names and attributes under Config.Cache
//	renameFollower            moves directories that other nodes rename
//	writeback                 flushes pages dirtied through mappings
//	pageMerger, twins         merge concurrent changes to one mapped page
//	lockTable                 cluster-wide fcntl and flock locks
//	quotaEnforcer             byte quotas
//	atimeTracker              batched access time updates
//	closeReporter             batched reports of files closed after writing
//	reaper                    deletes unlinked files after their last close
//	history                   versions, pins and access rules for time travel
//
// # Current state
//
// A namespace or attribute operation returns once it is delivered, which means that every member
// has received it. Most replies are sent from a completion callback (async_ops.go), the rest by a
// waiting goroutine. A write returns once it is submitted. Its result is collected later, and local
// requests for the file's contents or attributes first wait for its pending writes. Small writes
// are coalesced while the previous write is in flight.
//
// By default the kernel does not cache the names of live files. It may cache the attributes of
// directories, and briefly those of files, under leases that are revoked before a conflicting
// operation is acknowledged. It may cache the names of frequently used directories for a few
// milliseconds; an operation that removes such a name waits for the lease to expire.
//
// The kernel fetches a file's attributes before it reads cached pages (AUTO_INVAL_DATA). After a
// remote change, the first such request waits until the pages are invalidated and, after a
// truncation, until the kernel has the new size (size_revalidator.go). Reads are therefore as fresh
// as the Store's. Mapped pages are invalidated shortly after the change is delivered.
//
// With Config.Cache the kernel caches names, attributes and listings for longer, and they are
// invalidated just after a remote change is applied here.
//
// Access times follow the relatime rule and are replicated within a second. Watchers learn within
// 100 ms that a written file was closed.
//
// The kernel checks permissions (default_permissions) and translates IDs in idmapped mounts. File
// locks and their wait queues are part of the namespace, so they are cluster-wide. The kernel does
// not forward locks on directories, so those are local to a node.
//
// # Remote subgroups
//
// In a cluster with several groups, and on a client, some subgroups have no replica on this node.
// The Store reads those over the network, grants no leases for them, and reports only the changes
// to keys that the mount has read (events.go). Requests that read them are never served inline. The
// mount reads the keys that it depends on: those of an open file, and the lock record of a waiter.
// Background work uses one group after another and skips those that are unavailable. A request
// that waits for one ends if its caller is killed or asked to stop, or if the Store gives up (remote.go,
// interrupts.go, history_waits.go).
//
// Writes do not read the namespace. So if it is remote, another node's change to a file's
// set-user-ID bit, flags or quota affects writes through existing handles only once it is reported.
//
// # History
//
// Every live directory has names such as @t=SPEC and @history, which package history resolves into
// read-only nodes. After each historical read, the handler checks that the timestamp is still retained
// or pinned. If not, it returns ESTALE, and the kernel, which does not cache those names, repeats the
// lookup. The calls of commands such as dfs log arrive as ioctls (call.go), and are served by the
// packages command, changes and restore.
//
// # Invariants
//
//	U1   Every error passes through the table in errno.go exactly once. An unlisted kind becomes EIO
//	     and is logged.
//	U2   A remote change is visible to every call that starts after the change was acknowledged. A
//	     mapping shows it once an application fetches the file's attributes or locks the file, or
//	     after the background invalidation a few milliseconds later. Without a quorum, a node serves
//	     no current state except the root's attributes (forTraversal).
//	U3   A historical handle keeps its timestamp, as does an open directory from its first read or
//	     rewind. Once the timestamp is no longer retained, reads of data without a local copy may
//	     fail with ESTALE, and a live directory continues with its current entries.
//	U4   History is read-only (EROFS).
//	U5   A node stays in the table exactly as long as it has kernel references or open handles.
//	U6   Some goroutine is always reading requests. A reader that may block gives up its slot, and
//	     one that blocks unexpectedly soon loses it. Each request gets exactly one reply.
//	U7   A write that returned successfully is delivered, at the latest by close, or else a later
//	     write, fsync or close returns its error. An error is reported once to a write or close of
//	     the handle, and once to an fsync through any handle. A file's pending writes are bounded.
//	U9   An unlinked inode is released only when it is not open here, and is never opened
//	     afterwards. Its contents are deleted, despite any crashes, once all nodes have released it,
//	     except those absent for very long (vfs.Store.Members).
//	U10  A granted lock is released when POSIX requires, at the latest when the handle that
//	     requested it is closed or the node restarts. Until then no conflicting lock is granted,
//	     unless the node has long been unreachable (vfs.Store.Silent). In that case its mount is aborted
//	     before it makes another change.
//	U11  No application finds a directory's node ID under a parent other than the one that the
//	     kernel has cached for it.
//	U12  A file handle of a live inode resolves to that inode for as long as it is linked, on every
//	     node and across restarts, and never to another inode.
//	U13  The kernel never uses attributes older than those visible on any node. They are invalidated
//	     before this node acknowledges or publishes a change to them, and are never cached beyond
//	     the node's read lease. An open file's attributes are cached only while none of its cached
//	     pages is older.
//	U14  An explicitly set atime is never overwritten because of an earlier read.
//	U15  The kernel never uses a directory name that any node shows as removed: this node neither
//	     acknowledges nor publishes the removal while the name is leased. The exception is a thread
//	     that consumes its reply later than maxReplyDelay.
//	U16  With Config.Cache, the kernel is notified of every remote change, except to the link count
//	     of an open file. It may serve stale data until then. U2, U13 and U15 hold for the contents
//	     of a file that has just been opened or locked.
//	U17  The mount submits operations in the order of its replies: coalesced writes precede every
//	     later request. One append stays in order even if the kernel splits it into concurrent
//	     WRITEs.
//	U18  A direct append survives a concurrent change to the same page through a local mapping.
//	U19  In a live upgrade, applications observe only a pause.
//	U24  Stores through a mapping are submitted before this mount releases any lock, and otherwise
//	     within about writebackInterval. When a lock is granted, all mappings show what was
//	     submitted before its release.
//	U25  Writing back a page of a file that another node also writes changes only the bytes that
//	     were modified here.
//	U26  The kernel moves a directory that another node has renamed, with the working directories
//	     and mounts below it.
//	U27  A file that another node executes cannot be opened for writing or truncated (ETXTBSY).
//	U28  The mount has read every remote key on whose changes it depends, and reads it again after
//	     the Store reports that anything may have changed. U2, U10, U24 and U26 thus hold for remote
//	     subgroups, and an unavailable group delays neither unmounting nor reaping in the others.
//	U29  No path, in the current state or in history, leads out of Config.Root.
//	U30  With Config.ReadOnly, the mount submits only lock operations and releases of orphans.
//	U31  Two requests share a read of the namespace only within one system call, and only if this
//	     mount has not changed the namespace in between.
//	U32  While the handle that created a file is open, a change of its mode, owner or times is a
//	     pending write (U7), unless the Store is not Local or the change has side effects. Local
//	     requests see it at once.
//	U33  A restore changes nothing until all of its permissions and quotas are checked, and does only
//	     what its caller could do by system calls. A path that it adds appears complete or not at all.
//	U34  A caller that survives a signal gets EINTR only while it waits for a lock, or during an outage
//	     if the signal asks it to stop. Its request has then changed nothing, and can be repeated.
//
// # Locking
//
// Ordinary mutexes are neither nested nor held while waiting for the Store or the kernel, with
// these exceptions:
//
//   - dirStream.mu is held across Store calls, and around nodeTable.mu, recentDirs.mu and
//     atimeTracker.mu.
//   - pendingWrites.mu may be held around handle.mu, and writeback.mu around twins.mu.
//   - eofState.mu and pipelinedAttrs.mu are held around a non-blocking submission.
//   - attrLeases.mu is held during attribute invalidation, which never blocks.
//   - Server.pauseMu may be held around all others. HandOver nests several, while nothing else
//     runs.
//
// A vfs.Mutex may be held while waiting, and around other mutexes. No reader of requests and no
// READ waits for one. A WRITE waits only for writeCoalescer.mu and, if it is direct, for
// kernelCacheState.invalidateMu.
//
// # Lifecycle
//
// A node has one Server at a time. Mount releases whatever the node had open before; TakeOver does
// not (upgrade.go). Call Unmount, Abort or Pause before closing the Store, and Wait afterwards: a
// request may be blocked in a remote read until then. The serving process must not map or execute
// files on its own mount.
package fusefs
