package contents

import (
	"encoding/binary"
	"fmt"
	"math"

	"dfs/internal/index"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A change is the context of one operation. Writes are not buffered, so operations must finish
// validating before they write (O5).
type change struct {
	format dataformat.Format // whose rules apply
	w      index.Writer
	now    int64
	data   DataRef
	source index.Reader // the state that a Source names; see ApplyFrom
	begins bool         // the operation was marked by Begin
	trailer

	attached Chunk // if not zero, data is a range of this chunk
	remote   int64 // the change of counters.remote that addUsage has yet to store
	removed  int   // extents that unmap has deleted
}

// DataRef locates an operation's payload: Len bytes at offset Off in the data of the log record at
// LSN.
type DataRef struct {
	LSN uint64
	Off int
	Len int
	Sum checksum.Sum
}

func newChange(f dataformat.Format, w index.Writer, now hlc.Timestamp, data DataRef) *change {
	return &change{format: f, w: w, now: int64(now), data: data}
}

// origin returns the origin of the operation's data.
func (c *change) origin(ino ids.Ino) Origin { return Origin{Ino: ino, At: c.now} }

// endTime returns the end time of the data that the operation takes out of use. It is 0 in a format that
// records none.
func (c *change) endTime() hlc.Timestamp {
	if c.format < dataformat.EndTimes {
		return 0
	}
	return hlc.Timestamp(c.now)
}

func panicf(format string, args ...any) { panic("contents: " + fmt.Sprintf(format, args...)) }

// A file is a file being modified. Its methods keep Attr consistent with the extents, and save
// writes Attr back.
type file struct {
	Attr
	c        *change
	ino      ids.Ino
	oldBytes int64     // Bytes before the operation
	quota    ids.Quota // quota to adopt if the file had no data
}

func (c *change) file(ino ids.Ino) *file {
	a, ok := Stat(c.w, ino)
	if !ok {
		a.Generation = freshGeneration(c.w, ino)
	}
	return &file{Attr: a, c: c, ino: ino, oldBytes: a.Bytes, quota: a.Quota}
}

// markWritten records a change of the contents by setting Written, mtime and ctime.
func (f *file) markWritten() {
	f.Written = f.c.now
	f.updateMtime()
}

// updateMtime sets mtime and ctime to the operation's timestamp.
func (f *file) updateMtime() {
	f.Mtime = f.c.now
	f.Set |= MtimeSet
	f.updateCtime()
}

// updateCtime sets the ctime and the author to those of the operation.
func (f *file) updateCtime() {
	f.OtherCtime = f.changedByOthers()
	f.Ctime = f.c.now
	f.Called = 0
	f.Author = f.c.author
	f.Set |= CtimeSet
}

// save stores the attributes and updates the usage counters.
func (f *file) save() {
	f.First = f.c.begins
	f.Returned = f.c.returned
	if f.Bytes == 0 {
		f.Extents = 0
	}
	if f.oldBytes == 0 {
		f.Quota = f.quota
	}
	f.c.w.Put(AttrKey(f.ino), f.Encode())
	f.c.addUsage(f.Bytes-f.oldBytes, f.Quota)
}

// addUsage adds delta bytes to the usage of the shard and of quota q. It also counts the remote
// extents that the operation has added or deleted so far.
func (c *change) addUsage(delta int64, q ids.Quota) {
	if delta != 0 || c.remote != 0 {
		n := loadCounters(c.w)
		n.bytes += delta
		n.remote = max(n.remote+c.remote, 0) // the rows of a backup may have extents that the counters do not
		c.remote = 0
		c.w.Put(counterKey(), n.encode())
	}
	if delta != 0 {
		c.charge(q, delta)
	}
}

// charge adds delta bytes to a quota's usage.
func (c *change) charge(q ids.Quota, delta int64) {
	if q != 0 {
		c.putCount(quotaKey(q), Charged(c.w, q)+delta)
	}
}

// putCount stores a number of bytes, or deletes the key if the number is 0.
func (c *change) putCount(key []byte, n int64) {
	if n != 0 {
		c.w.Put(key, binary.AppendUvarint(nil, uint64(n)))
	} else {
		c.w.Delete(key)
	}
}

// counters is the record of shard-wide totals.
type counters struct {
	bytes   int64  // total length of the live extents of the shard's own files
	garbage uint64 // number of generations that await Prune
	remote  int64  // total length of all remote extents, including those that await Prune
	chunks  int64  // total length of the extents of chunks
}

func (n *counters) encode() []byte {
	b := codec.AppendUvarints(nil, uint64(n.bytes), n.garbage)
	if n.remote == 0 && n.chunks == 0 {
		return b
	}
	return codec.AppendUvarints(b, uint64(n.remote), uint64(n.chunks))
}

func loadCounters(r index.Reader) counters {
	v, ok := r.Get(counterKey())
	if !ok {
		return counters{}
	}
	return mustCounters(v)
}

func mustCounters(v []byte) counters {
	d := decoder{Decoder: codec.NewDecoder(v)}
	n := counters{bytes: d.size(), garbage: d.Uvarint()}
	if d.Len() > 0 {
		n.remote = d.size()
		n.chunks = d.size()
	}
	if !d.Done() {
		panicf("O6: malformed counters %x", v)
	}
	return n
}

// put adds an extent, which must not overlap an existing one.
func (f *file) put(e Extent) {
	f.c.w.Add(e.Key(), e.Encode())
	f.Bytes += e.Len
	f.Extents++
}

// extentOf returns an extent of the file that has the data of a piece at offset off.
func (f *file) extentOf(p Piece, off int64) Extent {
	return Extent{
		Ino: f.ino, Generation: f.Generation, FileOff: off, Len: p.Len,
		LSN: p.LSN, Off: p.Off, Origin: p.Origin, Sum: p.Sum, Chunk: p.Chunk,
	}
}

// putAll is like put for data of any length.
func (f *file) putAll(e Extent) {
	for ; e.Len > MaxExtent; e = e.from(e.FileOff + MaxExtent) {
		f.put(e.first(MaxExtent))
	}
	f.put(e)
}

// replace overwrites old with an extent at the same file offset.
func (f *file) replace(old, e Extent) {
	f.c.w.Put(e.Key(), e.Encode())
	f.Bytes += e.Len - old.Len
}

// shorten reduces an extent's length in place.
func (f *file) shorten(e Extent, length int64) {
	f.replace(e, e.first(length))
}

// remove deletes an extent.
func (f *file) remove(e Extent) {
	f.c.w.Delete(e.Key())
	f.Bytes -= e.Len
	f.Extents--
	f.c.removed++
}

// from returns the part of the extent that starts at file offset off.
func (e Extent) from(off int64) Extent {
	skip := off - e.FileOff
	e.FileOff = off
	e.Off += skip
	e.Origin = e.Origin.Add(skip)
	e.Len -= skip
	e.Sum = e.Sum.Trim(skip, 0)
	return e
}

// first returns the beginning of the extent, with at most length bytes.
func (e Extent) first(length int64) Extent {
	if length < e.Len {
		e.Sum = e.Sum.Trim(0, e.Len-length)
		e.Len = length
	}
	return e
}

// unmap removes [from, to) from the file's extents by deleting, trimming or splitting them. It
// deletes at most limit extents and returns the offset reached, which is to if it finished.
func (f *file) unmap(from, to int64, limit int) int64 {
	if from >= f.Size || from >= to || f.Extents == 0 {
		return to // no extent reaches beyond the size (O2)
	}
	if e, ok := extentAcross(f.c.w, f.ino, f.Generation, from); ok {
		f.shorten(e, from-e.FileOff)
		f.c.detachTail(e.from(from).first(to - from))
		if e.end() > to {
			f.put(e.from(to))
		}
		if e.end() >= to {
			return to
		}
	}
	var inside []Extent
	scanExtents(f.c.w, f.ino, f.Generation, from, to, func(e Extent) bool {
		if len(inside) == limit {
			to = e.FileOff
			return false
		}
		inside = append(inside, e)
		return true
	})
	for _, e := range inside {
		f.remove(e)
		f.c.detach(e.first(to-e.FileOff), f.c.endTime())
		if e.end() > to {
			f.put(e.from(to))
		}
	}
	return to
}

// truncateStep returns the smallest size, not less than from, that the file can be truncated to by
// deleting at most limit extents.
func (f *file) truncateStep(from int64, limit int) int64 {
	at := f.Size
	for range limit {
		e, ok := lastBefore(f.c.w, f.ino, f.Generation, at)
		if !ok || e.FileOff <= from {
			return from
		}
		at = e.FileOff
	}
	return at
}

// write maps [off, off+length) to the operation's data from dataOff on. The caller must have validated the range.
func (f *file) write(off, length int64, lsn uint64, dataOff int64) {
	e := Extent{Ino: f.ino, Generation: f.Generation, FileOff: off, Len: length, LSN: lsn, Off: dataOff}
	skip := dataOff - int64(f.c.data.Off)
	e.Origin = f.c.origin(f.ino).Add(skip)
	e.Sum = f.c.data.Sum.Trim(skip, int64(f.c.data.Len)-skip-length)
	e.Chunk = f.c.attached
	if e.IsRemote() {
		f.c.remote += length
	}
	if old, ok := f.covering(off, e.end()); ok {
		if old.end() > e.end() {
			f.put(old.from(e.end()))
		}
		f.replace(old, e)
		f.c.detach(old.first(length), f.c.endTime())
		return
	}
	f.unmap(off, e.end(), math.MaxInt)
	f.Size = max(f.Size, e.end())
	f.putAll(e)
}

// covering returns the extent that starts at from and covers [from, to), if any. This is the fast
// path for block overwrites, which then need a single point lookup.
func (f *file) covering(from, to int64) (Extent, bool) {
	if from >= f.Size {
		return Extent{}, false
	}
	e, ok := extentAt(f.c.w, f.ino, f.Generation, from)
	return e, ok && e.end() >= to
}
