package objects

import (
	"encoding/binary"
	"fmt"
	"math"

	"dfs/internal/codec"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
)

// change is one operation at work. Operations check everything first and write then (O5), so nothing
// is collected on the way.
type change struct {
	w      index.Writer
	now    int64
	data   DataRef
	begins bool // see Begin
}

// DataRef says where an operation's data lies in the log: Len bytes at Off in the data of the record
// at LSN.
type DataRef struct {
	LSN uint64
	Off int
	Len int
}

func newChange(w index.Writer, now hlc.Timestamp, data DataRef) *change {
	return &change{w: w, now: int64(now), data: data}
}

func panicf(format string, args ...any) { panic("objects: " + fmt.Sprintf(format, args...)) }

// file is a file that an operation changes: its attributes, kept in step with its extents, written
// back by save.
type file struct {
	Attr
	c     *change
	ino   ids.Ino
	was   int64     // Bytes when it was loaded
	quota ids.Quota // that it counts for from now on if it had no bytes
}

func (c *change) file(ino ids.Ino) *file {
	a, ok := Stat(c.w, ino)
	if !ok {
		a.Epoch = freshEpoch(c.w, ino)
	}
	return &file{Attr: a, c: c, ino: ino, was: a.Bytes, quota: a.Quota}
}

// modified is for when the contents have changed.
func (f *file) modified() {
	f.Written = f.c.now
	f.touched()
}

// touched sets mtime and ctime.
func (f *file) touched() {
	f.Mtime = f.c.now
	f.Set |= MtimeSet
	f.changed()
}

// changed sets ctime.
func (f *file) changed() {
	f.Ctime = f.c.now
	f.Set |= CtimeSet
}

// save writes the attributes back.
func (f *file) save() {
	f.First = f.c.begins
	if f.was == 0 {
		f.Quota = f.quota
	}
	f.c.w.Put(AttrKey(f.ino), f.Encode())
	f.c.addUsage(f.Bytes-f.was, f.Quota)
}

// addUsage counts bytes that came to life or died.
func (c *change) addUsage(delta int64, q ids.Quota) {
	if delta != 0 {
		n := loadCounters(c.w)
		n.bytes += delta
		c.w.Put(counterKey(), n.encode())
		c.charge(q, delta)
	}
}

// charge counts bytes for a quota.
func (c *change) charge(q ids.Quota, delta int64) {
	if q == 0 {
		return
	}
	if n := Charged(c.w, q) + delta; n != 0 {
		c.w.Put(quotaKey(q), binary.AppendUvarint(nil, uint64(n)))
	} else {
		c.w.Delete(quotaKey(q))
	}
}

// discard makes the extents of a file at its epoch garbage. The caller counts their bytes out.
func (c *change) discard(ino ids.Ino, epoch Epoch) {
	c.w.Put(garbageKey(ino, epoch), nil)
	n := loadCounters(c.w)
	n.garbage++
	c.w.Put(counterKey(), n.encode())
}

// counters is the one record that is not about a file.
type counters struct {
	bytes   int64  // in the extents of all files
	garbage uint64 // bodies that are garbage
}

func (n *counters) encode() []byte {
	return binary.AppendUvarint(binary.AppendUvarint(nil, uint64(n.bytes)), n.garbage)
}

func loadCounters(r index.Reader) counters {
	v, ok := r.Get(counterKey())
	if !ok {
		return counters{}
	}
	d := decoder{Decoder: codec.NewDecoder(v)}
	n := counters{bytes: d.size(), garbage: d.Uvarint()}
	if !d.Done() {
		panicf("O6: counters %x cannot be read", v)
	}
	return n
}

// put adds an extent, of which nothing else may hold any byte.
func (f *file) put(e Extent) {
	f.c.w.Add(e.Key(), e.Encode())
	f.Bytes += e.Len
	f.Extents++
}

// replace makes an extent another one that begins where it did.
func (f *file) replace(old, e Extent) {
	f.c.w.Put(e.Key(), e.Encode())
	f.Bytes += e.Len - old.Len
}

// cut shortens an extent in place.
func (f *file) cut(e Extent, length int64) {
	old := e
	e.Len = length
	f.replace(old, e)
}

// remove deletes an extent.
func (f *file) remove(e Extent) {
	f.c.w.Delete(e.Key())
	f.Bytes -= e.Len
	f.Extents--
}

// from returns what is left of an extent from a file offset on.
func (e Extent) from(off int64) Extent {
	skip := off - e.FileOff
	e.FileOff, e.Off, e.Len = off, e.Off+skip, e.Len-skip
	return e
}

// carve takes every byte in [from, to) away from the extents that hold it: those inside go, those
// that reach in are cut, one that reaches over becomes two. It returns to, or where it stopped because most extents had gone.
func (f *file) carve(from, to int64, most int) int64 {
	if from >= f.Size || from >= to || f.Extents == 0 {
		return to // no extent reaches beyond the size (O2)
	}
	if e, ok := lastBefore(f.c.w, f.ino, f.Epoch, from); ok && e.end() > from {
		f.cut(e, from-e.FileOff)
		if e.end() > to {
			f.put(e.from(to))
		}
		if e.end() >= to {
			return to
		}
	}
	var inside []Extent
	scanExtents(f.c.w, f.ino, f.Epoch, from, to, func(e Extent) bool {
		if len(inside) == most {
			to = e.FileOff
			return false
		}
		inside = append(inside, e)
		return true
	})
	for _, e := range inside {
		f.remove(e)
		if e.end() > to {
			f.put(e.from(to))
		}
	}
	return to
}

// tail returns the least offset, but at least from, that no more than MaxCarve extents begin at or after.
func (f *file) tail(from int64) int64 {
	at := f.Size
	for range MaxCarve {
		e, ok := lastBefore(f.c.w, f.ino, f.Epoch, at)
		if !ok || e.FileOff <= from {
			return from
		}
		at = e.FileOff
	}
	return at
}

// write makes [off, off+length) the given bytes of the log. The caller has checked the range.
func (f *file) write(off, length int64, lsn uint64, dataOff int64) {
	e := Extent{Ino: f.ino, Epoch: f.Epoch, FileOff: off, Len: length, LSN: lsn, Off: dataOff}
	if old, ok := f.covering(off, e.end()); ok {
		if old.end() > e.end() {
			f.put(old.from(e.end()))
		}
		f.replace(old, e)
		return
	}
	f.carve(off, e.end(), math.MaxInt)
	f.Size = max(f.Size, e.end())
	for ; e.Len > MaxExtent; e = e.from(e.FileOff + MaxExtent) {
		first := e
		first.Len = MaxExtent
		f.put(first)
	}
	f.put(e)
}

// covering returns the extent that begins at from and holds all up to to. It is there when blocks are overwritten in place, and
// then one lookup by key is all that such a write takes.
func (f *file) covering(from, to int64) (Extent, bool) {
	if from >= f.Size {
		return Extent{}, false
	}
	e, ok := extentAt(f.c.w, f.ino, f.Epoch, from)
	return e, ok && e.end() >= to
}
