package retain

import (
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// SnapshotKeys returns the range of the keys that SnapshotNames reads.
func SnapshotKeys() (from, to []byte) { return table.Range(table.Snapshot) }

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
		if table.KeyName(v.Key) != "" {
			names = append(names, SnapshotName{mustSnapshot(v.Key, v.Value), v.Until})
		}
		return true
	})
	return names
}
