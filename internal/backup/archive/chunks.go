package archive

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sort"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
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

// keepsLaterChunks returns a function that reports whether a key of a subgroup keeps its versions after At.
func (im *Image) keepsLaterChunks(sub ids.Subgroup) func(key []byte) bool {
	isDated := sub != ids.Namespace && contents.IsDated(im.x.At(sub, im.At))
	return func(key []byte) bool { return isDated && contents.IsChunkKey(key) }
}

// isRevived reports whether a version is a retired extent whose file still used the bytes at At.
func (im *Image) isRevived(sub ids.Subgroup, v version) bool {
	if sub == ids.Namespace || v.Deleted || v.Since > im.cut || !contents.IsChunkKey(v.Key) {
		return false
	}
	e, _ := contents.DecodeExtent(v.Key, v.Value)
	return e.Ended > im.At
}

// reviveChunks takes the chunks back from the cut to At, where their history is dated. The chain need not have
// the rows of At: if an extent is split, the cluster keeps only the parts. So the rows stay as they are at the cut,
// and the extents that were retired for a change after At become current again. settleChunks deletes those that
// were stored after At.
func (im *Image) reviveChunks() error {
	for sub := range im.shards() {
		if !contents.IsDated(im.x.At(sub, im.At)) {
			continue
		}
		var revived []contents.Extent
		from := contents.FirstChunkKey(0)
		to := contents.FirstChunkKey(math.MaxUint64)
		im.x.Values(sub, from, to, func(key, value []byte) bool {
			if e, err := contents.DecodeExtent(key, value); err == nil && e.Ended > im.At {
				e.Ended = 0
				revived = append(revived, e)
			}
			return true
		})
		if err := im.putExtents(sub, revived); err != nil {
			return err
		}
	}
	return nil
}

// settleChunks deletes the extents of chunks that no file uses, and the records of unattached ranges.
//
// The restored cluster could free those ranges itself, but the chain need not have their data: their
// file may be excluded, purged or lost. The data would then seem to be missing.
//
// An image cannot split an extent, because the checksums of the parts are unknown. So an extent stays if its file uses a
// part of it, or if its parts have different end times. The records of those parts stay too, and the cluster frees them.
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
	s := settlement{
		unused: map[ids.Subgroup][][]byte{}, retired: map[ids.Subgroup][]contents.Extent{},
		kept: map[contents.FileRange]bool{},
	}
	for _, ino := range slices.Sorted(maps.Keys(shardsOf)) {
		im.settleFile(&s, ino, shardsOf[ino])
	}
	for sub := range im.shards() {
		if err := im.retire(sub, s.retired[sub]); err != nil {
			return err
		}
		if err := im.deleteRows(sub, s.unused[sub]); err != nil {
			return err
		}
		err := im.repair(sub, func(w index.Writer, _ hlc.Timestamp) {
			contents.ResetChunks(w, func(u contents.UnattachedRange) bool { return s.kept[u.FileRange] })
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// A settlement is the plan of settleChunks.
type settlement struct {
	unused  map[ids.Subgroup][][]byte          // the keys of the extents to delete
	retired map[ids.Subgroup][]contents.Extent // those of them that history needs, with their end times
	kept    map[contents.FileRange]bool        // the unattached ranges that stay
}

// settleFile adds the chunks that a file has in some shards to a plan.
func (im *Image) settleFile(s *settlement, ino ids.Ino, subs []ids.Subgroup) {
	home := ids.ShardOf(ino, im.Shards)
	used := im.usedRanges(ino)
	var closed []contents.UnattachedRange
	if im.Format >= dataformat.EndTimes && !retain.RulesOf(im.names()).Purged(ino, hlc.Latest) {
		contents.Unattached(im.x.At(home, hlc.Latest), ino, ino+1, func(u contents.UnattachedRange) bool {
			if u.Closed {
				closed = append(closed, u)
			}
			return true
		})
	}
	limit := min(contents.EndOfNames(im.x, home, ino), im.At+1)
	endOf := func(u contents.UnattachedRange) hlc.Timestamp { return min(cmp.Or(u.Ended, limit), limit) }
	for _, sub := range subs {
		contents.ChunkExtents(im.x.At(sub, hlc.Latest), ino, ino+1, func(e contents.Extent, _ bool) bool {
			r := contents.ChunkRange{Chunk: e.Generation.Chunk(sub), Off: e.FileOff, Len: e.Len}
			parts := overlapping(closed, r)
			differs := func(u contents.UnattachedRange) bool { return endOf(u) != endOf(parts[0]) }
			if overlaps(used, r) || slices.ContainsFunc(parts, differs) {
				for _, u := range parts {
					s.kept[u.FileRange] = true
				}
				return true
			}
			s.unused[sub] = append(s.unused[sub], e.Key())
			if len(parts) > 0 && e.Ended == 0 {
				e.Ended = endOf(parts[0])
				s.retired[sub] = append(s.retired[sub], e)
			}
			return true
		})
	}
}

// retire gives some extents of a shard their end times, as the first step of a contents.PunchChunks would.
func (im *Image) retire(sub ids.Subgroup, extents []contents.Extent) error {
	if len(extents) > 0 { // the shard's history must be dated from here on
		if err := im.repairContents(sub, contents.PunchChunks{}); err != nil {
			return err
		}
	}
	return im.putExtents(sub, extents)
}

func (im *Image) putExtents(sub ids.Subgroup, extents []contents.Extent) error {
	for batch := range slices.Chunk(extents, txRows) {
		err := im.repair(sub, func(w index.Writer, _ hlc.Timestamp) {
			for _, e := range batch {
				w.Put(e.Key(), e.Encode())
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// overlapping returns those of some disjoint ranges that overlap r. The ranges must be in ascending order.
func overlapping(sorted []contents.UnattachedRange, r contents.ChunkRange) []contents.UnattachedRange {
	end := contents.ChunkRange{Chunk: r.Chunk, Off: r.End()}
	to := sort.Search(len(sorted), func(i int) bool { return sorted[i].ChunkRange.Compare(end) >= 0 })
	from := to
	for from > 0 && sorted[from-1].Chunk == r.Chunk && sorted[from-1].End() > r.Off {
		from--
	}
	return sorted[from:to]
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

// usesAny reports whether a file refers to a part of an extent of its chunks. known caches usedRanges.
func (im *Image) usesAny(sub ids.Subgroup, v version, known map[ids.Ino][]contents.ChunkRange) bool {
	e, _ := contents.DecodeExtent(v.Key, v.Value)
	if _, ok := known[e.Ino]; !ok {
		known[e.Ino] = im.usedRanges(e.Ino)
	}
	return overlaps(known[e.Ino], contents.ChunkRange{Chunk: e.Generation.Chunk(sub), Off: e.FileOff, Len: e.Len})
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
	usedBy := map[ids.Ino][]contents.ChunkRange{}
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
				isCurrent[ino] = isCurrent[ino] || v.until == hlc.Latest && r.usesAny(sub, v, usedBy)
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
