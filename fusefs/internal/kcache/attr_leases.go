package kcache

import (
	"slices"
	"sync"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// attrLeases records the attributes that the kernel may cache, so that the mount can invalidate
// them in time (U13). Such a record is an attribute lease, which the mount grants to its kernel.
// Directories get attribute leases because their attributes rarely change, and every path walk
// checks them. A file gets a short attribute lease on lookup, because a GETATTR usually follows.
//
// As soon as this node has acknowledged a chmod, the call may return on another node, although this
// node has not applied the operation yet. So the mount invalidates the attributes before this node
// acknowledges or sends an operation. A later GETATTR waits until the operation is applied, and the
// kernel ignores the reply to an earlier GETATTR. If the node is cut off, the others go on without
// its acknowledgements once its read lease has ended. So no term outlasts the read lease, except
// the long terms of Config.TTL.
//
// A mount without a local replica acknowledges nothing. Its directory lease then bounds the terms
// in place of the read lease, and the mount invalidates the attributes before it answers a recall.
//
// While the kernel has valid attributes, read(2) uses the cached pages without a request. The mount
// cannot drop those pages before each acknowledgement, because dropping pages can block. So the
// attributes stand guard for the pages: an open file gets an attribute lease only when none of its
// pages is stale, and open(2) revokes an earlier attribute lease unless the open drops all pages.
// After a change, the next read must send a GETATTR, which waits until the stale pages are gone.
type attrLeases struct {
	readLease func(f *vfs.File, regular bool) time.Duration // vfs.FileReader.AttrsValidFor
	counter   *vfs.ChangeCounter
	kernel    Kernel
	onUnknown func(ino ids.Ino) // called if the kernel lacks an inode, which the kernel may be just adding

	mu         sync.Mutex // held during InvalidateAttr, which never blocks
	granted    map[ids.Ino]attrLease
	byName     map[Name]ids.Ino     // leased inodes whose name is known
	unnamed    map[ids.Ino]struct{} // leased inodes whose name is unknown
	short      map[bool]int         // number of leases with short terms, by attrLease.file
	files      int                  // number of leases on non-directories
	lastExpiry time.Time            // time of the last scan for expired leases
	closed     bool                 // the kernel connection is closed
}

// attrLease is the lease on one inode's attributes.
type attrLease struct {
	id    uint64
	dir   ids.Ino // vfs.File.LeaseDir
	until time.Time
	entry Name
	file  bool
	long  time.Duration // the term if it is Config.TTL, or 0
	// thread is the thread that has got all replies with this lease, or 0 if there were several
	// threads. The thread's next request shows that the kernel has consumed those replies; see
	// onQueued.
	thread uint32
}

const (
	// maxAttrLease bounds a lease. The usual limit is half of the remaining read lease; the other
	// half covers the delay until the kernel starts counting.
	maxAttrLease = time.Second
	minAttrLease = 20 * time.Millisecond
	// The next three constants bound the number of leases. The engine waits while the mount
	// revokes, and some events revoke all leases.
	maxDirLeases  = 1024
	maxFileLeases = 8192
	maxLongLeases = 1 << 16
	// maxUnnamedLeases bounds the leases on files whose names the mount does not know. An unlink
	// names only a directory entry, but changes the link count of its file. So each removal must
	// revoke all of these leases.
	maxUnnamedLeases = 256
)

func newAttrLeases(
	counter *vfs.ChangeCounter, readLease func(*vfs.File, bool) time.Duration, kernel Kernel, onUnknown func(ids.Ino),
) *attrLeases {
	return &attrLeases{
		readLease: readLease, counter: counter, kernel: kernel,
		onUnknown: onUnknown, short: map[bool]int{},
		granted: map[ids.Ino]attrLease{}, byName: map[Name]ids.Ino{}, unnamed: map[ids.Ino]struct{}{},
	}
}

// grantDir leases a directory's attributes, and returns the term, or 0 for no lease. before is the
// change count from before the attributes were read. at may be zero. The kernel must already have
// the inode, because the kernel ignores the invalidation of an inode that it does not know yet.
func (l *attrLeases) grantDir(n *Inode, at Name, thread uint32, before vfs.ChangeCount) time.Duration {
	valid := min(l.readLease(&n.File, false)/2, maxAttrLease)
	if n.Ino == ids.RootIno {
		at = Name{Dir: ids.RootIno} // matches no operation's name
	}
	if valid < minAttrLease || !l.record(n, attrLease{entry: at, thread: thread}, before) {
		return 0
	}
	return valid
}

// grantFile is grantDir for non-directories. If at is nonzero, it must be the file's only link.
func (l *attrLeases) grantFile(n *Inode, at Name, before vfs.ChangeCount) time.Duration {
	if l.readLease(&n.File, true)/2 < minAttrLease || !l.record(n, attrLease{entry: at, file: true}, before) {
		return 0
	}
	return minAttrLease
}

// grantLong reports whether the kernel may cache attributes for lease.long.
//
// If the mount does not know the inode's name, a removal does not revoke a long lease. The removed
// path no longer leads to the inode, and any other path takes a LOOKUP, which brings new
// attributes.
func (l *attrLeases) grantLong(n *Inode, lease attrLease, before vfs.ChangeCount) bool {
	return l.readLease(&n.File, lease.file) > 0 && l.record(n, lease, before)
}

// record registers a lease, and returns false if the lease must not be granted.
//
// An operation may have been acknowledged after the handler has read the attributes and before this
// call. That operation found no lease to revoke, so the old attributes would stay cached. record
// therefore refuses the lease if the change count has moved since before.
func (l *attrLeases) record(n *Inode, lease attrLease, before vfs.ChangeCount) bool {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	old, known := l.granted[n.Ino]
	lease.long = max(lease.long, old.long) // the kernel may ignore this reply, and keep the earlier term
	counted := known && lease.long == old.long
	if l.closed || l.counter.Current().Names != before.Names ||
		lease.file && l.counter.Current().Data != before.Data || !counted && !l.hasCapacityLocked(now, lease) {
		return false
	}
	if lease.entry == (Name{}) {
		lease.entry = old.entry // still valid: a rename would have revoked the old lease
	}
	if known && old.thread != lease.thread {
		lease.thread = 0
	}
	l.dropLocked(n.Ino)
	if known && old.id != n.Node { // the directory moved, and the kernel has it under both IDs
		l.kernel.InvalidateAttr(old.id)
	}
	// the kernel counts from when it consumes the reply
	lease.id = n.Node
	lease.until = now.Add(lease.long + 2*maxAttrLease)
	lease.dir = n.LeaseDir()
	l.granted[n.Ino] = lease
	switch {
	case lease.entry != Name{}:
		l.byName[lease.entry] = n.Ino
	case lease.long == 0:
		l.unnamed[n.Ino] = struct{}{}
	}
	if lease.long == 0 {
		l.short[lease.file]++
	}
	if lease.file {
		l.files++
	}
	return true
}

func (l *attrLeases) dropLocked(ino ids.Ino) {
	old, ok := l.granted[ino]
	if !ok {
		return
	}
	delete(l.granted, ino)
	delete(l.unnamed, ino)
	if l.byName[old.entry] == ino {
		delete(l.byName, old.entry)
	}
	if old.long == 0 {
		l.short[old.file]--
	}
	if old.file {
		l.files--
	}
}

func (l *attrLeases) hasCapacityLocked(now time.Time, lease attrLease) bool {
	fits := func() bool {
		if lease.long > 0 {
			return len(l.granted) < maxLongLeases
		}
		if lease.file {
			return l.short[true] < maxFileLeases && (lease.entry != Name{} || len(l.unnamed) < maxUnnamedLeases)
		}
		return l.short[false] < maxDirLeases
	}
	if !fits() && now.Sub(l.lastExpiry) > maxAttrLease/4 {
		l.lastExpiry = now
		for ino, lease := range l.granted {
			if lease.until.Before(now) {
				l.dropLocked(ino)
			}
		}
	}
	return fits()
}

// revokeOnOpen revokes the lease of a file that is being opened.
func (l *attrLeases) revokeOnOpen(ino ids.Ino) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if lease, ok := l.granted[ino]; ok && !l.closed {
		l.dropLocked(ino)
		l.kernel.InvalidateAttr(lease.id)
	}
}

