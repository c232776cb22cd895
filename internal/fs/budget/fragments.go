package budget

import (
	"maps"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
	"dfs/versionlog/record"
)

// sampledRecords is how many log records of a file are looked up to estimate its fragments.
const sampledRecords = 16

// countFragments measures the fragments in the thinned files of quota directories. Compaction frees
// whole blocks, so writes that each leave one byte of a block in use would store thousands of times
// their quota.
func (c *scanner) countFragments(store Store, subs []ids.Subgroup) map[ids.Quota]int64 {
	fragments := map[ids.Quota]int64{}
	retain.Trimmed(c.rules, func(ino ids.Ino) {
		sub := store.DataShard(ino)
		if !slices.Contains(subs, sub) {
			return
		}
		r := c.x.At(sub, c.x.Newest(sub))
		a, _ := contents.Stat(r, ino)
		if a.Quota == 0 || int64(a.Extents)*record.BlockSize < 2*a.Bytes {
			return
		}
		pieces := map[uint64][]contents.Piece{}
		contents.Map(r, ino, 0, a.Size, func(p contents.Piece) bool {
			if !p.Hole && !p.IsRemote() {
				pieces[p.LSN] = append(pieces[p.LSN], p)
			}
			return true
		})
		records := slices.Sorted(maps.Keys(pieces))
		for group := range slices.Chunk(records, len(records)/sampledRecords+1) {
			fragments[a.Quota] += unusedBytes(pieces[group[0]], store.DataLen(group[0])) * int64(len(group))
		}
	})
	return fragments
}

// unusedBytes returns how much of the blocks that pieces touch they do not use, in a record with
// size bytes of data.
func unusedBytes(pieces []contents.Piece, size int64) (bytes int64) {
	touched := map[int64]bool{}
	for _, p := range pieces {
		bytes -= p.Len
		for off := p.Off - p.Off%record.BlockSize; off < p.Off+p.Len; off += record.BlockSize {
			if !touched[off] {
				touched[off] = true
				bytes += min(record.BlockSize, size-off)
			}
		}
	}
	return max(0, bytes)
}
