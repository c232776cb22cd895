package retain

import (
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
)

// Check verifies that the retention record decodes and covers every snapshot.
func Check(r index.Reader, tree Tree, report func(format string, args ...any)) {
	if v, ok := r.Get(retentionKey); ok {
		if _, _, err := decodeRetention(v); err != nil {
			report("T6: %v", err)
			return
		}
	}
	_, retained := Retained(r)
	counts := map[ids.Ino]int{}
	for _, s := range AllSnapshots(r) {
		counts[s.Dir]++
		if SnapshotAt(r, s.At) != s.Dir || s.Dir == ids.RootIno && !retained.Has(s.At) {
			report("T9: timestamp %d of snapshot %q is not retained", s.At, s.Name)
		}
		if !tree.Inode(s.Dir).Linked && s.Dir != ids.RootIno {
			report("T9: directory %d of snapshot %q does not exist", s.Dir, s.Name)
		}
	}
	for _, h := range Holds(r) {
		if count, _ := SnapshotSummary(r, h.Dir); !h.Removed && (count == 0 || count != counts[h.Dir]) {
			report("T6: directory %d has a hold and %d snapshots, but counts %d", h.Dir, counts[h.Dir], count)
		}
	}
}