// onAcknowledge revokes the attribute leases that conflict with op, before this node acknowledges
// or sends op. A nil op means that anything may have changed. The caller has already advanced the
// change count, so a concurrent call of record fails.
func (l *attrLeases) onAcknowledge(sub ids.Subgroup, op []byte) {
	l.onQueued(sub, op, 0, nil)
}

// onQueued is onAcknowledge for an operation that the mount has queued. thread has sent the
// request, and is 0 if no reply will tell the kernel of the change.
//
// Suppose that tar creates a file. When the kernel gets the reply, the kernel itself expires the
// times and counts of the directory. It keeps the directory's mode and owner, which saves tar's
// next path walk a GETATTR. So the lease on the directory stays. There are two exceptions. If
// another thread has got a reply with the lease, the kernel may consume that reply late, and bring
// the old times back. And if the kernel has the directory under two node IDs, it expires only one
// of them.
func (l *attrLeases) onQueued(sub ids.Subgroup, op []byte, thread uint32, nodes Nodes) {
	for _, ino := range l.revoke(sub, op, thread, nodes) {
		l.onUnknown(ino)
	}
}

// recall revokes the attribute leases that rest on the leases of some directories.
func (l *attrLeases) recall(dirs map[ids.Ino]bool) {
	var unknown []ids.Ino
	l.mu.Lock()
	for ino, lease := range l.granted {
		if dirs[lease.dir] && !l.closed {
			unknown = l.revokeLocked(ino, unknown)
		}
	}
	l.mu.Unlock()
	for _, ino := range unknown {
		l.onUnknown(ino)
	}
}

