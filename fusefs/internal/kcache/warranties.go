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

// attrWarranties records the attributes that the kernel may cache, so that the mount can invalidate
// them in time (U13). Such a record is an attribute warranty, which the mount grants to its kernel.
// Directories get attribute warranties because their attributes rarely change, and every path walk
// checks them. A file gets a short attribute warranty on lookup, because a GETATTR usually follows.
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
// attributes stand guard for the pages: an open file gets an attribute warranty only when none of its
// pages is stale, and open(2) revokes an earlier attribute warranty unless the open drops all pages.
// After a change, the next read must send a GETATTR, which waits until the stale pages are gone.
type attrWarranties struct {
	validFor  func(f *vfs.File, regular bool) time.Duration // vfs.FileReader.AttrsValidFor
	counter   *vfs.ChangeCounter
	kernel    Kernel
	onUnknown func(ino ids.Ino) // called if the kernel lacks an inode, which the kernel may be just adding

	mu         sync.Mutex // held during InvalidateAttr, which never blocks
	granted    map[ids.Ino]attrWarranty
	byName     map[Name]ids.Ino     // warranted inodes whose name is known
	unnamed    map[ids.Ino]struct{} // warranted inodes whose name is unknown
	short      map[bool]int         // number of warranties with short terms, by attrWarranty.file
	files      int                  // number of warranties on non-directories
	lastExpiry time.Time            // time of the last scan for expired warranties
	closed     bool                 // the kernel connection is closed
}

// attrWarranty is the warranty on one inode's attributes.
type attrWarranty struct {
	id    uint64
	dir   ids.Ino // vfs.File.LeaseDir
	until time.Time
	entry Name
	file  bool
	long  time.Duration // the term if it is Config.TTL, or 0
	// thread is the thread that has got all replies with this warranty, or 0 if there were several
	// threads. The thread's next request shows that the kernel has consumed those replies; see
	// onQueued.
	thread uint32
}

const (
	// maxAttrWarranty bounds a warranty. The usual limit is half of the remaining read lease; the other
	// half covers the delay until the kernel starts counting.
	maxAttrWarranty = time.Second
	minAttrWarranty = 20 * time.Millisecond
	// The next three constants bound the number of warranties. The engine waits while the mount
	// revokes, and some events revoke all warranties.
	maxDirWarranties  = 1024
	maxFileWarranties = 8192
	maxLongWarranties = 1 << 16
	// maxUnnamedWarranties bounds the warranties on files whose names the mount does not know. An unlink
	// names only a directory entry, but changes the link count of its file. So each removal must
	// revoke all of these warranties.
	maxUnnamedWarranties = 256
)

func newAttrWarranties(
	counter *vfs.ChangeCounter, validFor func(*vfs.File, bool) time.Duration, kernel Kernel, onUnknown func(ids.Ino),
) *attrWarranties {
	return &attrWarranties{
		validFor: validFor, counter: counter, kernel: kernel,
		onUnknown: onUnknown, short: map[bool]int{},
		granted: map[ids.Ino]attrWarranty{}, byName: map[Name]ids.Ino{}, unnamed: map[ids.Ino]struct{}{},
	}
}

// grantDir warrants a directory's attributes, and returns the term, or 0 for no warranty. before is the
// change count from before the attributes were read. at may be zero. The kernel must already have
// the inode, because the kernel ignores the invalidation of an inode that it does not know yet.
func (l *attrWarranties) grantDir(n *Inode, at Name, thread uint32, before vfs.ChangeCount) time.Duration {
	valid := min(l.validFor(&n.File, false)/2, maxAttrWarranty)
	if n.Ino == ids.RootIno {
		at = Name{Dir: ids.RootIno} // matches no operation's name
	}
	if valid < minAttrWarranty || !l.record(n, attrWarranty{entry: at, thread: thread}, before) {
		return 0
	}
	return valid
}

// grantFile is grantDir for non-directories. If at is nonzero, it must be the file's only link.
func (l *attrWarranties) grantFile(n *Inode, at Name, before vfs.ChangeCount) time.Duration {
	if l.validFor(&n.File, true)/2 < minAttrWarranty || !l.record(n, attrWarranty{entry: at, file: true}, before) {
		return 0
	}
	return minAttrWarranty
}

// grantLong reports whether the kernel may cache attributes for warranty.long.
//
// If the mount does not know the inode's name, a removal does not revoke a long warranty. The removed
// path no longer leads to the inode, and any other path takes a LOOKUP, which brings new
// attributes.
func (l *attrWarranties) grantLong(n *Inode, warranty attrWarranty, before vfs.ChangeCount) bool {
	return l.validFor(&n.File, warranty.file) > 0 && l.record(n, warranty, before)
}

