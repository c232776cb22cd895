package state

import (
	"context"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A linearizable read of a remote subgroup takes a round trip. The functions here read from the
// cache instead if a lease covers the rows. Otherwise they tell the Store that a lease would have
// helped (Leases.Missed), and the Store asks for the lease after a few such misses.

// ListingOf returns the claim on the entries and the inode of a directory.
func ListingOf(dir ids.Ino) namespace.Claim {
	return namespace.Claim{Dir: dir, Parts: namespace.Listing, For: dir}
}

// Covers reports whether a lease covers a claim. If so, the caller may read the draft of the
// namespace, or the applied state of a remote shard, in place of a linearizable read. parent is as
// for Leases.Missed.
func (sr *Reader) Covers(ctx index.Scope, sub ids.Subgroup, c namespace.Claim, parent ids.Ino) bool {
	remote := IsRemote(sr.store, sub)
	if c.Dir == 0 || !remote && sub != ids.Namespace {
		return false
	}
	if covered := sr.leases.Remaining(c) > 0; covered || !remote {
		return covered
	}
	if outage, _ := sr.store.Outage(ids.Namespace); outage == 0 {
		sr.leases.Missed(ctx, c, parent)
	}
	return sr.leases.Remaining(c) > 0
}

// Draft returns the applied state of the namespace, with what the mount has queued.
func Draft(ctx index.Scope, store Replica, leases Leases) index.Reader {
	if leases.WritesBack() {
		return leases.Draft(ctx)
	}
	return store.Applied(ctx, ids.Namespace)
}

// Settled returns a state of the namespace that is current for a claim on which the mount has no
// lease. A linearizable read alone is not enough: tar may have exited on another machine while its
// last files are still in that mount's queue. So Settled waits for such queues, and then reads
// again if necessary.
//
// r is nil, or the result of a linearizable read during this request. If c.Dir is 0, Settled finds
// the directory from the inode c.For.
func (sr *Reader) Settled(ctx index.Scope, r index.Reader, c namespace.Claim) (_ index.Reader, err error) {
	if r == nil {
		if r, err = sr.Delivered(ctx, ids.Namespace); err != nil {
			return nil, err
		}
	}
	if c.Dir == 0 {
		inode, _ := namespace.Stat(Draft(ctx, sr.store, sr.leases), c.For)
		c = namespace.ClaimFor(c.For, &inode, c.Parts)
	}
	since, err := sr.leases.Settle(ctx, c)
	switch at := index.TimestampOf(r); {
	case err == nil && at == hlc.Latest && since != 0: // the namespace may have left r's replica during a recall
		return sr.store.Applied(ctx, ids.Namespace), nil
	case err != nil || since <= at:
		return r, err
	}
	return sr.Delivered(ctx, ids.Namespace)
}

// LatestFor is like Latest for the namespace, and also has what other mounts have queued for an inode.
//
// That may be the creation of the inode: a program can pass on a file handle as soon as its create
// has returned. The number alone does not say which directory has the inode. So before LatestFor
// returns a state without the inode, it waits for all queues below the mount's root.
func (sr *Reader) LatestFor(ctx index.Scope, ino ids.Ino) (index.Reader, error) {
	r, err := sr.Settled(ctx, nil, namespace.Claim{Parts: namespace.Listing, For: ino})
	if err != nil {
		return nil, err
	}
	if _, err := namespace.Stat(r, ino); KindOf(err) != errs.NotFound {
		return r, nil
	}
	if _, err := sr.Settled(ctx, r, namespace.Claim{Dir: sr.root, Parts: namespace.ExclusiveBelow}); err != nil {
		return nil, err
	}
	// The creation may have other changes queued behind it by now.
	return sr.Settled(ctx, nil, namespace.Claim{Parts: namespace.Listing, For: ino})
}

// Leased reports whether the applied state of the namespace is current for all claims.
func (sr *Reader) Leased(ctx index.Scope, claims []namespace.Claim) bool {
	return sr.leases.IsDrained() &&
		!slices.ContainsFunc(claims, func(c namespace.Claim) bool { return !sr.Covers(ctx, ids.Namespace, c, 0) })
}

// LeasedInode returns the inode c.For, and a state that is current for that inode and its extended
// attributes, except for Inode.Quota. The state is nil if no lease covers the inode.
func (sr *Reader) LeasedInode(ctx index.Scope, c namespace.Claim, parent ids.Ino) (index.Reader, namespace.Inode) {
	if sr.Covers(ctx, ids.Namespace, c, parent) {
		r := Draft(ctx, sr.store, sr.leases)
		// The namespace deletes an orphan without a recall, so no lease covers an orphan.
		if inode, err := namespace.Stat(r, c.For); err == nil && inode.Nlink > 0 {
			return r, inode
		}
	}
	return nil, namespace.Inode{}
}

// holds reports whether the mount has a lease on a part of a remote directory. Unlike Covers, holds
// does not ask for a missing lease. The mount gets Paths and Permissions whenever it asks for the
// Listing, and keeps them when another mount recalls the Listing.
func (sr *Reader) holds(dir ids.Ino, part namespace.Parts) bool {
	claim := namespace.Claim{Dir: dir, Parts: part}
	return IsRemote(sr.store, ids.Namespace) && sr.leases.Remaining(claim) > 0
}

// permitted returns the inode ino, whose claims name the directory dir, if the mount has the lease on the
// Permissions of dir. The state is current only for what that lease covers, and is nil without the lease.
func (sr *Reader) permitted(ctx index.Scope, dir, ino ids.Ino) (index.Reader, namespace.Inode) {
	if sr.holds(dir, namespace.Permissions) {
		r := Draft(ctx, sr.store, sr.leases)
		if inode, err := namespace.Stat(r, ino); err == nil && inode.Nlink > 0 { // as in LeasedInode
			return r, inode
		}
	}
	return nil, namespace.Inode{}
}

// DirPermissions returns the inode of a live directory without a round trip, although other mounts
// may be adding and removing entries. The mode, the owner and the flags are current. The times and
// the counts may be out of date, so the caller must not answer a stat(2) with them.
//
// ok is false unless the mount has the lease on the directory's Permissions, and lacks the lease on
// its Listing. With the Listing, LeasedInode takes no round trip either. ok is also false if hidden
// returns false. The caller passes a function that reports whether the times stay hidden, because
// finding that out has a cost. leaseDir is the Dir of the inode's claims, which is dir itself only
// for a directory.
func (sr *Reader) DirPermissions(
	ctx index.Scope, leaseDir, dir ids.Ino, hidden func() bool,
) (_ namespace.Inode, ok bool) {
	if leaseDir != dir || sr.holds(dir, namespace.Listing) || !sr.holds(dir, namespace.Permissions) {
		return namespace.Inode{}, false
	}
	// The other mounts may have finished, so count the miss.
	if !hidden() || sr.Covers(ctx, ids.Namespace, ListingOf(dir), 0) {
		return namespace.Inode{}, false
	}
	r, inode := sr.permitted(ctx, dir, dir)
	return inode, r != nil
}

// XattrState returns a state that is current for one extended attribute of a live file, if the lease
// on Permissions shows that without a round trip. Otherwise it returns nil. The lease covers all
// extended attributes of a directory, and that a file has no capabilities. leaseDir is the Dir of the
// file's claims.
func (sr *Reader) XattrState(ctx index.Scope, leaseDir, ino ids.Ino, name string) index.Reader {
	isDir := leaseDir == ino
	if !isDir && name != namespace.CapabilityXattr {
		return nil
	}
	r, inode := sr.permitted(ctx, leaseDir, ino)
	if r != nil && !isDir && namespace.Privileged(r, ino, inode, namespace.AttrKillCaps) {
		return nil // another mount removes capabilities without a recall
	}
	return r
}

// maxResolves bounds the attempts of ResolveName.
const maxResolves = 100

// ResolveName returns the inode with a name in a live directory. Inode.Quota may be out of date. So
// may the times and counts of a directory, unless the mount has the lease on its Listing.
func (sr *Reader) ResolveName(ctx index.Scope, parent ids.Ino, name string) (ids.Ino, namespace.Inode, error) {
	for attempts := 1; ; attempts++ {
		ino, inode, err := sr.resolveOnce(ctx, parent, name)
		// The entry and the inode may come from different states. If a rename has replaced the file
		// between the two reads, the old inode is unlinked or gone. ENOENT would be wrong, because
		// the name has existed all the time. So look the name up again.
		replaced := ino != 0 && inode.Nlink == 0 && (err == nil || err == errs.NotFound)
		if !replaced || attempts == maxResolves {
			return ino, inode, err
		}
	}
}

// resolveOnce is one attempt of ResolveName. The claim on parent covers the entry, but not always
// the inode: a subdirectory has its own claim, and a file may have its home elsewhere. resolveOnce
// then reads the inode again under the inode's own claim.
func (sr *Reader) resolveOnce(
	ctx index.Scope, parent ids.Ino, name string,
) (ino ids.Ino, inode namespace.Inode, err error) {
	var r index.Reader
	if sr.Covers(ctx, ids.Namespace, ListingOf(parent), 0) || sr.isLeasedSubdir(ctx, parent, name) {
		ino, inode, err = resolve(Draft(ctx, sr.store, sr.leases), parent, name)
	} else if r, err = sr.currentEntry(ctx, parent, name); err == nil {
		ino, inode, err = resolve(r, parent, name)
	}
	claim := namespace.ClaimFor(ino, &inode, namespace.Listing)
	above := ids.Ino(0)
	if err != nil || claim.Dir == parent && (r != nil || inode.Nlink > 0) { // as in LeasedInode
		return ino, inode, err
	}
	if inode.IsDir() {
		above = parent
	}
	if r == nil || sr.leases.Remaining(claim) > 0 {
		if leased, inode := sr.LeasedInode(ctx, claim, above); leased != nil {
			return ino, inode, nil
		}
	}
	if r == nil && inode.IsDir() {
		if permitted, inode := sr.permitted(ctx, ino, ino); permitted != nil {
			return ino, inode, nil
		}
	}
	if r, err = sr.Settled(ctx, r, claim); err == nil {
		inode, err = namespace.Stat(r, ino)
	}
	return ino, inode, err
}

// isLeasedSubdir reports whether the cache has a name as that of a subdirectory, and the lease on the
// parent's Paths keeps the name from changing. It makes no request.
func (sr *Reader) isLeasedSubdir(ctx index.Scope, parent ids.Ino, name string) bool {
	if !sr.holds(parent, namespace.Paths) || !sr.store.IsCached(ids.Namespace, namespace.DirentKey(parent, name)) {
		return false
	}
	_, t, err := namespace.Lookup(Draft(ctx, sr.store, sr.leases), parent, name)
	return err == nil && t == namespace.Directory
}

// currentEntry returns a state of the namespace that is current for a directory without a lease. The
// entry with a name comes along, so that a lookup of a new name takes a single round trip.
func (sr *Reader) currentEntry(ctx index.Scope, parent ids.Ino, name string) (index.Reader, error) {
	r, err := sr.store.ReadLatestWith(ctx, ids.Namespace, namespace.DirentKey(parent, name))
	if err != nil {
		return nil, err
	}
	sr.noteNamespaceRead(ctx)
	return sr.Settled(ctx, r, ListingOf(parent))
}

func resolve(r index.Reader, parent ids.Ino, name string) (ino ids.Ino, inode namespace.Inode, err error) {
	if ino, _, err = namespace.Lookup(r, parent, name); err == nil {
		inode, err = namespace.Stat(r, ino)
	}
	return ino, inode, err
}

// maxLeasedListing bounds the entries of LeasedListing, which an open directory keeps in memory.
const maxLeasedListing = 1024

// LeasedListing calls fn for all entries of a small live directory, in the order of their names,
// and returns the directory's inode. ok is false if the directory is too large, has no lease, or
// has changed during the listing. The caller must then discard the entries.
func (sr *Reader) LeasedListing(
	ctx index.Scope, dir ids.Ino, fn func(name string, ino ids.Ino, t namespace.Type) bool,
) (_ namespace.Inode, ok bool) {
	r, before := sr.LeasedInode(ctx, ListingOf(dir), 0)
	if r == nil || before.Entries > maxLeasedListing {
		return before, false
	}
	namespace.List(r, dir, "", fn)
	r, after := sr.LeasedInode(ctx, ListingOf(dir), 0)
	return after, r != nil && after.ChangeTime() == before.ChangeTime()
}

// Refresh brings the applied state of a remote namespace up to date, and waits no longer than
// ForRoot. A request calls Refresh before it reads rows that no lease covers, such as snapshots and
// quotas. Leases may have answered the whole walk of the request's path, so the cache may not have
// heard from a replica lately.
func (sr *Reader) Refresh(ctx context.Context) {
	if IsRemote(sr.store, ids.Namespace) && !IsDown(sr.store, ids.Namespace) {
		_, _ = sr.ForRoot(index.NewScope(ctx)) // the reads that follow report an error
	}
}

// Settle returns once the namespace has all changes below a directory that any mount has queued. It gives up without an
// error during an outage, so that history stays readable.
func (sr *Reader) Settle(ctx index.Scope, dir ids.Ino) error {
	if _, err := sr.ForRoot(ctx); err != nil || sr.QuorumLost() {
		return err
	}
	return UntilOutage(ctx, sr.store, func(ctx index.Scope) error {
		_, err := sr.leases.Settle(ctx, namespace.Claim{Dir: dir, Parts: namespace.ExclusiveBelow})
		return err
	})
}