// revokeLocked revokes the lease of an inode, if the inode has a lease. If the kernel does not know
// the inode, revokeLocked appends the inode to unknown.
func (l *attrLeases) revokeLocked(ino ids.Ino, unknown []ids.Ino) []ids.Ino {
	lease, ok := l.granted[ino]
	l.dropLocked(ino)
	if ok && !l.kernel.InvalidateAttr(lease.id) {
		return append(unknown, ino)
	}
	return unknown
}

// revoke invalidates the leased attributes that op may change. It returns the revoked inodes that
// the kernel did not know.
func (l *attrLeases) revoke(sub ids.Subgroup, op []byte, thread uint32, nodes Nodes) (unknown []ids.Ino) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if sub != ids.Namespace && l.files == 0 || len(l.granted) == 0 || l.closed {
		return nil
	}
	c, known := footprintOf(sub, op)
	parents := c.Dirs()
	revokeOne := func(ino ids.Ino) {
		stays := thread != 0 && slices.Contains(parents, ino) && l.granted[ino].thread == thread && len(nodes.IDs(ino)) == 1
		if !stays {
			unknown = l.revokeLocked(ino, unknown)
		}
	}
	for ino := range c.Changed() {
		revokeOne(ino)
	}
	for _, at := range c.Removed {
		revokeOne(l.byName[at])
		for ino := range l.unnamed {
			revokeOne(ino)
		}
	}
	if !known {
		for ino := range l.granted {
			revokeOne(ino)
		}
	}
	return unknown
}

// close stops all invalidations. Call it before closing the kernel connection.
func (l *attrLeases) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
}

// footprintOf returns the footprint of an encoded operation. If known is false, anything may change.
func footprintOf(sub ids.Subgroup, encoded []byte) (_ footprint.Set, known bool) {
	if sub == ids.Namespace {
		if op, err := namespace.Decode(encoded); err == nil {
			return op.Footprint(), true
		}
	} else if op, err := contents.Decode(encoded); err == nil {
		return op.Footprint(), true
	}
	return footprint.Set{}, false
}
