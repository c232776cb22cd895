package contents

import (
	"crypto/sha256"
	"encoding/binary"

	"dfs/internal/index"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/ids"
)

// Stat returns a file's attributes. ok is false if the file has not been modified since its
// creation; it is then empty and has its inode's times, unless it is lost.
func Stat(r index.Reader, ino ids.Ino) (a Attr, ok bool) {
	v, ok := r.Get(AttrKey(ino))
	if !ok {
		return statMissing(r, ino), false
	}
	return mustAttr(ino, v), true
}

func mustAttr(ino ids.Ino, value []byte) Attr {
	a, err := DecodeAttr(value)
	if err != nil {
		panicf("O6: file %d: %v", ino, err)
	}
	return a
}

// A Piece is a range of a file that is either a hole or a part of one extent. The other fields are
// those of Extent.
type Piece struct {
	FileOff int64
	Len     int64
	Hole    bool
	LSN     uint64
	Off     int64
	Origin  Origin
	Sum     checksum.Sum
	Chunk   Chunk
}

// IsRemote reports whether the bytes of the piece are in a chunk.
func (p *Piece) IsRemote() bool { return p.Chunk != Chunk{} }

// Remote returns where the bytes of a remote piece are.
func (p *Piece) Remote() ChunkRange { return ChunkRange{Chunk: p.Chunk, Off: p.Off, Len: p.Len} }

// Map calls fn for consecutive pieces of [off, off+length) until fn returns false or the file ends.
// It returns the total length of the pieces passed to fn.
func Map(r index.Reader, ino ids.Ino, off, length int64, fn func(Piece) bool) int64 {
	a, _ := Stat(r, ino)
	return mapFile(r, ino, &a, off, length, fn)
}

func mapFile(r index.Reader, ino ids.Ino, a *Attr, off, length int64, fn func(Piece) bool) int64 {
	if off < 0 || length <= 0 || off >= a.Size {
		return 0
	}
	m := mapping{at: off, to: off + min(length, a.Size-off), fn: fn}
	if a.Extents > 0 {
		m.emitExtents(r, ino, a)
	}
	if !m.stopped && m.at < m.to {
		m.emit(Piece{FileOff: m.at, Len: m.to - m.at, Hole: true})
	}
	return m.at - off
}

// mapping is the state of a call to Map.
type mapping struct {
	at, to  int64 // the range not yet emitted
	fn      func(Piece) bool
	stopped bool
}

func (m *mapping) emit(p Piece) {
	m.at = p.FileOff + p.Len
	m.stopped = !m.fn(p)
}

// emitExtent emits an extent and any hole before it, and reports whether to continue.
func (m *mapping) emitExtent(e Extent) bool {
	if e.end() <= m.at { // the rows of a discarded timestamp may overlap
		return true
	}
	if e.FileOff > m.at {
		m.emit(Piece{FileOff: m.at, Len: e.FileOff - m.at, Hole: true})
	}
	if m.stopped {
		return false
	}
	e = e.from(m.at).first(m.to - m.at)
	m.emit(Piece{FileOff: e.FileOff, Len: e.Len, LSN: e.LSN, Off: e.Off, Origin: e.Origin, Sum: e.Sum, Chunk: e.Chunk})
	return !m.stopped
}

// emitExtents emits all extents in the range. A read that starts at an extent boundary and stays
// within that extent needs only a point lookup, which the index caches.
func (m *mapping) emitExtents(r index.Reader, ino ids.Ino, a *Attr) {
	if a.Fragmented() && m.followStrides(r, ino, a.Generation) {
		return
	}
	e, ok := extentAt(r, ino, a.Generation, m.at)
	if !ok {
		e, ok = extentAcross(r, ino, a.Generation, m.at)
	}
	if ok && !m.emitExtent(e) || m.at >= m.to {
		return
	}
	scanExtents(r, ino, a.Generation, m.at, m.to, m.emitExtent)
}

// followStrides emits the extents that Defragment has made, and reports whether the mapping is
// complete. It goes from each to the next by a point lookup, because a scan would step over all
// that they replaced. It gives up where the extents are small.
func (m *mapping) followStrides(r index.Reader, ino ids.Ino, generation Generation) (done bool) {
	if e, ok := extentAt(r, ino, generation, m.at); ok && e.end() >= m.to {
		m.emitExtent(e)
		return true
	}
	for at, small := m.at-m.at%stride, 0; small < 3; {
		e, ok := extentAt(r, ino, generation, at)
		if !ok {
			break
		}
		if !m.emitExtent(e) || m.at >= m.to {
			return true
		}
		at = e.end()
		small++
		if e.Len >= largeExtent {
			small = 0
		}
	}
	return false
}

// SeekData returns the first offset at or after off that holds data, like SEEK_DATA in lseek(2). ok
// is false if there is none.
func SeekData(r index.Reader, ino ids.Ino, off int64) (at int64, ok bool) {
	Map(r, ino, off, MaxSize-off, func(p Piece) bool {
		if !p.Hole {
			at = p.FileOff
			ok = true
		}
		return p.Hole
	})
	return at, ok
}

