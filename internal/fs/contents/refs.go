package contents

import (
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// References calls fn for every current or historical extent of a file, or of all files in the
// subgroup if ino is 0, until fn returns an error. It leaves Generation and FileOff unset. It includes
// the extents of chunks, and skips remote extents, which refer to no log data.
//
// It visits every record that stays referenced throughout the call. A concurrent Clone cannot hide a
// record, because the source extent is visited either as a current or as a historical version. It
// fails with errs.Corrupt or fn's error.
func References(x *index.Index, sub ids.Subgroup, ino ids.Ino, fn func(Extent) error) error {
	if err := referencesIn(x, sub, FirstChunkKey, ino, fn); err != nil {
		return err
	}
	return referencesIn(x, sub, FirstExtentKey, ino, fn)
}

// ChunkReferences is References for only the chunks of all files.
func ChunkReferences(x *index.Index, sub ids.Subgroup, fn func(Extent) error) error {
	return referencesIn(x, sub, FirstChunkKey, 0, fn)
}

// referencesIn is References for one table, in which firstKey returns the first key of a file.
func referencesIn(
	x *index.Index, sub ids.Subgroup, firstKey func(ids.Ino) []byte, ino ids.Ino, fn func(Extent) error,
) (err error) {
	from := firstKey(ino)
	to := firstKey(ino + 1)
	if ino == 0 {
		from, to = tableRange(from[0])
	}
	x.Values(sub, from, to, func(key, value []byte) bool {
		e := Extent{Ino: Owner(key)}
		if !e.decodeValue(value) {
			err = errs.New(errs.Corrupt, "malformed extent %x in subgroup %d", value, sub)
		} else if !e.IsRemote() {
			err = fn(e)
		}
		return err == nil
	})
	return err
}

// Reference returns the log data that a record refers to. ok is false unless the record is an
// extent that is not remote.
func Reference(key, value []byte) (ref DataRef, ok bool) {
	var e Extent
	if !IsExtentKey(key) || !e.decodeValue(value) || e.IsRemote() {
		return DataRef{}, false
	}
	return e.Data(), true
}

// Relocate returns the value of an extent for which Reference succeeds, changed to refer to ref.
func Relocate(value []byte, ref DataRef) []byte {
	var e Extent
	e.decodeValue(value)
	e.Len = int64(ref.Len)
	e.LSN = ref.LSN
	e.Off = int64(ref.Off)
	e.Sum = ref.Sum
	return e.Encode()
}

// Extents calls fn for the extents of the files in [first, end) in a state of a shard, by file, until fn
// returns false. current is false for an extent that awaits Prune. Remote extents are included,
// and those of chunks are not.
func Extents(r index.Reader, first, end ids.Ino, fn func(e Extent, current bool) bool) {
	var ino ids.Ino
	var attr Attr
	var exists bool
	r.Scan(ExtentKey(first, 0, 0), ExtentKey(end, 0, 0), func(k, v []byte) bool {
		e := mustExtent(k, v)
		if e.Ino != ino {
			ino = e.Ino
			attr, exists = Stat(r, ino)
		}
		return fn(e, exists && attr.Generation == e.Generation)
	})
}

// ChunkExtents is like Extents for the extents of chunks, all of which are current.
func ChunkExtents(r index.Reader, first, end ids.Ino, fn func(e Extent, current bool) bool) {
	r.Scan(FirstChunkKey(first), FirstChunkKey(end), func(k, v []byte) bool { return fn(mustExtent(k, v), true) })
}

// RemoteRanges calls fn for the ranges of chunks that the extents of a file refer to, including the extents
// that await Prune, until fn returns false.
func RemoteRanges(r index.Reader, ino ids.Ino, fn func(ChunkRange) bool) {
	r.Scan(FirstExtentKey(ino), FirstExtentKey(ino+1), func(k, v []byte) bool {
		e := mustExtent(k, v)
		return !e.IsRemote() || fn(e.Remote())
	})
}

// RowFor returns the value of a row for a reader of format f. To a reader that knows no chunks, a remote
// extent looks like any other. Such a reader takes only offsets and origins from an extent, and leaves
// the bytes to a replica. To a reader that knows no end times, a retired extent looks like any other, and
// attributes lose Attr.Returned.
func RowFor(f dataformat.Format, key, value []byte) []byte {
	var e Extent
	switch {
	case f >= dataformat.EndTimes || len(value) == 0:
	case IsAttrKey(key) && value[0]&returnedBit != 0:
		if a, err := DecodeAttr(value); err == nil {
			a.Returned = 0
			return a.Encode()
		}
	case key[0] == tableCounter && f < dataformat.Striping:
		n := mustCounters(value)
		return (&counters{bytes: n.bytes, garbage: n.garbage}).encode()
	case IsExtentKey(key) && e.decodeValue(value):
		e.Ended = 0
		if f < dataformat.Striping {
			e.Chunk = Chunk{}
		}
		return e.Encode()
	}
	return value
}
