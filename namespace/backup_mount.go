package namespace

import (
	"bytes"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// SnapshotKeys returns the range of the keys that SnapshotNames reads.
func SnapshotKeys() (from, to []byte) { return tableRange(tableSnapshot) }

// A SnapshotName is a name that a snapshot has or had.
type SnapshotName struct {
	SnapshotInfo
	Until hlc.Timestamp // when the snapshot was renamed or removed; hlc.Latest if it still has the name
}

// SnapshotNames returns all names of snapshots in the history of an index, in no particular order.
func SnapshotNames(x *index.Index) (names []SnapshotName) {
	for _, s := range AllSnapshots(x.At(ids.Namespace, hlc.Latest)) {
		names = append(names, SnapshotName{s, hlc.Latest})
	}
	from, to := SnapshotKeys()
	x.Superseded(ids.Namespace, from, to, func(v index.Version) bool {
		if keyName(v.Key) != "" {
			names = append(names, SnapshotName{mustSnapshot(v.Key, v.Value), v.Until})
		}
		return true
	})
	return names
}

// PutSnapshot stores the rows by which a mount finds a snapshot, without the checks of the operation Snapshot. The
// mount of a backup thus lists the snapshots that the cluster has removed. The caller must put older snapshots first.
func PutSnapshot(w index.Writer, s SnapshotInfo) {
	c := newChange(w, int64(s.At))
	c.putSnapshot(s)
	c.commit(w)
}

// IsMountKey reports whether the mount of a backup keeps a row for itself, and ignores the cluster's. Those are the rows
// of PutSnapshot, and all that a read-only mount changes: locks, leases, pins and orphans.
func IsMountKey(key []byte) bool {
	tables := []byte{tableSnapshot, tableHold, tablePin, tableOrphan}
	return len(key) > 0 && (unversioned(key) || bytes.Contains(tables, key[:1]))
}
