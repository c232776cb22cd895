package contents

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"iter"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// This file has the operations of the shard that stores a chunk. attach.go has those of the file's
// home shard.

const (
	// MaxChunk is the largest size of a chunk, in bytes.
	MaxChunk = 1 << 30
	// ChunkTerm is how long after its opening a chunk can be written and attached.
	ChunkTerm = 15 * time.Second
	// MaxRanges is the largest number of ranges in one operation or request.
	MaxRanges = 256
)

// A Chunk is a sequence of bytes that one shard stores for one file. The file is known from the
// context. The zero value is no chunk.
type Chunk struct {
	Shard ids.Subgroup `cbor:"1,keyasint,omitempty"`
	// Opened is the timestamp of the OpenChunk in the file's home shard. A counter would not do: it
	// would go back when a group is rewound, and a later chunk could then pass for a lost one.
	Opened hlc.Timestamp `cbor:"2,keyasint,omitempty"`
}

// Expires returns the last timestamp at which the chunk can be written or attached.
func (c Chunk) Expires() hlc.Timestamp { return c.Opened + hlc.Timestamp(ChunkTerm) }

// Generation returns the generation of the extents that hold the chunk's bytes.
func (c Chunk) Generation() Generation { return chunkBit | Generation(c.Opened) }

func (c Chunk) valid() bool {
	return c.Shard != ids.Namespace && c.Opened > 0 && c.Opened < hlc.Latest-hlc.Timestamp(ChunkTerm)
}

func (c Chunk) append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(c.Shard), uint64(c.Opened))
}

func (d *decoder) chunk() Chunk {
	c := Chunk{Shard: d.shard(), Opened: hlc.Timestamp(d.size())}
	d.Require(c.valid())
	return c
}

// A ChunkRange is Len bytes at offset Off in a chunk.
type ChunkRange struct {
	Chunk Chunk `cbor:"1,keyasint,omitzero"`
	Off   int64 `cbor:"2,keyasint,omitempty"`
	Len   int64 `cbor:"3,keyasint,omitempty"`
}

// End returns the offset after the last byte.
func (r ChunkRange) End() int64 { return r.Off + r.Len }

func (r ChunkRange) valid() bool {
	return r.Chunk.valid() && r.Off >= 0 && r.Len > 0 && r.Len <= MaxChunk && r.Off <= MaxChunk-r.Len
}

func (r ChunkRange) append(b []byte) []byte {
	return codec.AppendUvarints(r.Chunk.append(b), uint64(r.Off), uint64(r.Len))
}

func (d *decoder) chunkRange() ChunkRange {
	r := ChunkRange{Chunk: d.chunk(), Off: d.size(), Len: d.size()}
	d.Require(r.valid())
	return r
}

// A FileRange is a range of a chunk together with the file that the chunk belongs to.
type FileRange struct {
	Ino        ids.Ino `cbor:"1,keyasint,omitempty"`
	ChunkRange `cbor:"2,keyasint,omitzero"`
}

func validRanges(ranges []FileRange) bool {
	for _, r := range ranges {
		if !r.valid() {
			return false
		}
	}
	return len(ranges) <= MaxRanges
}

func filesOf(ranges []FileRange) footprint.Set {
	return footprint.Set{Hidden: footprint.InodesOf(ranges, func(r FileRange) ids.Ino { return r.Ino })}
}

// WriteChunk stores the log record's data at offset Off in a chunk. It must go to Chunk.Shard, and
// the chunk's OpenChunk must be durable. No reader of the file sees the data until a write attaches
// it. Result: none. Errors: Expired after Chunk.Expires or a PunchChunks at a greater offset, and Exists if
// the range has bytes already.
type WriteChunk struct {
	Ino   ids.Ino
	Chunk Chunk
	Off   int64
}

// Encode implements Op.
func (o WriteChunk) Encode() []byte {
	b := codec.AppendUvarints(make([]byte, 0, 32), uint64(codeWriteChunk), uint64(o.Ino))
	return binary.AppendUvarint(o.Chunk.append(b), uint64(o.Off))
}

// Footprint implements Op.
func (o WriteChunk) Footprint() footprint.Set { return footprint.Set{Hidden: []ids.Ino{o.Ino}} }

// Since implements dataformat.Versioned.
func (WriteChunk) Since() dataformat.Format { return dataformat.Striping }

func (o WriteChunk) apply(c *change) (errs.Kind, []byte) {
	r := ChunkRange{Chunk: o.Chunk, Off: o.Off, Len: int64(c.data.Len)}
	if !r.valid() {
		return errs.Invalid, nil
	}
	f := c.chunk(o.Ino, o.Chunk)
	if kind := f.checkUnwritten(r); kind != errs.OK {
		return kind, nil
	}
	c.beginDating()
	f.putAll(Extent{
		Ino: o.Ino, Generation: f.Generation, FileOff: r.Off, Len: r.Len,
		LSN: c.data.LSN, Off: int64(c.data.Off), Origin: c.origin(chunkWriter(o.Ino, o.Chunk.Shard)), Sum: c.data.Sum,
	})
	f.save()
	return errs.OK, nil
}

