package archive

import (
	"maps"
	"math"
	"slices"
	"sort"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// The bytes of a large file lie in chunks in other shards than the file's extents (package stripe). A
// chain has the chunks as it has any other rows, and its cuts are consistent over all shards.

// eachLocalPiece calls fn for the pieces of a chunk that make up a remote piece of a file, with their
// offsets in the file. A piece that the chunk lacks is a hole for fn, and must not be read as zeros (BA1).
func (im *Image) eachLocalPiece(f file, remote contents.Piece, fn func(contents.Piece)) {
	contents.MapChunk(im.readAt(remote.Chunk.Shard, f.at), f.ino, remote.Remote(), func(p contents.Piece) bool {
		p.FileOff += remote.FileOff - remote.Off
		fn(p)
		return true
	})
}

// settleChunks deletes the extents of chunks that no file uses, and the records of unattached ranges.
//
// The restored cluster could free those ranges itself, but the chain need not have their data: their
// file may be excluded, purged or lost. The data would then seem to be missing. If a file uses a part of
// an extent, the whole extent stays, and the cluster's audit of chunks frees the rest.
func (im *Image) settleChunks() error {
	if im.Format < dataformat.Striping {
		return nil
	}
	shardsOf := map[ids.Ino][]ids.Subgroup{}
	for sub := range im.shards() {
		for ino := range contents.ChunkOwners(im.x.At(sub, hlc.Latest), 0) {
			shardsOf[ino] = append(shardsOf[ino], sub)
		}
	}
	unused := map[ids.Subgroup][][]byte{}
	for _, ino := range slices.Sorted(maps.Keys(shardsOf)) {
		used := im.usedRanges(ino)
		for _, sub := range shardsOf[ino] {
			contents.ChunkRanges(im.x.At(sub, hlc.Latest), sub, ino, ino+1, func(r contents.FileRange) bool {
				if !overlaps(used, r.ChunkRange) {
					unused[sub] = append(unused[sub], contents.ExtentKey(ino, r.Chunk.Generation(), r.Off))
				}
				return true
			})
		}
	}
	for sub := range im.shards() {
		if err := im.deleteRows(sub, unused[sub]); err != nil {
			return err
		}
		if err := im.repair(sub, func(w index.Writer, _ hlc.Timestamp) { contents.ResetChunks(w) }); err != nil {
			return err
		}
	}
	return nil
}

// usedRanges returns the ranges of chunks that a file refers to, in ascending order.
func (im *Image) usedRanges(ino ids.Ino) (used []contents.ChunkRange) {
	contents.RemoteRanges(im.x.At(ids.ShardOf(ino, im.Shards), hlc.Latest), ino, func(r contents.ChunkRange) bool {
		used = append(used, r)
		return true
	})
	slices.SortFunc(used, contents.ChunkRange.Compare)
	return used
}

// overlaps reports whether r overlaps one of some disjoint ranges, which are in ascending order.
func overlaps(sorted []contents.ChunkRange, r contents.ChunkRange) bool {
	end := contents.ChunkRange{Chunk: r.Chunk, Off: r.End()}
	i := sort.Search(len(sorted), func(i int) bool { return sorted[i].Compare(end) >= 0 }) - 1
	return i >= 0 && sorted[i].Chunk == r.Chunk && sorted[i].End() > r.Off
}

// giveUpChunks deletes the extents of chunks whose data is missing, and adds their files to the result.
// Such a file keeps its other bytes, and a read of the missing range fails (BA1). giveUpChunks must
// follow giveUpMissing, which may have given up all of the file.
func (r *restore) giveUpChunks() error {
	if err := r.settleChunks(); err != nil {
		return err
	}
	isLeftOut := r.leftOut()
	isCurrent := map[ids.Ino]bool{} // for each file that lacks data
	for sub := range r.shards() {
		var missing [][]byte
		for v := range r.versionsIn(sub, contents.FirstChunkKey(0), contents.FirstChunkKey(math.MaxUint64)) {
			id, hasData := dataOfRow(sub, v.Row)
			if _, ok := r.place(id); ok || !hasData {
				continue
			}
			if v.until == hlc.Latest {
				missing = append(missing, v.Key)
			}
			if ino := contents.Owner(v.Key); len(r.locate(id)) > 0 || !isLeftOut(v) {
				isCurrent[ino] = isCurrent[ino] || v.until == hlc.Latest
			}
		}
		if err := r.deleteRows(sub, missing); err != nil {
			return err
		}
	}
	for ino, current := range isCurrent {
		r.damagedFiles[ino] = r.damagedFiles[ino] || current
	}
	return r.settleChunks()
}
