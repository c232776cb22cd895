package contents

import (
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// FreedBy returns a timestamp by which the chunks of a file had lost all bytes that the file did not
// use at the timestamp at, and has not attached since. The result is at if no such bytes were left. ok is
// false if some are still left now. x has the file's home shard sub.
//
// A chunk keeps replaced bytes for a moment, until their range is punched. So the rows of those bytes
// end later than the version of the file that has used them, and a purge of that version must reach so far.
func FreedBy(x *index.Index, sub ids.Subgroup, ino ids.Ino, at hlc.Timestamp) (_ hlc.Timestamp, ok bool) {
	// Prune detaches the extents of a generation that a truncation has discarded.
	var generations [][]byte
	x.At(sub, at).Scan(garbageKey(ino, 0), garbageKey(ino+1, 0), func(k, _ []byte) bool {
		_, generation := parseGarbageKey(k)
		if hasRemoteExtent(x.At(sub, at), ino, generation) {
			generations = append(generations, garbageKey(ino, generation))
		}
		return true
	})
	at = lastDeletion(x, sub, generations, at)
	if at == hlc.Latest {
		return 0, false
	}
	// A range that was never attached counts too. A writer that has given up on a chunk has stored
	// the same data again elsewhere.
	var ranges []unattached
	x.At(sub, at).Scan(FirstUnattachedKey(ino), FirstUnattachedKey(ino+1), func(k, v []byte) bool {
		ranges = append(ranges, mustUnattached(k, v))
		return true
	})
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
// If want had never been attached, a detached range within it has the bytes of a later write, and is left out.
func overlappingKeys(r index.Reader, want unattached) (keys [][]byte) {
	opened := want.Chunk.Opened
	r.Scan(unattachedKey(want.Ino, opened, want.Off+1), unattachedKey(want.Ino, opened+1, 0), func(k, v []byte) bool {
		u := mustUnattached(k, v)
		if u.Off < want.End() && u.detached == want.detached {
			keys = append(keys, u.key())
		}
		return u.End() < want.End()
	})
	return keys
}

func hasRemoteExtent(r index.Reader, ino ids.Ino, generation Generation) (found bool) {
	scanExtents(r, ino, generation, 0, MaxSize, func(e Extent) bool {
		found = e.IsRemote()
		return !found
	})
	return found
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