// A storedChunk is a chunk that is being modified. Its extents are like those of a file that has no
// attribute record.
type storedChunk struct{ file }

func (c *change) chunk(ino ids.Ino, chunk Chunk) *storedChunk {
	return &storedChunk{file{Attr: chunkAttr(chunk), c: c, ino: ino}}
}

// chunkAttr returns the attributes by which the functions for files find the extents of a chunk.
func chunkAttr(c Chunk) Attr { return Attr{Size: MaxChunk, Extents: 1, Generation: c.Generation()} }

// checkUnwritten returns why a range cannot be written (SP3), or errs.OK.
func (f *storedChunk) checkUnwritten(r ChunkRange) errs.Kind {
	if f.c.now > int64(r.Chunk.Expires()) || r.Off < fenceOf(f.c.w, f.ino, r.Chunk) {
		return errs.Expired
	}
	if last, ok := lastBefore(f.c.w, f.ino, f.Generation, r.End()); ok && last.end() > r.Off {
		return errs.Exists
	}
	return errs.OK
}

// save updates the usage of the shard.
func (f *storedChunk) save() {
	if f.Bytes != 0 {
		n := loadCounters(f.c.w)
		n.chunks += f.Bytes
		f.c.w.Put(counterKey(), n.encode())
	}
}

// ErrMissing, of kind errs.Lost, is the error of a read of chunk bytes that a shard does not have.
var ErrMissing = errs.New(errs.Lost, "a part of the file was lost with the last replica of its group")

// MapChunk calls fn for the consecutive pieces of a range until fn returns false. r is a state of the
// chunk's shard, and Piece.FileOff is an offset in the chunk. A hole is not zeros, but bytes that
// are missing.
func MapChunk(r index.Reader, ino ids.Ino, span ChunkRange, fn func(Piece) bool) {
	a := chunkAttr(span.Chunk)
	mapFile(r, ino, &a, span.Off, span.Len, fn)
}

// ChunkRanges calls fn for the extents of the chunks of the files in [first, end), ordered by file,
// chunk and offset, until fn returns false. r is a state of the shard sub.
func ChunkRanges(r index.Reader, sub ids.Subgroup, first, end ids.Ino, fn func(FileRange) bool) {
	r.Scan(FirstChunkKey(first), FirstChunkKey(end), func(k, v []byte) bool {
		e := mustExtent(k, v)
		return fn(FileRange{Ino: e.Ino, ChunkRange: ChunkRange{Chunk: e.Generation.Chunk(sub), Off: e.FileOff, Len: e.Len}})
	})
}

// ChunkOwners yields the files that have chunks in a state of a shard, in ascending order from first on.
func ChunkOwners(r index.Reader, first ids.Ino) iter.Seq[ids.Ino] {
	return func(yield func(ids.Ino) bool) {
		_, end := tableRange(tableChunk)
		for ino, found := first, true; found; ino++ {
			found = false
			r.Scan(FirstChunkKey(ino), end, func(k, _ []byte) bool {
				ino = Owner(k)
				found = true
				return false
			})
			found = found && yield(ino)
		}
	}
}

// ResetChunks is for a shard whose rows come from a backup, and have been edited. It deletes the unattached
// ranges with their reservations, except for the Closed ones that keep accepts. It also counts the bytes of
// remote extents and of chunks again.
func ResetChunks(w index.Writer, keep func(UnattachedRange) bool) {
	var keys [][]byte
	scanTable(w, tableUnattached, func(k, v []byte) {
		if u := mustUnattached(k, v); !u.Closed || !keep(u) {
			keys = append(keys, bytes.Clone(k))
		}
	})
	scanTable(w, tableReserved, func(k, _ []byte) { keys = append(keys, bytes.Clone(k)) })
	for _, k := range keys {
		w.Delete(k)
	}
	old := loadCounters(w)
	n := counters{bytes: old.bytes, garbage: old.garbage}
	scanTable(w, tableChunk, func(k, v []byte) { n.chunks += mustExtent(k, v).Len })
	scanTable(w, tableExtent, func(k, v []byte) {
		if e := mustExtent(k, v); e.IsRemote() {
			n.remote += e.Len
		}
	})
	if n != old {
		w.Put(counterKey(), n.encode())
	}
}

// Compare orders the ranges of one file by chunk and offset.
func (r ChunkRange) Compare(other ChunkRange) int {
	return cmp.Or(cmp.Compare(r.Chunk.Opened, other.Chunk.Opened), cmp.Compare(r.Off, other.Off))
}

// Compare orders ranges by file, chunk and offset.
func (r FileRange) Compare(other FileRange) int {
	return cmp.Or(cmp.Compare(r.Ino, other.Ino), r.ChunkRange.Compare(other.ChunkRange))
}