// record registers a warranty, and returns false if the warranty must not be granted.
//
// An operation may have been acknowledged after the handler has read the attributes and before this
// call. That operation found no warranty to revoke, so the old attributes would stay cached. record
// therefore refuses the warranty if the change count has moved since before.
func (l *attrWarranties) record(n *Inode, warranty attrWarranty, before vfs.ChangeCount) bool {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	old, known := l.granted[n.Ino]
	warranty.long = max(warranty.long, old.long) // the kernel may ignore this reply, and keep the earlier term
	counted := known && warranty.long == old.long
	if l.closed || l.counter.Current().Names != before.Names ||
		warranty.file && l.counter.Current().Data != before.Data || !counted && !l.hasCapacityLocked(now, warranty) {
		return false
	}
	if warranty.entry == (Name{}) {
		warranty.entry = old.entry // still valid: a rename would have revoked the old warranty
	}
	if known && old.thread != warranty.thread {
		warranty.thread = 0
	}
	l.dropLocked(n.Ino)
	if known && old.id != n.Node { // the directory moved, and the kernel has it under both IDs
		l.kernel.InvalidateAttr(old.id)
	}
	// the kernel counts from when it consumes the reply
	warranty.id = n.Node
	warranty.until = now.Add(warranty.long + 2*maxAttrWarranty)
	warranty.dir = n.LeaseDir()
	l.granted[n.Ino] = warranty
	switch {
	case warranty.entry != Name{}:
		l.byName[warranty.entry] = n.Ino
	case warranty.long == 0:
		l.unnamed[n.Ino] = struct{}{}
	}
	if warranty.long == 0 {
		l.short[warranty.file]++
	}
	if warranty.file {
		l.files++
	}
	return true
}

func (l *attrWarranties) dropLocked(ino ids.Ino) {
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

func (l *attrWarranties) hasCapacityLocked(now time.Time, warranty attrWarranty) bool {
	fits := func() bool {
		if warranty.long > 0 {
			return len(l.granted) < maxLongWarranties
		}
		if warranty.file {
			return l.short[true] < maxFileWarranties &&
				(warranty.entry != Name{} || len(l.unnamed) < maxUnnamedWarranties)
		}
		return l.short[false] < maxDirWarranties
	}
	if !fits() && now.Sub(l.lastExpiry) > maxAttrWarranty/4 {
		l.lastExpiry = now
		for ino, warranty := range l.granted {
			if warranty.until.Before(now) {
				l.dropLocked(ino)
			}
		}
	}
	return fits()
}

// revokeOnOpen revokes the warranty of a file that is being opened.
func (l *attrWarranties) revokeOnOpen(ino ids.Ino) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if warranty, ok := l.granted[ino]; ok && !l.closed {
		l.dropLocked(ino)
		l.kernel.InvalidateAttr(warranty.id)
	}
}

// onAcknowledge revokes the attribute warranties that conflict with op, before this node acknowledges
// or sends op. A nil op means that anything may have changed. The caller has already advanced the
// change count, so a concurrent call of record fails.
func (l *attrWarranties) onAcknowledge(sub ids.Subgroup, op []byte) {
	l.onQueued(sub, op, 0, nil)
}

// onQueued is onAcknowledge for an operation that the mount has queued. thread has sent the
// request, and is 0 if no reply will tell the kernel of the change.
//
// Suppose that tar creates a file. When the kernel gets the reply, the kernel itself expires the
// times and counts of the directory. It keeps the directory's mode and owner, which saves tar's
// next path walk a GETATTR. So the warranty on the directory stays. There are two exceptions. If
// another thread has got a reply with the warranty, the kernel may consume that reply late, and bring
// the old times back. And if the kernel has the directory under two node IDs, it expires only one
// of them.
func (l *attrWarranties) onQueued(sub ids.Subgroup, op []byte, thread uint32, nodes Nodes) {
	for _, ino := range l.revoke(sub, op, thread, nodes) {
		l.onUnknown(ino)
	}
}

// recall revokes the attribute warranties that rest on the leases of some directories.
func (l *attrWarranties) recall(dirs map[ids.Ino]bool) {
	var unknown []ids.Ino
	l.mu.Lock()
	for ino, warranty := range l.granted {
		if dirs[warranty.dir] && !l.closed {
			unknown = l.revokeLocked(ino, unknown)
		}
	}
	l.mu.Unlock()
	for _, ino := range unknown {
		l.onUnknown(ino)
	}
}

// revokeLocked revokes the warranty of an inode, if the inode has a warranty. If the kernel does not know
// the inode, revokeLocked appends the inode to unknown.
func (l *attrWarranties) revokeLocked(ino ids.Ino, unknown []ids.Ino) []ids.Ino {
	warranty, ok := l.granted[ino]
	l.dropLocked(ino)
	if ok && !l.kernel.InvalidateAttr(warranty.id) {
		return append(unknown, ino)
	}
	return unknown
}

// revoke invalidates the warranted attributes that op may change. It returns the revoked inodes that
// the kernel did not know.
func (l *attrWarranties) revoke(sub ids.Subgroup, op []byte, thread uint32, nodes Nodes) (unknown []ids.Ino) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if sub != ids.Namespace && l.files == 0 || len(l.granted) == 0 || l.closed {
		return nil
	}
	c, known := footprintOf(sub, op)
	parents := c.Dirs()
	revokeOne := func(ino ids.Ino) {
		stays := thread != 0 && slices.Contains(parents, ino) && l.granted[ino].thread == thread &&
			len(nodes.IDs(ino)) == 1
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
func (l *attrWarranties) close() {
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
