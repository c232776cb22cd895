package namespace

import (
	"bytes"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
	"dfs/namespace/retain"
)

// IsUnused reports whether a namespace has never had a file or a snapshot, and has discarded no history. A backup
// may be restored in place of such a namespace: nothing is lost, no mount knows an inode other than the root,
// and no garbage collector has rules by which it could delete what is restored.
func IsUnused(r index.Reader) bool {
	return LastInode(r) <= ids.RootIno && retain.IsUntouched(r)
}

// RootClaims describes what mounts hold on the root directory. A restore needs to know, because it
// replaces the namespace while mounts are running. r must show the newest state.
//
// leased is true if a mount has a lease, and so may answer from its caches. writer is 0, or a mount
// whose changes the namespace cannot refuse in time, because the mount has the exclusive lease or
// an intent on Contents.
func RootClaims(r index.Reader) (leased bool, writer ids.NodeID) {
	writer = ExclusiveHolder(r, ids.RootIno)
	for _, t := range loadTenures(r, ids.RootIno) {
		leased = leased || t.lease != 0
		if t.intent&Contents != 0 {
			writer = t.node
		}
	}
	return leased, writer
}

// PutSnapshot stores the rows by which a mount finds a snapshot, without the checks of the operation Snapshot. The
// mount of a backup thus lists the snapshots that the cluster has removed. The caller must put older snapshots first.
func PutSnapshot(w index.Writer, s retain.SnapshotInfo) {
	c := newChange(dataformat.Current, w, int64(s.At))
	s.Put(tx{c})
	c.commit(w)
}

// IsMountKey reports whether a key belongs to a table that the mount of a backup writes itself,
// instead of loading the cluster's rows. These tables have the rows of PutSnapshot, and everything
// that even a read-only mount changes: locks, leases, pins and orphans.
func IsMountKey(key []byte) bool {
	tables := []byte{table.Snapshot, table.Hold, table.Pin, table.Orphan, table.Announcement}
	return len(key) > 0 && (table.Unversioned(key) || bytes.Contains(tables, key[:1]))
}

// NewRevert returns the Revert with the given fields, and with the Tree of then.
func NewRevert(then, later index.Reader, copied, at hlc.Timestamp) retain.Revert {
	return retain.Revert{Then: then, Later: later, Tree: TreeOf(then), Copied: copied, At: at}
}
