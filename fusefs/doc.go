// Package fusefs is the FUSE edge of a mount. It turns the kernel's requests into calls of the layers
// below, and their results into replies. It serves both the current state and, through names such as
// @t=-10m, historical states.
//
//	kernel <--> conn --> filesystem --> kcache --> vfs --> vfs.Store
//	                         '--------> history
//
//	internal/conn      reads requests from /dev/fuse, and sends replies and notifications
//	internal/kcache    keeps the kernel's caches of names, attributes and pages coherent
//	internal/proc      describes the thread behind a request
//	vfs                the filesystem without FUSE: open files, writes, locks, quotas, orphans
//	history            the names of the past, and who may use them
//
// This package has what only FUSE needs: node IDs (nodes.go), handle numbers, directory offsets (listing.go),
// the pieces of direct writes (pieces.go, cleanup.go), errno values, file handles for NFS (export.go),
// the transport of calls (call.go, probes.go), and the handover to a new process (upgrade.go, orphan.go).
//
// # Requests
//
// Each request has one handler, a method of filesystem. It starts on the goroutine that has read the
// request, and most finish there. Whatever is about to wait for another node or for the kernel says so
// through the request's state.Caller, and conn then lets another goroutine read.
//
// A handler that changes something gets a vfs.Pending from package vfs, and describes the reply as an
// answer (request.go). If the request has not waited so far, the reply is sent from a callback when the
// operation is delivered. Otherwise the handler waits and returns it.
//
// The kernel checks permissions (default_permissions) and translates IDs in idmapped mounts. It does not
// forward locks on directories, so those are local to a node. Where it may have used a former owner, the
// check is repeated (owner.go).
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
// The numbers are shared with packages conn, kcache and vfs, whose documentation has the others.
//
//	U1   Every error passes through the table in errno.go exactly once. An unlisted kind becomes EIO
//	     and is logged.
//	U3   A historical handle keeps its timestamp. Once that is no longer retained, reads of data without
//	     a local copy may fail with ESTALE. An open directory keeps the entries of its first read or
//	     rewind, until a live upgrade or until it is huge. A listing that continues at one of its offsets,
//	     through any handle on any mount, has each name once that nobody has added or removed meanwhile.
//	U4   History is read-only (EROFS).
//	U5   A node stays in the table exactly as long as it has kernel references or open handles.
//	U11  No application finds a directory's node ID under a parent other than the one that the
//	     kernel has cached for it.
//	U12  A file handle of a live inode resolves to that inode for as long as it is linked, on every
//	     node and across restarts, and never to another inode. So does a handle in a snapshot for as
//	     long as that exists, and it never resolves to another timestamp. A handle may become stale if
//	     the kernel has kept its file through a crash or a fence (see nodeTable.fileID), and in
//	     the rare cases at birthHash and nodeID.nextAlias.
//	U17  One append stays in order even if the kernel splits it into concurrent WRITEs.
//	U19  In a live upgrade, applications observe only a pause.
//	U29  No path, in the current state or in history, leads out of Config.Root.
//	U30  With Config.ReadOnly, the mount submits only locks, leases, pins, and the operations that
//	     free the space of orphans and of truncated files.
//	U35  After a mount was taken over without its state, no request on a file that was open before
//	     succeeds, and no new open shares its pages.
//	U37  The two lookups of a rename get the same node ID only if the inode has both names (rename_race.go).
//	U40  The truncation that the kernel sends after a failed direct write does not change the file
//	     (cleanup.go). What such a write has added to the file is a prefix of its bytes (pieces.go).
//
// # Locking
//
// Mutexes are neither nested nor held while waiting for the Store or the kernel, with these exceptions:
// callState.mu is held across a whole request, Server.pauseMu may be held around all
// others, and HandOver nests several while nothing else runs.
//
// # Lifecycle
//
// A node has one Server at a time. Mount releases whatever the node had open before; TakeOver does
// not (upgrade.go). Call Unmount, Abort or Pause before closing the Store, and Wait afterwards: a
// request may be blocked in a remote read until then. The serving process must not map or execute
// files on its own mount.
package fusefs
