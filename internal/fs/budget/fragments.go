package budget

import (
	"context"
	"maps"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
	"dfs/versionlog/record"
)

// sampledRecords is how many log records of a file are looked up to estimate its fragments.
const sampledRecords = 16

// Compaction frees whole blocks, so writes that each leave one byte of a block in use would store
// thousands of times their quota. The rest of such a block is a fragment. This file measures the
// fragments of thinned files. In other files, the overwritten bytes still count as history.

// countFragments measures the fragments in the home shards of the files of quota directories.
func (c *scanner) countFragments(store Store, subs []ids.Subgroup) map[ids.Quota]int64 {
	fragments := map[ids.Quota]int64{}
	retain.Trimmed(c.rules, func(ino ids.Ino) {
		sub := store.DataShard(ino)
		if !slices.Contains(subs, sub) {
			return
		}
		r := c.x.At(sub, c.x.Newest(sub))
		a, _ := contents.Stat(r, ino)
		if a.Quota == 0 || !isFragmented(int64(a.Extents), a.Bytes) {
			return
		}
		pieces := map[uint64][]contents.Piece{}
		contents.Map(r, ino, 0, a.Size, func(p contents.Piece) bool {
			if !p.Hole && !p.IsRemote() {
				pieces[p.LSN] = append(pieces[p.LSN], p)
			}
			return true
		})
		fragments[a.Quota] += estimateFragments(store, pieces)
	})
	return fragments
}

// scanChunks measures the fragments in the chunks of a shard. Only that shard can: the home shard does
// not know the blocks, and one remote extent may stand for any number of extents of its chunk.
//
// scanChunks starts at the file first, and spends room on each file. Once the room is spent or ctx has ended,
// scanChunks returns the file at which to continue. It returns 0 at the end.
func (c *scanner) scanChunks(ctx context.Context, store Store, sub ids.Subgroup, first ids.Ino, room *int) ids.Ino {
	r := c.x.At(sub, c.x.Newest(sub))
	for ino := range contents.ChunkOwners(r, first) {
		if *room <= 0 || ctx.Err() != nil {
			return ino
		}
		*room--
		if retain.HorizonOf(c.rules, ino) == (retain.Horizon{}) {
			continue
		}
		var extents, bytes int64
		contents.ChunkExtents(r, ino, ino+1, func(e contents.Extent, _ bool) bool {
			extents++
			bytes += e.Len
			return true
		})
		if !isFragmented(extents, bytes) {
			continue
		}
		pieces := map[uint64][]contents.Piece{}
		contents.ChunkExtents(r, ino, ino+1, func(e contents.Extent, _ bool) bool {
			pieces[e.LSN] = append(pieces[e.LSN], contents.Piece{Off: e.Off, Len: e.Len})
			return true
		})
		c.inode(ino).Fragments += estimateFragments(store, pieces)
	}
	return 0
}

// isFragmented reports whether the extents of a file are so short that their fragments may exceed their bytes.
func isFragmented(extents, bytes int64) bool { return extents*record.BlockSize >= 2*bytes }

// estimateFragments returns about the sum of unusedBytes for some pieces, which are keyed by LSN.
func estimateFragments(store Store, pieces map[uint64][]contents.Piece) (bytes int64) {
	records := slices.Sorted(maps.Keys(pieces))
	for group := range slices.Chunk(records, len(records)/sampledRecords+1) {
		bytes += unusedBytes(pieces[group[0]], store.DataLen(group[0])) * int64(len(group))
	}
	return bytes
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
