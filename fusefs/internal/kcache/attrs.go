package kcache

import (
	"context"
	"slices"
	"time"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A Purpose says what the kernel may do with the attributes in a reply.
type Purpose int

const (
	// ForLookup is for the reply to a LOOKUP by name. Unless EntryTTL gives the reply a term, the kernel
	// fetches the attributes again before it relies on the size; see vfs.FileReader.EntryAttr.
	ForLookup Purpose = iota
	// ForEntry is for any other reply with a node. The kernel may open the file without another request.
	ForEntry
	// ForStat is for the reply to a GETATTR. The kernel may go on to read cached pages, so the stale pages
	// must be invalidated first.
	ForStat
)

// Attr is vfs.FS.Attr for a reply to the kernel.
func (c *Cache) Attr(ctx *state.Caller, n *Inode, inode *namespace.Inode, purpose Purpose) (vfs.Attr, error) {
	if inode.Type() != namespace.Regular || !n.Live() {
		return c.fs.Attr(ctx, &n.File, inode)
	}
	switch r := c.pages.revalidator.of(ctx.Thread); {
	case r == nil || r.n != n:
	case r.instead != nil:
		return c.attrForCall(ctx, r, inode)
	case r.isLocked():
		return c.revalidatedAttr(ctx, r, inode)
	}
	n.NoteCall(ctx.Thread)
	bound := n.Size.upperBound()
	read := (*vfs.FS).Attr
	if purpose == ForLookup {
		read = (*vfs.FS).EntryAttr
	}
	a, err := read(c.fs, ctx, &n.File, inode)
	if err != nil {
		return a, err
	}
	reads := purpose == ForStat
	if reads {
		c.pages.noteEnd(n, a.Size, bound)
	}
	if n.mayShowPadding() {
		c.pages.awaitReports(ctx, n, a.Size)
		c.pages.noteInode(n, inode)
	}
	if n.file().eof.appending.Load() > 0 && n.invalidateMu.Lock(ctx) == nil { // see append
		n.invalidateMu.Unlock()
	}
	overtakesWrite := c.pages.mayZeroWrite(ctx, n, a.Size)
	if overtakesWrite && n.file().remote.inodeCtime.Load() != inode.Ctime {
		c.pages.correctSize(n) // or else the kernel would ignore a new mode too
		n.mutableFile().remote.inodeCtime.Store(inode.Ctime)
	}
	c.pages.beforeAttrReply(ctx, n, &a, reads)
	if overtakesWrite {
		c.pages.ignoreReply(n)
	}
	if reads && n.mayShowPadding() {
		n.mutableFile().eof.readers.add(ctx.Thread)
	}
	return a, ctx.ReadErr() // after an interrupted wait, stale pages may be left
}

// noteInode asks for a revalidation if a file is stale, and its inode has changed since the last
// revalidation. Suppose that another mount writes to the file constantly, and then runs chmod. Each
// write's invalidation makes the kernel ignore the replies to GETATTR, so the kernel would go on
// checking access against the old mode.
func (p *pageInvalidator) noteInode(n *Inode, inode *namespace.Inode) {
	if c := &n.mutableFile().remote; c.inodeCtime.Load() != inode.Ctime && p.isStale(n) {
		p.askForRevalidation(n)
		c.inodeCtime.Store(inode.Ctime)
	}
}

// beforeAttrReply is called with the attributes that are about to be sent to the kernel.
func (p *pageInvalidator) beforeAttrReply(ctx *state.Caller, n *Inode, a *vfs.Attr, reads bool) {
	p.protectDirectAppends(n, a.Size)
	n.NoteSize(a.Size)
	// This reply must not lower the kernel's size (see sizeRevalidator), nor raise the size while
	// the kernel has a padded page (see padding.go).
	if n.SizeMayBeStale() || !reads && n.mayShowPadding() && p.isStale(n) {
		p.ignoreReply(n)
	}
	if reads && (p.isStale(n) || n.needsNarrowing()) { // otherwise a read will send its own GETATTR
		p.refresh(ctx, n)
	}
}

// ignoreReply makes the kernel ignore the attributes in the replies to the requests that it has sent.
func (p *pageInvalidator) ignoreReply(n *Inode) {
	p.kernel.InvalidateAttr(n.Node)
	n.sentSize.Store(unknownSize)
}

// PartialAttr returns a file's attributes without its size, for a reply that must not wait for the
// file's shard. The reply must have no term, so that a caller who needs the size waits in the GETATTR
// that follows.
//
// If the kernel already has the file, the wrong size would make the kernel drop even dirty pages.
// So PartialAttr invalidates the attributes, which makes the kernel ignore those in the reply.
func (c *Cache) PartialAttr(n *Inode, inode *namespace.Inode) vfs.Attr {
	n.NoteSize(0)
	c.cfg.Kernel.InvalidateAttr(n.Node)
	return c.fs.Merge(&n.File, inode, contents.Attr{})
}

// A creation is an open(2) that has created a file, and has not returned yet.
type creation struct {
	thread uint32
	inode  namespace.Inode
}

// CreatedAttr returns the reply to the GETATTR with which the kernel finishes an open(2) that has
// created a file. ok is false for any other GETATTR. The reply must have no term.
//
// The kernel passes every open through its permission check, which first fetches the expired
// attributes. For the creator that check cannot fail, because it asks for no access (do_open in
// Linux's fs/namei.c). So the reply need not be current, which saves up to four round trips.
//
// The request is recognized as the first about the file, from the thread that has created the file,
// while that thread is in a call that shows no attributes. If another reply has given the kernel
// attributes meanwhile, the kernel might skip this request, so NoteSize ends the creation.
func (c *Cache) CreatedAttr(n *Inode, thread uint32) (_ vfs.Attr, ok bool) {
	created := n.file().creation.Load()
	if created == nil || created.thread != thread || !proc.SyscallOf(thread).HidesAttrs() {
		return vfs.Attr{}, false
	}
	n.mutableFile().unread.Store(true)
	return c.PartialAttr(n, &created.inode), true
}

// subscribeCreated schedules a refresh of a file whose data shard CreatedAttr has not read. The shard
// reports no change of such a file (U28). That does no harm while the mount has its rights, because
// each writer recalls them. written says that another mount has written to the file, or may do so
// without a recall.
func (c *Cache) subscribeCreated(n *Inode, written bool) {
	s := n.file()
	if !s.unread.Load() {
		return
	}
	if written {
		c.pageOut.markShared(n) // as the report of the write would
	}
	c.pages.markStale(n.Ino)
	s.unread.Store(false)
}

// A Lookup describes the reply to a LOOKUP of a live inode.
type Lookup struct {
	Name   Name
	Thread uint32
	// Known means that the kernel has referenced the inode before. A new inode gets no short term,
	// because the kernel would ignore an invalidation that arrived before it had added the inode.
	Known bool
	// Before is the change count from before the name was read.
	Before vfs.ChangeCount
}

// ImplicitTTL returns how long the kernel may cache a live name that the Cache does not record. The
// result is 0 except on a standalone mount, where no other mount can change a name.
func (c *Cache) ImplicitTTL() time.Duration {
	if c.cfg.Standalone {
		return c.cfg.TTL
	}
	return 0
}

// CachesListing reports whether the kernel may cache the listing of a live directory, and the names in it.
func (c *Cache) CachesListing(dir ids.Ino) bool {
	return c.cfg.TTL > 0 && (c.cfg.Standalone || c.fs.Reads.NamesValidFor(dir, namespace.Listing, c.cfg.TTL) > 0)
}

// EntryTTL returns how long the kernel may cache the name and the attributes in the reply to a LOOKUP.
func (c *Cache) EntryTTL(n *Inode, a *vfs.Attr, l Lookup) (name, attrs time.Duration) {
	attrs, decided := c.longAttrTTL(n, a, l.Name, l.Before)
	if !decided && l.Known {
		attrs = c.warrantAttrs(n, a, l)
	}
	switch {
	case !a.IsDir():
		name = c.longNameTTL(l, namespace.Listing)
	case c.ImplicitTTL() > 0 || c.names.long&namespace.Paths != 0:
		name = c.longNameTTL(l, namespace.Paths)
	case l.Known:
		name = c.names.grantShort(n, l.Name, l.Thread, func() time.Duration { return c.nameValidFor(l, namespace.Paths) })
		if name > 0 {
			attrs = 0 // so that a GETATTR confirms the reply
		}
	}
	return name, attrs
}

// AbsentTTL returns how long the kernel may cache that a name does not exist.
func (c *Cache) AbsentTTL(l Lookup) time.Duration { return c.longNameTTL(l, namespace.Listing) }

func (c *Cache) longNameTTL(l Lookup, part namespace.Parts) time.Duration {
	if c.cfg.TTL == 0 || c.cfg.Standalone {
		return c.cfg.TTL
	}
	return c.names.grantLong(l.Name, part, func() time.Duration { return c.nameValidFor(l, part) })
}

// nameValidFor returns for how long a lease covers what a lookup has read.
func (c *Cache) nameValidFor(l Lookup, part namespace.Parts) time.Duration {
	if left := c.fs.Reads.NamesValidFor(l.Name.Dir, part, c.cfg.TTL); c.fs.Changes.Current().Names == l.Before.Names {
		return left
	}
	return 0
}

// AttrTTL returns how long the kernel may cache the attributes in the reply to a GETATTR of a live
// inode. open means that the request names a handle. before is the change count from before the
// attributes were read.
func (c *Cache) AttrTTL(n *Inode, a *vfs.Attr, open bool, thread uint32, before vfs.ChangeCount) time.Duration {
	switch ttl, decided := c.longAttrTTL(n, a, Name{}, before); {
	case decided:
		return ttl
	case a.IsDir() && a.Nlink > 0:
		return c.warranties.grantDir(n, Name{}, thread, before)
	case open:
		return c.warrantOpenFileAttrs(n, a, before)
	}
	return 0
}

// longAttrTTL returns how long the kernel may cache attributes under Config.TTL. If decided is
// false, the attributes may still get a short term. at may be zero.
func (c *Cache) longAttrTTL(n *Inode, a *vfs.Attr, at Name, before vfs.ChangeCount) (_ time.Duration, decided bool) {
	switch {
	case c.cfg.TTL == 0:
		return 0, false
	case a.Type() == namespace.Regular && n.IsOpen() && c.fs.Atimes.ReadUpdatesAtime(a):
		// A read of cached pages sends no READ. Its GETATTR is the mount's only chance to update
		// the atime.
		return 0, true
	case c.cfg.Standalone && (c.fs.Reads.QuorumLost() || c.fs.Changes.Current() != before):
		return 0, true // an invalidation could overtake this reply
	case c.cfg.Standalone:
		return c.cfg.TTL, true
	case a.Nlink == 0 || a.Nlink > 1 && !a.IsDir() || c.pages.isStale(n):
		return 0, false
	case c.warranties.grantLong(n, attrWarranty{entry: at, file: !a.IsDir(), long: c.cfg.TTL}, before):
		return c.cfg.TTL, true
	}
	return 0, false
}

// warrantAttrs returns how long the kernel may cache the attributes in a lookup reply.
func (c *Cache) warrantAttrs(n *Inode, a *vfs.Attr, l Lookup) time.Duration {
	switch {
	case a.IsDir():
		return c.warranties.grantDir(n, l.Name, l.Thread, l.Before)
	case a.Nlink != 1:
		return 0
	}
	valid := c.warranties.grantFile(n, l.Name, l.Before)
	// Open counts its handle and then revokes, while this function grants and then looks for a
	// handle. In a race, at least one of the two sees the other, so an open file never keeps this
	// warranty.
	if valid != 0 && n.IsOpen() {
		c.warranties.revokeOnOpen(n.Ino)
		return 0
	}
	return valid
}

// warrantOpenFileAttrs returns how long the kernel may cache an open file's attributes, and thus read
// its cached pages without a request. A file whose next read must update the atime gets no term.
// Otherwise, after a read with O_NOATIME, the mount would not hear of an ordinary read.
func (c *Cache) warrantOpenFileAttrs(n *Inode, a *vfs.Attr, before vfs.ChangeCount) time.Duration {
	if a.Type() != namespace.Regular || a.Nlink == 0 || c.fs.Atimes.ReadUpdatesAtime(a) {
		return 0
	}
	// The caller has already read the attributes. If they include a remote change, the file stays
	// marked until its pages are invalidated. So new attributes never get a term together with old
	// pages.
	if _, marked := c.pages.findMark(n.Ino); marked {
		return 0
	}
	return c.warranties.grantFile(n, Name{}, before)
}

// OnRequest must be called before a request is served that a thread waits for.
func (c *Cache) OnRequest(thread uint32) { c.names.onRequest(thread) }

// BeforeRemoval implements vfs.Kernel. It waits until the short terms of the names are over, and
// stops new short terms until the caller calls submitted.
//
// The kernel drops a removed name by itself, but only when it gets the reply. Another mount may see
// the removal earlier and tell a program here, which would still find the name (U15).
func (c *Cache) BeforeRemoval(ctx context.Context, names []Name) (submitted func()) {
	c.names.removals.Add(1)
	c.names.awaitExpiry(ctx, func(at Name) bool { return slices.Contains(names, at) })
	return func() { c.names.removals.Add(-1) }
}

// Recall implements vfs.Kernel.
func (c *Cache) Recall(claims []namespace.Claim) {
	attrs := map[ids.Ino]bool{}
	for _, claim := range claims {
		attrs[claim.Dir] = attrs[claim.Dir] || claim.Parts != namespace.Paths
	}
	c.warranties.recall(attrs)
	c.names.recall(c.ctx, claims)
}

// BeforeLookupReply must be called before a LOOKUP returns a directory. If the kernel has the
// directory under another name and can move it, BeforeLookupReply calls Nodes.Moved. justSeen means
// that the caller's previous lookup found the directory under that other name.
func (c *Cache) BeforeLookupReply(ctx *state.Caller, dir ids.Ino, at Dentry, justSeen bool) {
	c.follower.onLookup(ctx, dir, at, justSeen)
}
