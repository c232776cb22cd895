package contents

import (
	"bytes"
	"cmp"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Lifetimes tells when the rows of the data shards were in use, for callers that scan an index. Whoever decides
// what to keep, what to charge or what to erase must ask Of, and must not go by the timestamps of the row (O11).
//
// For example, a file is emptied at 10:00:00, a snapshot is taken at 10:00:01, and Prune deletes the old extents
// at 10:00:02. The rows exist in the snapshot, but the snapshot does not show their data and must not keep it.
//
// Lifetimes remembers what it has read about the last file, so it must not outlive one scan. It is not safe for
// concurrent use.
type Lifetimes struct {
	x *index.Index

	sub    ids.Subgroup
	dating hlc.Timestamp // datingSince of sub
	file   fileEnds      // the last file of sub
}

// NewLifetimes returns the Lifetimes of the data shards in an index.
func NewLifetimes(x *index.Index) *Lifetimes { return &Lifetimes{x: x} }

// Of returns the interval [since, until) of the timestamps at which a reader may need a version of a row. If
// there is none, until is not after since. A version that is current has the Until hlc.Latest, and so has its
// result while its file uses it. Only rows with data can end before their Until. A tombstone has a nil Value.
func (l *Lifetimes) Of(sub ids.Subgroup, v index.Version) (since, until hlc.Timestamp) {
	if v.Value == nil {
		return v.Since, v.Until
	}
	if sub != l.sub {
		*l = Lifetimes{x: l.x, sub: sub, dating: datingSince(l.x.At(sub, hlc.Latest))}
	}
	if v.Key[0] == tableUnlinked { // it serves the readers of all the file's versions
		return l.firstWrite(Owner(v.Key), v.Until), v.Until
	}
	var e Extent
	switch {
	case !IsExtentKey(v.Key) || !e.decodeKey(v.Key) || !e.decodeValue(v.Value) || e.IsRemote():
		return v.Since, v.Until
	case e.Ended != 0:
		return e.Stored(), e.Ended
	case e.Generation.IsChunk() && v.Until != hlc.Latest:
		// The bytes have gone on into newer extents, where a pastReader finds them.
		return v.Since, min(v.Until, l.dating)
	case e.Generation.IsChunk():
		return v.Since, v.Until
	}
	return v.Since, min(v.Until, l.endOf(e.Ino, e.Generation, v.Since))
}

// Stored returns a timestamp before which no file can have used an extent of a chunk.
func (e *Extent) Stored() hlc.Timestamp {
	return max(hlc.Timestamp(e.Origin.At), e.Generation.opened()) // the origin of a copy is older than its chunk
}

// firstWrite returns the timestamp of the oldest attributes that the index has of a file, or else upTo.
func (l *Lifetimes) firstWrite(ino ids.Ino, upTo hlc.Timestamp) hlc.Timestamp {
	first := upTo
	l.x.Oldest(l.sub, AttrKey(ino), 0, upTo, func(since hlc.Timestamp, _ []byte, deleted bool) bool {
		if !deleted {
			first = since
		}
		return deleted
	})
	return first
}

// fileEnds has the end times of the extents of one file.
type fileEnds struct {
	ino     ids.Ino
	asOf    hlc.Timestamp // of the shard, before the other fields were read
	exists  bool
	current Generation // if exists is set

	unlinked, dropped hlc.Timestamp                // see lastDrop
	ends              map[Generation]hlc.Timestamp // see generationEnds; nil until it is needed
}

// endOf returns when a file stopped using an extent of a generation, or hlc.Latest if the generation is current.
// since is the timestamp of the extent's row.
func (l *Lifetimes) endOf(ino ids.Ino, generation Generation, since hlc.Timestamp) hlc.Timestamp {
	f := &l.file
	if f.ino != ino {
		*f = fileEnds{ino: ino, asOf: l.x.Newest(l.sub)}
		a, exists := Stat(l.x.At(l.sub, hlc.Latest), ino)
		f.exists = exists
		f.current = a.Generation
		if !exists {
			f.unlinked, f.dropped = lastDrop(l.x, l.sub, ino)
		}
	}
	if since > f.asOf || f.exists && generation == f.current {
		return hlc.Latest
	}
	if f.ends == nil {
		f.ends = generationEnds(l.x, l.sub, ino)
	}
	if since < f.dropped {
		return min(f.ends[generation], f.unlinked)
	}
	return f.ends[generation]
}

// generationEnds returns when each generation of a file was last current, or hlc.Latest if it still is.
//
// The record of a garbage generation has the same time, but belongs to no file, so a budget discards its history
// at once. A reader needs the attributes before it can use any extent. So the versions of the attributes are
// there for as long as the answer matters, and a generation that is missing here has no reader.
func generationEnds(x *index.Index, sub ids.Subgroup, ino ids.Ino) map[Generation]hlc.Timestamp {
	ends := map[Generation]hlc.Timestamp{}
	until := hlc.Latest
	x.History(sub, AttrKey(ino), func(since hlc.Timestamp, value []byte, deleted bool) bool {
		if !deleted {
			a := mustAttr(ino, value)
			ends[a.Generation] = max(ends[a.Generation], until)
		}
		until = since
		return true
	})
	return ends
}

// HadReplaced reports whether an index may have data that a file has stopped using in (after, by]. sub is the
// file's home shard.
func HadReplaced(x *index.Index, sub ids.Subgroup, ino ids.Ino, after, by hlc.Timestamp) bool {
	found := HadGarbage(x.At(sub, hlc.Latest), ino, by)
	l := Lifetimes{x: x, sub: sub}
	x.Superseded(sub, FirstExtentKey(ino), FirstExtentKey(ino+1), func(v index.Version) bool {
		ended := min(v.Until, l.endOf(ino, mustExtent(v.Key, v.Value).Generation, v.Since))
		found = found || after < ended && ended <= by
		return !found
	})
	return found
}

// EndOfNames returns the end time of all data of a file that has been dropped, or hlc.Latest if that is not known.
func EndOfNames(x index.Source, sub ids.Subgroup, ino ids.Ino) hlc.Timestamp {
	unlinked, _ := lastDrop(x, sub, ino)
	return cmp.Or(unlinked, hlc.Latest)
}

// lastDrop returns the timestamp of the latest Drop of a file that has followed an Unlinked, or 0. unlinked is the
// first timestamp after the one at which the file lost its last name: the report of a removal may describe the
// file as of that operation.
//
// The time counts only after the Drop. Until then, a program may have the file open, and read any recent state.
func lastDrop(x index.Source, sub ids.Subgroup, ino ids.Ino) (unlinked, dropped hlc.Timestamp) {
	x.Superseded(sub, UnlinkedKey(ino), UnlinkedKey(ino+1), func(v index.Version) bool {
		at, err := DecodeUnlinked(v.Value)
		if err != nil {
			panicf("O6: file %d: %v", ino, err)
		}
		unlinked = at + 1
		dropped = v.Until
		return false
	})
	return unlinked, dropped
}

// A pastReader is the state of a shard at a timestamp, as far as Lifetimes keeps it. It never depends on a row
// that is outside of its lifetime, so all replicas read the same, whatever each has collected.
//
// The attributes of a file that had no name say that the file is lost. Its extents may be gone, and would
// look like holes.
//
// The extents of chunks are those that are current, and the retired ones that were in use at the timestamp. The
// rows that existed then would not do. Suppose that one extent has a secret and other bytes. The secret is
// overwritten, a snapshot is taken, and only then is the extent split. The snapshot needs the other bytes, and a
// purge must erase the secret, so the old row can neither stay nor be missed. A byte of a chunk never changes
// (SP3), so a later extent serves as well.
type pastReader struct {
	index.Reader // the rows that existed at the timestamp

	x   index.Source
	sub ids.Subgroup
	at  hlc.Timestamp
}

// Timestamp implements the method that index.TimestampOf uses.
func (r *pastReader) Timestamp() hlc.Timestamp { return r.at }

func (r *pastReader) newest() index.Reader { return r.x.At(r.sub, hlc.Latest) }

// isDated reports whether key is in the table of chunks, and r.at is so recent that all punched bytes were retired.
func (r *pastReader) isDated(key []byte) bool {
	return len(key) > 0 && IsChunkKey(key) && r.at >= datingSince(r.newest())
}

// retired calls fn for the deleted extents in [from, to) that were in use at r.at, until fn returns false. An extent
// can move there from the newest state at any time, so a caller must read the newest state first.
func (r *pastReader) retired(from, to []byte, fn func(key, value []byte) bool) (more bool) {
	more = true
	r.x.Superseded(r.sub, from, to, func(v index.Version) bool {
		if e := mustExtent(v.Key, v.Value); e.Stored() <= r.at && r.at < e.Ended {
			more = fn(v.Key, v.Value)
		}
		return more
	})
	return more
}

func (r *pastReader) Get(key []byte) (value []byte, ok bool) {
	if !r.isDated(key) {
		value, ok = r.Reader.Get(key)
		if ok && IsAttrKey(key) && r.wasNameless(Owner(key)) {
			lost := losses{at: r.at}.attr()
			return lost.Encode(), true
		}
		return value, ok
	}
	value, ok = r.newest().Get(key)
	if !ok {
		r.retired(key, append(bytes.Clone(key), 0), func(_, found []byte) bool {
			value = bytes.Clone(found)
			ok = true
			return false
		})
	}
	return value, ok
}

// wasNameless reports whether a file has been dropped, and had no name at r.at.
func (r *pastReader) wasNameless(ino ids.Ino) bool {
	if _, exists := r.newest().Get(AttrKey(ino)); exists {
		return false
	}
	unlinked, dropped := lastDrop(r.x, r.sub, ino)
	return unlinked <= r.at && r.at < dropped
}

// Scan may yield extents that overlap, if one is split during the call.
func (r *pastReader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	if !r.isDated(from) {
		r.Reader.Scan(from, to, fn)
		return
	}
	to = withinChunks(to)
	more := true
	r.newest().Scan(from, to, func(key, value []byte) bool {
		more = r.retired(from, key, fn) && fn(key, value)
		from = append(bytes.Clone(key), 0)
		return more
	})
	if more {
		r.retired(from, to, fn)
	}
}

// Last prefers a current extent to a retired part of it, which it finds if the extent is split during the call.
func (r *pastReader) Last(from, to []byte) (key, value []byte, ok bool) {
	if !r.isDated(from) {
		return r.Reader.Last(from, to)
	}
	to = withinChunks(to)
	key, value, ok = r.newest().Last(from, to)
	if ok {
		e := mustExtent(key, value)
		from = ExtentKey(e.Ino, e.Generation, e.end())
	}
	r.retired(from, to, func(k, v []byte) bool {
		key = bytes.Clone(k)
		value = bytes.Clone(v)
		ok = true
		return true
	})
	return key, value, ok
}

// withinChunks limits the upper bound of a scan to the table of chunks.
func withinChunks(to []byte) []byte {
	if _, end := tableRange(tableChunk); to == nil || bytes.Compare(to, end) > 0 {
		return end
	}
	return to
}
