package contents

import (
	"maps"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Before dataformat.EndTimes, PunchChunks has deleted bytes without saying when their file had stopped using
// them. That history is undated: its extents count as ended when they were deleted, and a reader finds
// them among the rows of its timestamp. This file has all that exists only for undated history.

// beginDating records, once in each shard, that all later punches retire their extents. The record has the
// timestamp, and whether the shard had chunks then.
func (c *change) beginDating() {
	if c.format < dataformat.EndTimes || datingSince(c.w) != hlc.Latest {
		return
	}
	c.w.Put(datingKey(), codec.AppendBool(encodeSize(c.now), loadCounters(c.w).chunks > 0))
}

func loadDating(r index.Reader) (since hlc.Timestamp, hadChunks bool) {
	value, ok := r.Get(datingKey())
	if !ok {
		return hlc.Latest, loadCounters(r).chunks > 0
	}
	d := decoder{Decoder: codec.NewDecoder(value)}
	since = d.timestamp()
	hadChunks = d.Bool()
	if !d.Done() {
		panicf("O6: malformed record of dating %x", value)
	}
	return since, hadChunks
}

// datingSince returns the timestamp from which the history of a shard's chunks is dated, or hlc.Latest.
func datingSince(r index.Reader) hlc.Timestamp {
	since, _ := loadDating(r)
	return since
}

// IsDated reports whether the history of a shard's chunks is dated at the timestamp of a state.
func IsDated(r index.Reader) bool { return datingSince(r) != hlc.Latest }

// UndatedUntil returns the timestamp up to which a shard keeps the chunks of an earlier format by the times
// of their rows, or 0 if it had none left. The result is hlc.Latest until the shard's first operation on
// chunks in dataformat.EndTimes, which may be an empty PunchChunks.
func UndatedUntil(r index.Reader) hlc.Timestamp {
	if since, hadChunks := loadDating(r); hadChunks {
		return since
	}
	return 0
}

func (o PunchChunks) applyUndated(c *change) (errs.Kind, []byte) {
	for _, r := range o.Ranges {
		if c.now <= int64(r.Chunk.Expires()) {
			return errs.Future, nil
		}
	}
	finished := 0
	for _, r := range o.Ranges {
		f := c.chunk(r.Ino, r.Chunk)
		reached := f.unmap(r.Off, r.End(), StepLimit-c.removed)
		f.save()
		if reached < r.End() {
			break
		}
		finished++
	}
	return errs.OK, encodeSize(int64(finished))
}

// HadUndated reports whether a file had data that awaited deletion at a timestamp, and that it had stopped using
// before dataformat.EndTimes. x has the file's home shard sub.
func HadUndated(x *index.Index, sub ids.Subgroup, ino ids.Ino, at hlc.Timestamp) bool {
	then := x.At(sub, at)
	return hasUndatedRange(then, ino) || HadGarbage(then, ino, 0) || HadUndatedChunks(x, sub, ino, at)
}

// HadUndatedChunks is HadUndated for only the chunks of garbage generations. A purge of release 0.2.0 has overlooked
// those if a budget or a keep rule had discarded the record of the generation.
func HadUndatedChunks(x *index.Index, sub ids.Subgroup, ino ids.Ino, at hlc.Timestamp) bool {
	detached := lastDetachment(x, sub, ino, at)
	return detached > at && hasUndatedRange(x.At(sub, detached), ino)
}

// lastDetachment returns when the last range was detached that may have been garbage at a timestamp. The result is
// that timestamp if there was none, and hlc.Latest if one is still attached.
//
// Thinning may have deleted the extents that would tell. Suppose that a file is emptied, moved away and pruned, and
// that a snapshot follows before the punch. Only the snapshot is retained, and it has the ranges, but not their
// past. So an undated range of an older chunk counts unless a version of the attributes shows that a write has
// detached it. That guess reaches only pruneLag far, because it costs the file the history in between.
func lastDetachment(x *index.Index, sub ids.Subgroup, ino ids.Ino, at hlc.Timestamp) hlc.Timestamp {
	var suspects []hlc.Timestamp
	x.Superseded(sub, FirstUnattachedKey(ino), FirstUnattachedKey(ino+1), func(v index.Version) bool {
		u := mustUnattached(v.Key, v.Value)
		if u.Closed && u.Ended == 0 && u.Chunk.Opened <= at && at < v.Since && v.Since-at <= pruneLag {
			suspects = append(suspects, v.Since)
		}
		return true
	})
	last := lastDeletion(x, sub, lastRemoteGarbage(x.At(sub, at), ino), at)
	for _, detached := range suspects {
		if changed, _ := x.Since(sub, AttrKey(ino), detached); changed != detached {
			last = max(last, detached)
		}
	}
	return last
}

// pruneLag is ample time for release 0.2.0 to prune a garbage generation.
const pruneLag = hlc.Timestamp(15 * time.Second)

func hasUndatedRange(r index.Reader, ino ids.Ino) (found bool) {
	Unattached(r, ino, ino+1, func(u UnattachedRange) bool {
		found = u.Ended == 0
		return !found
	})
	return found
}

// lastRemoteGarbage returns the key of the last remote extent in each garbage generation of a file. Prune deletes
// the extents of a generation in order.
func lastRemoteGarbage(r index.Reader, ino ids.Ino) [][]byte {
	last := map[Generation][]byte{}
	Extents(r, ino, ino+1, func(e Extent, current bool) bool {
		if !current && e.IsRemote() {
			last[e.Generation] = e.Key()
		}
		return true
	})
	return slices.Collect(maps.Values(last))
}

// FreedBy returns a timestamp by which the rows had been deleted of all bytes that a file did not use at the
// timestamp at, and has not attached since. The result is at if no such rows were left. ok is false if some are
// still left now. x has the file's home shard sub. A purge of undated history must reach so far.
//
// Only the bytes in chunks count, unless f is a format whose nodes may not know Lifetimes. hadBytes reports
// whether a range that the file had not attached has ever had any bytes.
func FreedBy(
	f dataformat.Format, x *index.Index, sub ids.Subgroup, ino ids.Ino, at hlc.Timestamp, hadBytes func(FileRange) bool,
) (_ hlc.Timestamp, ok bool) {
	var pruned [][]byte
	if f < dataformat.EndTimes {
		scanGarbage(x.At(sub, at), ino, ino+1, func(g garbage) bool {
			pruned = append(pruned, g.key())
			return true
		})
	}
	at = max(lastDeletion(x, sub, pruned, at), lastDetachment(x, sub, ino, at))
	if at == hlc.Latest {
		return 0, false
	}
	// A range that was never attached counts too. A writer that has given up on a chunk has stored
	// the same data again elsewhere.
	var ranges []UnattachedRange
	x.At(sub, at).Scan(FirstUnattachedKey(ino), FirstUnattachedKey(ino+1), func(k, v []byte) bool {
		ranges = append(ranges, mustUnattached(k, v))
		return true
	})
	ranges = slices.DeleteFunc(ranges, func(u UnattachedRange) bool { return !u.Closed && !hadBytes(u.FileRange) })
	// The record of a range also ends when the range becomes part of a longer one, or when a write
	// attaches its end.
	for at != hlc.Latest {
		var keys [][]byte
		for _, r := range ranges {
			keys = append(keys, overlappingKeys(x.At(sub, at), r)...)
		}
		if len(keys) == 0 {
			return at, true
		}
		at = lastDeletion(x, sub, keys, at)
	}
	return 0, false
}

// overlappingKeys returns the keys of the unattached ranges that overlap want, which is from an earlier state.
// If want had never been attached, a closed range within it has the bytes of a later write, and is left out.
func overlappingKeys(r index.Reader, want UnattachedRange) (keys [][]byte) {
	opened := want.Chunk.Opened
	r.Scan(unattachedKey(want.Ino, opened, want.Off+1), unattachedKey(want.Ino, opened+1, 0), func(k, v []byte) bool {
		u := mustUnattached(k, v)
		if u.Off < want.End() && u.Closed == want.Closed {
			keys = append(keys, u.key())
		}
		return u.End() < want.End()
	})
	return keys
}

// lastDeletion returns when the last of some rows that exist at a timestamp was deleted, or hlc.Latest if one
// of them still exists.
func lastDeletion(x *index.Index, sub ids.Subgroup, keys [][]byte, at hlc.Timestamp) hlc.Timestamp {
	last := at
	for _, key := range keys {
		ended := hlc.Latest
		x.History(sub, key, func(since hlc.Timestamp, _ []byte, deleted bool) bool {
			if deleted && since > at {
				ended = since
			}
			return since > at
		})
		last = max(last, ended)
	}
	return last
}