// SeekHole returns the first offset at or after off that is in a hole, like SEEK_HOLE in lseek(2).
// The end of the file counts as a hole. ok is false if off is at or past the end.
func SeekHole(r index.Reader, ino ids.Ino, off int64) (at int64, ok bool) {
	Map(r, ino, off, MaxSize-off, func(p Piece) bool {
		ok = true
		at = p.FileOff
		if !p.Hole {
			at += p.Len
		}
		return !p.Hole
	})
	return at, ok
}

// Usage returns the bytes of live data that a shard stores, for its own files and in chunks. Shared
// data counts once per file. The result is too low while remote extents await Prune.
func Usage(r index.Reader) int64 {
	n := loadCounters(r)
	return max(n.bytes-n.remote, 0) + n.chunks
}

// Charged returns the bytes that this shard charges to a quota.
func Charged(r index.Reader, q ids.Quota) int64 {
	v, ok := r.Get(quotaKey(q))
	if !ok {
		return 0
	}
	return mustCharged(q, v)
}

// maxChargedGets is the number of quotas up to which reading each is cheaper than a scan of all.
const maxChargedGets = 16

// ChargedEach returns Charged for each of some quotas.
func ChargedEach(r index.Reader, quotas []ids.Quota) []int64 {
	bytes := make([]int64, len(quotas))
	if len(quotas) <= maxChargedGets {
		for i, q := range quotas {
			bytes[i] = Charged(r, q)
		}
		return bytes
	}
	all := map[ids.Quota]int64{}
	from, to := tableRange(tableQuota)
	r.Scan(from, to, func(k, v []byte) bool {
		q := ids.Quota(binary.BigEndian.Uint64(k[1:]))
		all[q] = mustCharged(q, v)
		return true
	})
	for i, q := range quotas {
		bytes[i] = all[q]
	}
	return bytes
}

func mustCharged(q ids.Quota, v []byte) int64 {
	d := decoder{Decoder: codec.NewDecoder(v)}
	n := d.size()
	if !d.Done() {
		panicf("O6: malformed usage record %x of quota %d", v, q)
	}
	return n
}

// HasGarbage reports whether any extents await Prune.
func HasGarbage(r index.Reader) bool { return loadCounters(r).garbage > 0 }

// freshGeneration returns the initial generation for a file without attributes. It skips generations that still
// have extents from an earlier Drop of the same inode.
func freshGeneration(r index.Reader, ino ids.Ino) Generation {
	if !HasGarbage(r) {
		return 0
	}
	k, _, ok := r.Last(garbageKey(ino, 0), garbageKey(ino+1, 0))
	if !ok {
		return 0
	}
	_, generation := parseGarbageKey(k)
	return generation.next()
}

// Digest hashes all records, for comparing replicas. It ignores log positions, which differ between
// replicas, and checksums, which a move may narrow. It is independent of the storage layout
// and of older versions.
func Digest(r index.Reader) uint64 {
	h := sha256.New()
	var buf []byte
	r.Scan([]byte{0}, []byte{0xff}, func(k, v []byte) bool {
		if IsExtentKey(k) {
			e := mustExtent(k, v)
			v = e.Origin.append(binary.AppendUvarint(nil, uint64(e.Len)))
			if e.IsRemote() {
				v = e.Remote().append(v)
			} else if e.Ended != 0 {
				v = binary.AppendUvarint(v, uint64(e.Ended))
			}
		}
		buf = binary.BigEndian.AppendUint32(buf[:0], uint32(len(k)))
		buf = binary.BigEndian.AppendUint32(buf, uint32(len(v)))
		h.Write(append(append(buf, k...), v...))
		return true
	})
	return binary.BigEndian.Uint64(h.Sum(nil))
}

func mustExtent(key, value []byte) Extent {
	e, err := DecodeExtent(key, value)
	if err != nil {
		panicf("O6: %v", err)
	}
	return e
}

// extentAt returns the extent that begins at off.
func extentAt(r index.Reader, ino ids.Ino, generation Generation, off int64) (Extent, bool) {
	k := ExtentKey(ino, generation, off)
	v, ok := r.Get(k)
	if !ok {
		return Extent{}, false
	}
	return mustExtent(k, v), true
}

// lastBefore returns the last extent that begins before off.
func lastBefore(r index.Reader, ino ids.Ino, generation Generation, off int64) (Extent, bool) {
	k, v, ok := r.Last(ExtentKey(ino, generation, 0), ExtentKey(ino, generation, off))
	if !ok {
		return Extent{}, false
	}
	return mustExtent(k, v), true
}

// extentAcross returns the extent that begins before off and ends after it. It looks back no
// further than an extent can reach (O2), because deleted rows cost time too.
func extentAcross(r index.Reader, ino ids.Ino, generation Generation, off int64) (Extent, bool) {
	if off == 0 {
		return Extent{}, false
	}
	k, v, ok := r.Last(ExtentKey(ino, generation, max(0, off-MaxExtent)), ExtentKey(ino, generation, off))
	if !ok {
		return Extent{}, false
	}
	e := mustExtent(k, v)
	return e, e.end() > off
}

// scanExtents calls fn for the extents that begin in [from, to).
func scanExtents(r index.Reader, ino ids.Ino, generation Generation, from, to int64, fn func(Extent) bool) {
	r.Scan(ExtentKey(ino, generation, from), ExtentKey(ino, generation, to), func(k, v []byte) bool {
		return fn(mustExtent(k, v))
	})
}
