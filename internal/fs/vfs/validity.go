package vfs

import (
	"time"

	"dfs/internal/fs/lease"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// AttrsValidFor returns for how long a live file's attributes cannot change without a call of OnAcknowledge or
// Kernel.Recall. It does not block.
func (sr *FileReader) AttrsValidFor(f *File, regular bool) time.Duration {
	remaining := func(sub ids.Subgroup, part namespace.Parts) time.Duration {
		if state.IsRemote(sr.store, sub) {
			return sr.leases.Remaining(f.claim(part))
		}
		return sr.store.ReadLeaseRemaining(sub)
	}
	left := remaining(ids.Namespace, namespace.Listing)
	if regular && left > 0 {
		left = min(left, remaining(sr.store.DataShard(f.Ino), namespace.Contents))
	}
	// Another mount's buffered write returns before a local shard hears of it, so the shard's read
	// lease does not protect the cached size. Usually something else does: a local namespace sees
	// the other mount ask for the right to buffer, and for a remote shard the lease on the contents
	// rules such writes out. With a remote namespace and a local shard, only this mount's own right
	// to use the file keeps other mounts from buffering.
	if regular && left > 0 && state.IsRemote(sr.store, ids.Namespace) &&
		!state.IsRemote(sr.store, sr.store.DataShard(f.Ino)) {
		left = min(left, sr.rights.Remaining(f.ref(), namespace.UsesFile))
	}
	return left
}

// NamesValidFor returns for how long no other mount changes the names in a part of dir without a call of
// Kernel.Recall. It asks for the lease, with keep as for Leases.Want, and does not block.
func (sr *FileReader) NamesValidFor(dir ids.Ino, part namespace.Parts, keep time.Duration) time.Duration {
	c := namespace.Claim{Dir: dir, Parts: part}
	left := sr.leases.Remaining(c)
	// The Listing of a remote directory is left to Leases.Missed, which also fetches its rows.
	if left > 0 || part == namespace.Paths || !state.IsRemote(sr.store, ids.Namespace) {
		sr.leases.Want(c, keep)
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
