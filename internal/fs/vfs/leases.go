package vfs

import (
	"context"
	"slices"
	"time"

	"dfs/internal/fs/lease"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A linearizable read of a remote subgroup takes a round trip. The functions here read from the
// cache instead if a lease covers the rows. Otherwise they tell the Store that a lease would have
// helped (Leases.Missed), and the Store asks for the lease after a few such misses.

// claim returns the claim that covers a part of a live file. Its Dir is 0 until the mount has seen the inode.
func (f *File) claim(part namespace.Parts) namespace.Claim {
	return namespace.Claim{Dir: f.LeaseDir(), Parts: part, For: f.Ino}
}

// LeaseDir returns the directory whose leases cover a live file, or 0 if the mount has not seen its inode.
func (f *File) LeaseDir() ids.Ino { return ids.Ino(f.leaseDir.Load()) }

// NoteInode records the file's LeaseDir, which never changes.
func (f *File) NoteInode(inode *namespace.Inode) {
	f.leaseDir.Store(uint64(namespace.ClaimFor(f.Ino, inode, 0).Dir))
}

func listingOf(dir ids.Ino) namespace.Claim {
	return namespace.Claim{Dir: dir, Parts: namespace.Listing, For: dir}
}

// leased reports whether a lease covers a claim. If so, the caller may read the draft of the
// namespace, or the applied state of a remote shard, in place of a linearizable read. parent is as
// for Leases.Missed.
func (sr *StateReader) leased(ctx index.Scope, sub ids.Subgroup, c namespace.Claim, parent ids.Ino) bool {
	remote := IsRemote(sr.store, sub)
	if c.Dir == 0 || !remote && sub != ids.Namespace {
		return false
	}
	leases := sr.store.Leases()
	if covered := leases.Remaining(c) > 0; covered || !remote {
		return covered
	}
	if outage, _ := sr.store.Outage(ids.Namespace); outage == 0 {
		leases.Missed(ctx, c, parent)
	}
	return leases.Remaining(c) > 0
}

// draft returns the applied state of the namespace, with what the mount has queued.
func draft(ctx index.Scope, store Store) index.Reader {
	if store.Leases().WritesBack() {
		return store.Leases().Draft(ctx)
	}
	return store.Applied(ctx, ids.Namespace)
}

// settled returns a state of the namespace that is current for a claim on which the mount has no
// lease. A linearizable read alone is not enough: tar may have exited on another machine while its
// last files are still in that mount's queue. So settled waits for such queues, and then reads
// again if necessary.
//
// r is nil, or the result of a linearizable read during this request. If c.Dir is 0, settled finds
// the directory from the inode c.For.
func (sr *StateReader) settled(ctx index.Scope, r index.Reader, c namespace.Claim) (_ index.Reader, err error) {
	if r == nil {
		if r, err = sr.latest(ctx, ids.Namespace); err != nil {
			return nil, err
		}
	}
	if c.Dir == 0 {
		inode, _ := namespace.Stat(draft(ctx, sr.store), c.For)
		c = namespace.ClaimFor(c.For, &inode, c.Parts)
	}
	since, err := sr.store.Leases().Settle(ctx, c)
	switch at := index.TimestampOf(r); {
	case err == nil && at == hlc.Latest && since != 0: // the namespace may have left r's replica during a recall
		return sr.store.Applied(ctx, ids.Namespace), nil
	case err != nil || since <= at:
		return r, err
	}
	return sr.latest(ctx, ids.Namespace)
}

// LatestFor is like Latest for the namespace, and also has what other mounts have queued for an inode.
func (sr *StateReader) LatestFor(ctx index.Scope, ino ids.Ino) (index.Reader, error) {
	return sr.settled(ctx, nil, namespace.Claim{Parts: namespace.Listing, For: ino})
}

// Leased reports whether the applied state of the namespace is current for all claims.
func (sr *StateReader) Leased(ctx index.Scope, claims []namespace.Claim) bool {
	return sr.store.Leases().IsDrained() &&
		!slices.ContainsFunc(claims, func(c namespace.Claim) bool { return !sr.leased(ctx, ids.Namespace, c, 0) })
}

// leasedInode returns the inode c.For, and a state that is current for that inode and its extended
// attributes. The state is nil if no lease covers the inode.
func (sr *StateReader) leasedInode(ctx index.Scope, c namespace.Claim, parent ids.Ino) (index.Reader, namespace.Inode) {
	if sr.leased(ctx, ids.Namespace, c, parent) {
		r := draft(ctx, sr.store)
		// The namespace deletes an orphan without a recall, so no lease covers an orphan.
		if inode, err := namespace.Stat(r, c.For); err == nil && inode.Nlink > 0 {
			return r, inode
		}
	}
	return nil, namespace.Inode{}
}

// InodeState is like StateOf for the namespace, for a caller that reads only the file's inode and its extended
// attributes. Inode.Quota may be out of date.
func (sr *StateReader) InodeState(ctx index.Scope, f *File) (index.Reader, error) {
	if f.Live() {
		if r, _ := sr.leasedInode(ctx, f.claim(namespace.Listing), 0); r != nil {
			return r, nil
		}
	}
	return sr.StateOf(ctx, f, ids.Namespace)
}

// inode is like currentInode, with the limits of InodeState.
func (sr *StateReader) inode(ctx index.Scope, f *File) (index.Reader, namespace.Inode, error) {
	if r, inode := sr.leasedInode(ctx, f.claim(namespace.Listing), 0); r != nil {
		return r, inode, nil
	}
	return sr.currentInode(ctx, f)
}

// holds reports whether the mount has a lease on a part of a remote directory. Unlike leased, holds
// does not ask for a missing lease. The mount gets Paths and Permissions whenever it asks for the
// Listing, and keeps them when another mount recalls the Listing.
func (sr *StateReader) holds(dir ids.Ino, part namespace.Parts) bool {
	claim := namespace.Claim{Dir: dir, Parts: part}
	return IsRemote(sr.store, ids.Namespace) && sr.store.Leases().Remaining(claim) > 0
}

// permitted returns the inode ino, whose claims name the directory dir, if the mount has the lease on the
// Permissions of dir. The state is current only for what that lease covers, and is nil without the lease.
func (sr *StateReader) permitted(ctx index.Scope, dir, ino ids.Ino) (index.Reader, namespace.Inode) {
	if sr.holds(dir, namespace.Permissions) {
		r := draft(ctx, sr.store)
		if inode, err := namespace.Stat(r, ino); err == nil && inode.Nlink > 0 { // as in leasedInode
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
// its Listing. With the Listing, InodeState takes no round trip either. ok is also false if hidden
// returns false. The caller passes a function that reports whether the times stay hidden, because
// finding that out has a cost.
func (sr *StateReader) DirPermissions(ctx index.Scope, f *File, hidden func() bool) (_ namespace.Inode, ok bool) {
	if f.LeaseDir() != f.Ino || sr.holds(f.Ino, namespace.Listing) || !sr.holds(f.Ino, namespace.Permissions) {
		return namespace.Inode{}, false
	}
	// The other mounts may have finished, so count the miss.
	if !hidden() || sr.leased(ctx, ids.Namespace, listingOf(f.Ino), 0) {
		return namespace.Inode{}, false
	}
	r, inode := sr.permitted(ctx, f.Ino, f.Ino)
	return inode, r != nil
}

// XattrState returns a state that is current for one extended attribute of a live file, if the lease
// on Permissions shows that without a round trip. Otherwise it returns nil. The lease covers all
// extended attributes of a directory, and that a file has no capabilities.
func (sr *StateReader) XattrState(ctx index.Scope, f *File, name string) index.Reader {
	isDir := f.LeaseDir() == f.Ino
	if !isDir && name != namespace.CapabilityXattr {
		return nil
	}
	r, inode := sr.permitted(ctx, f.LeaseDir(), f.Ino)
	if r != nil && !isDir && namespace.Privileged(r, f.Ino, inode, namespace.AttrKillCaps) {
		return nil // another mount removes capabilities without a recall
	}
	return r
}

// ResolveName returns the inode with a name in a live directory. Inode.Quota may be out of date. So
// may the times and counts of a directory, unless the mount has the lease on its Listing.
func (sr *StateReader) ResolveName(ctx index.Scope, parent ids.Ino, name string) (ids.Ino, namespace.Inode, error) {
	for attempts := 1; ; attempts++ {
		ino, inode, err := sr.resolveOnce(ctx, parent, name)
		// The entry and the inode may come from different states. If a rename has replaced the file
		// between the two reads, the old inode is unlinked or gone. ENOENT would be wrong, because
		// the name has existed all the time. So look the name up again.
		replaced := ino != 0 && inode.Nlink == 0 && (err == nil || err == errs.NotFound)
		if !replaced || attempts == maxAttempts {
			return ino, inode, err
		}
	}
}

// resolveOnce is one attempt of ResolveName. The claim on parent covers the entry, but not always
// the inode: a subdirectory has its own claim, and a file may have its home elsewhere. resolveOnce
// then reads the inode again under the inode's own claim.
func (sr *StateReader) resolveOnce(ctx index.Scope, parent ids.Ino, name string) (ino ids.Ino, inode namespace.Inode, err error) {
	var r index.Reader
	if sr.leased(ctx, ids.Namespace, listingOf(parent), 0) || sr.isLeasedSubdir(ctx, parent, name) {
		ino, inode, err = resolve(draft(ctx, sr.store), parent, name)
	} else if r, err = sr.currentEntry(ctx, parent, name); err == nil {
		ino, inode, err = resolve(r, parent, name)
	}
	claim := namespace.ClaimFor(ino, &inode, namespace.Listing)
	above := ids.Ino(0)
	if err != nil || claim.Dir == parent && (r != nil || inode.Nlink > 0) { // as in leasedInode
		return ino, inode, err
	}
	if inode.IsDir() {
		above = parent
	}
	if r == nil || sr.store.Leases().Remaining(claim) > 0 {
		if leased, inode := sr.leasedInode(ctx, claim, above); leased != nil {
			return ino, inode, nil
		}
	}
	if r == nil && inode.IsDir() {
		if permitted, inode := sr.permitted(ctx, ino, ino); permitted != nil {
			return ino, inode, nil
		}
	}
	if r, err = sr.settled(ctx, r, claim); err == nil {
		inode, err = namespace.Stat(r, ino)
	}
	return ino, inode, err
}

// isLeasedSubdir reports whether the cache has a name as that of a subdirectory, and the lease on the
// parent's Paths keeps the name from changing. It makes no request.
func (sr *StateReader) isLeasedSubdir(ctx index.Scope, parent ids.Ino, name string) bool {
	if !sr.holds(parent, namespace.Paths) || !sr.store.IsCached(ids.Namespace, namespace.DirentKey(parent, name)) {
		return false
	}
	_, t, err := namespace.Lookup(draft(ctx, sr.store), parent, name)
	return err == nil && t == namespace.Directory
}

// currentEntry returns a state of the namespace that is current for a directory without a lease. The
// entry with a name comes along, so that a lookup of a new name takes a single round trip.
func (sr *StateReader) currentEntry(ctx index.Scope, parent ids.Ino, name string) (index.Reader, error) {
	r, err := sr.store.ReadLatestWith(ctx, ids.Namespace, namespace.DirentKey(parent, name))
	if err != nil {
		return nil, err
	}
	sr.noteNamespaceRead(ctx)
	return sr.settled(ctx, r, listingOf(parent))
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
func (sr *StateReader) LeasedListing(
	ctx index.Scope, dir ids.Ino, fn func(name string, ino ids.Ino, t namespace.Type) bool,
) (_ namespace.Inode, ok bool) {
	r, before := sr.leasedInode(ctx, listingOf(dir), 0)
	if r == nil || before.Entries > maxLeasedListing {
		return before, false
	}
	namespace.List(r, dir, "", fn)
	r, after := sr.leasedInode(ctx, listingOf(dir), 0)
	return after, r != nil && after.ChangeTime() == before.ChangeTime()
}

// Refresh brings the applied state of a remote namespace up to date, and waits no longer than
// ForRoot. A request calls Refresh before it reads rows that no lease covers, such as snapshots and
// quotas. Leases may have answered the whole walk of the request's path, so the cache may not have
// heard from a replica lately.
func (sr *StateReader) Refresh(ctx context.Context) {
	if IsRemote(sr.store, ids.Namespace) && !IsDown(sr.store, ids.Namespace) {
		_, _ = sr.ForRoot(index.NewScope(ctx)) // the reads that follow report an error
	}
}

// AttrsValidFor returns for how long a live file's attributes cannot change without a call of OnAcknowledge or
// Kernel.Recall. It does not block.
func (fs *FS) AttrsValidFor(f *File, regular bool) time.Duration {
	remaining := func(sub ids.Subgroup, part namespace.Parts) time.Duration {
		if IsRemote(fs.store, sub) {
			return fs.leases.Remaining(f.claim(part))
		}
		return fs.store.LeaseRemaining(sub)
	}
	left := remaining(ids.Namespace, namespace.Listing)
	if regular && left > 0 {
		left = min(left, remaining(fs.store.DataShard(f.Ino), namespace.Contents))
	}
	// Another mount's buffered write returns before a local shard hears of it, so the shard's read
	// lease does not protect the cached size. Usually something else does: a local namespace sees
	// the other mount ask for the right to buffer, and for a remote shard the lease on the contents
	// rules such writes out. With a remote namespace and a local shard, only this mount's own right
	// to use the file keeps other mounts from buffering.
	if regular && left > 0 && IsRemote(fs.store, ids.Namespace) && !IsRemote(fs.store, fs.store.DataShard(f.Ino)) {
		left = min(left, fs.rights.Remaining(f.ref(), namespace.UsesFile))
	}
	return left
}

// NamesValidFor returns for how long no other mount changes the names in a part of dir without a call of
// Kernel.Recall. It asks for the lease, with keep as for Leases.Want, and does not block.
func (fs *FS) NamesValidFor(dir ids.Ino, part namespace.Parts, keep time.Duration) time.Duration {
	c := namespace.Claim{Dir: dir, Parts: part}
	left := fs.leases.Remaining(c)
	// The Listing of a remote directory is left to Leases.Missed, which also fetches its rows.
	if left > 0 || part == namespace.Paths || !IsRemote(fs.store, ids.Namespace) {
		fs.leases.Want(c, keep)
	}
	return left
}

// ObserveLeases makes each recall of a lease or a right invalidate the kernel's caches. Grants and
// recalls also advance the change count, so that the kernel does not cache a reply that was under
// way at that moment.
func (fs *FS) ObserveLeases() {
	fs.observeRights()
	fs.leases.Observe(lease.Observer{
		Granted: func() { fs.Changes.Advance(ids.Namespace) },
		Recalled: func(claims []namespace.Claim) {
			fs.Changes.Advance(ids.Namespace)
			fs.kernel.Recall(claims)
		},
	})
}
