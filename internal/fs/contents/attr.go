package contents

import (
	"cmp"
	"encoding/binary"
	"math"

	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// MaxSize is the maximum file size in bytes.
const MaxSize = math.MaxInt64

// MaxExtent is the maximum extent length in bytes. Longer writes are split.
const MaxExtent = 1 << 20

// Generation numbers the successive sets of a file's extents. Truncating a file with many extents to zero
// starts a new generation, and Prune deletes the old one incrementally.
//
// The extents of a chunk are a further generation of the chunk's file; see Chunk.Generation. All
// other generations have 32 bits.
type Generation uint64

const chunkBit Generation = 1 << 63

// IsChunk reports whether the generation is that of a chunk.
func (g Generation) IsChunk() bool { return g&chunkBit != 0 }

// Chunk returns the chunk that has the generation in a shard. IsChunk must hold.
func (g Generation) Chunk(shard ids.Subgroup) Chunk { return Chunk{Shard: shard, Opened: g.opened()} }

func (g Generation) opened() hlc.Timestamp { return hlc.Timestamp(g &^ chunkBit) }

// next returns the generation of a file that follows g.
func (g Generation) next() Generation { return Generation(uint32(g + 1)) }

// Attr holds a file's attributes. Times are nanoseconds since the Unix epoch; Set tells which of
// Atime, Mtime and Ctime are valid.
type Attr struct {
	Size                int64
	Bytes               int64      // total length of the extents: Size minus holes
	Extents             uint64     // number of extents, without the savings of Defragment
	Generation          Generation // generation of the live extents
	Set                 TimeMask
	Quota               ids.Quota // quota that Bytes is charged to
	First               bool      // this version starts a run of writes; see Begin
	Lost                bool      // the contents are unknown; see DeclareLoss
	Atime, Mtime, Ctime int64
	Written             int64      // last change of the contents; equals Mtime unless that was set later
	Author              ids.Author // of the operation that last set Ctime
	Called              int64      // if that was a Fill, the time of the call, which stat(2) shows instead
	Returned            int64      // if a buffered write has made this version, see WithReturned; otherwise 0

	// These times are for late writes (O8). They are 0 if there has been no such change.
	OtherCtime int64 // last change by a mount other than Author.Node
	Remapped   int64 // last Truncate, PunchHole, ZeroRange or Clone, whose time no extent records
}

// TimeMask records which times of an Attr have been set. The others come from the inode.
type TimeMask uint8

// The bits of a TimeMask.
const (
	AtimeSet TimeMask = 1 << iota
	MtimeSet
	CtimeSet
	allSet TimeMask = 1<<iota - 1
)

// Times merges the file's times with the given times of its inode, and returns the effective atime,
// mtime and ctime. Unset times come from the inode, and the later ctime wins.
func (a *Attr) Times(atime, mtime, ctime int64) (int64, int64, int64) {
	if a.Set&AtimeSet != 0 {
		atime = a.Atime
	}
	if a.Set&MtimeSet != 0 {
		mtime = a.Mtime
	}
	if a.Set&CtimeSet != 0 {
		ctime = max(ctime, cmp.Or(a.Called, a.Ctime))
	}
	return atime, mtime, ctime
}

const (
	attrFormat = 1

	// These bits share a byte with the format. They say which optional times end the record.
	calledBit     = 0x80
	otherCtimeBit = 0x40
	remappedBit   = 0x20
	returnedBit   = 0x10

	firstBit   = 0x80 // Attr.First; these bits share a byte with the TimeMask
	quotaBit   = 0x40 // the record includes Quota
	writtenBit = 0x20 // the record ends with Written
	authorBit  = 0x10 // the author follows everything else
	lostBit    = 0x08 // Attr.Lost
)

// Encode returns the attribute record. See the package comment for the layout.
func (a *Attr) Encode() []byte {
	set := byte(a.Set)
	if a.First {
		set |= firstBit
	}
	if a.Lost {
		set |= lostBit
	}
	if a.Quota != 0 {
		set |= quotaBit
	}
	if a.Written != a.Mtime {
		set |= writtenBit
	}
	if a.Author.Node != 0 {
		set |= authorBit
	}
	b := append(make([]byte, 0, 48), attrFormat, set)
	for _, v := range [...]uint64{uint64(a.Size), uint64(a.Bytes), a.Extents, uint64(a.Generation)} {
		b = binary.AppendUvarint(b, v)
	}
	b = binary.AppendVarint(b, a.Ctime)
	b = binary.AppendVarint(b, a.Mtime-a.Ctime)
	b = binary.AppendVarint(b, a.Atime-a.Ctime)
	if a.Quota != 0 {
		b = binary.AppendUvarint(b, uint64(a.Quota))
	}
	if a.Written != a.Mtime {
		b = binary.AppendVarint(b, a.Written-a.Ctime)
	}
	if a.Author.Node != 0 {
		b = a.Author.Append(b)
	}
	b = a.appendOptionalTime(b, calledBit, a.Called)
	b = a.appendOptionalTime(b, otherCtimeBit, a.OtherCtime)
	b = a.appendOptionalTime(b, remappedBit, a.Remapped)
	return a.appendOptionalTime(b, returnedBit, a.Returned)
}

// appendOptionalTime adds a time to a record and sets its bit, unless the time is 0.
func (a *Attr) appendOptionalTime(record []byte, bit byte, t int64) []byte {
	if t == 0 {
		return record
	}
	record[0] |= bit
	return binary.AppendVarint(record, t-a.Ctime)
}

// optionalTime is the inverse of Attr.appendOptionalTime.
func (d *decoder) optionalTime(present bool, ctime int64) int64 {
	if !present {
		return 0
	}
	t := ctime + d.Varint()
	d.Require(t != 0)
	return t
}

// DecodeAttr parses a file's attributes. It fails with errs.Corrupt.
func DecodeAttr(b []byte) (Attr, error) {
	d := decoder{Decoder: codec.NewDecoder(b)}
	format := d.Byte()
	set := d.Byte()
	a := Attr{
		Set:   TimeMask(set &^ (firstBit | quotaBit | writtenBit | authorBit | lostBit)),
		First: set&firstBit != 0, Lost: set&lostBit != 0,
		Size: d.size(), Bytes: d.size(), Extents: d.Uvarint(), Generation: Generation(d.Uint32()),
	}
	a.Ctime = d.Varint()
	a.Mtime = a.Ctime + d.Varint()
	a.Atime = a.Ctime + d.Varint()
	d.quotaPending = set&quotaBit != 0
	a.Quota = d.quota()
	a.Written = a.Mtime
	if set&writtenBit != 0 {
		a.Written = a.Ctime + d.Varint()
		d.Require(a.Written != a.Mtime)
	}
	if set&authorBit != 0 {
		a.Author = d.author()
	}
	a.Called = d.optionalTime(format&calledBit != 0, a.Ctime)
	a.OtherCtime = d.optionalTime(format&otherCtimeBit != 0, a.Ctime)
	a.Remapped = d.optionalTime(format&remappedBit != 0, a.Ctime)
	a.Returned = d.optionalTime(format&returnedBit != 0, a.Ctime)
	if !d.Done() || format&^(calledBit|otherCtimeBit|remappedBit|returnedBit) != attrFormat || a.Set&^allSet != 0 {
		return Attr{}, errs.New(errs.Corrupt, "malformed attributes %x", b)
	}
	return a, nil
}

// An Extent maps a byte range of a file, or of a chunk, to contiguous data in one log record. A remote
// extent instead maps a range of a file to a range of one of the file's chunks, and has no LSN or Sum.
type Extent struct {
	Ino        ids.Ino
	Generation Generation
	FileOff    int64 // or the offset in the chunk, if Generation.IsChunk
	Len        int64
	LSN        uint64 // log record that holds the data
	Off        int64  // offset within the record's data, or within Chunk
	Origin     Origin // of the first byte
	Sum        checksum.Sum
	Chunk      Chunk // zero unless the extent is remote
	// Ended is when the file stopped using the bytes. Only the retired extents of chunks have it; see PunchChunks.
	Ended hlc.Timestamp
}

// IsRemote reports whether the extent refers to a chunk.
func (e *Extent) IsRemote() bool { return e.Chunk != Chunk{} }

// Remote returns the range that a remote extent refers to.
func (e *Extent) Remote() ChunkRange { return ChunkRange{Chunk: e.Chunk, Off: e.Off, Len: e.Len} }

// An Origin identifies a byte in all its copies, whichever logs they are in. Bytes with the same origin
// are equal, because no two operations of a shard have the same timestamp.
//
// A byte in a chunk has two origins. The chunk's extent has that of the WriteChunk, and the remote
// extent has that of the write which attached the byte.
type Origin struct {
	Ino ids.Ino // the file to which the byte was written; for a chunk, see chunkWriter
	At  int64   // the timestamp of that operation
	Off int64   // the offset within its data
}

// inoBits is the width of an inode number.
const inoBits = 48

// chunkWriter returns the Origin.Ino of a WriteChunk. The shard is part of the result, because two
// groups may give the same timestamp to writes for one file.
func chunkWriter(ino ids.Ino, shard ids.Subgroup) ids.Ino { return ino | ids.Ino(shard)<<inoBits }

// File returns the file to which the byte was written.
func (o Origin) File() ids.Ino { return o.Ino & (1<<inoBits - 1) }

// Add returns the origin of the byte that is n bytes further on.
func (o Origin) Add(n int64) Origin { return Origin{o.Ino, o.At, o.Off + n} }

// Compare orders origins by file, timestamp and offset.
func (o Origin) Compare(p Origin) int {
	return cmp.Or(cmp.Compare(o.Ino, p.Ino), cmp.Compare(o.At, p.At), cmp.Compare(o.Off, p.Off))
}

func (o Origin) append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(o.Ino), uint64(o.At), uint64(o.Off))
}

func (e *Extent) end() int64 { return e.FileOff + e.Len }

// Data returns the log data that the extent refers to.
func (e *Extent) Data() DataRef {
	return DataRef{LSN: e.LSN, Off: int(e.Off), Len: int(e.Len), Sum: e.Sum}
}

// Key returns the extent's key.
func (e *Extent) Key() []byte { return ExtentKey(e.Ino, e.Generation, e.FileOff) }

// Encode returns the extent's value.
func (e *Extent) Encode() []byte {
	b := make([]byte, 0, 48)
	b = binary.AppendUvarint(b, uint64(e.Len))
	b = binary.AppendUvarint(b, e.LSN)
	b = e.Origin.append(binary.AppendUvarint(b, uint64(e.Off)))
	if e.IsRemote() {
		return e.Chunk.append(checksum.Sum{}.Append(b))
	}
	b = e.Sum.Append(b)
	if e.Ended != 0 {
		return codec.AppendUvarints(b, uint64(ids.Namespace), uint64(e.Ended)) // no chunk is in that subgroup
	}
	return b
}

// DecodeExtent parses an extent from its key and value. It fails with errs.Corrupt.
func DecodeExtent(key, value []byte) (Extent, error) {
	var e Extent
	if !e.decodeKey(key) {
		return Extent{}, errs.New(errs.Corrupt, "malformed extent key %x", key)
	}
	if !e.decodeValue(value) || e.FileOff < 0 || e.Len == 0 || e.Len > MaxExtent || e.FileOff > MaxSize-e.Len ||
		e.IsRemote() && e.Generation.IsChunk() || e.Ended != 0 && !e.Generation.IsChunk() {
		return Extent{}, errs.New(errs.Corrupt, "malformed extent %x of %x", value, key)
	}
	return e, nil
}

// decodeKey sets the fields that are in an extent's key, and reports whether it was well-formed.
func (e *Extent) decodeKey(key []byte) bool {
	be := binary.BigEndian
	switch {
	case len(key) == extentKeySize && key[0] == tableExtent:
		e.Generation = Generation(be.Uint32(key[9:]))
	case len(key) == chunkKeySize && key[0] == tableChunk && Generation(be.Uint64(key[9:])) < chunkBit:
		e.Generation = chunkBit | Generation(be.Uint64(key[9:]))
	default:
		return false
	}
	e.Ino = ids.Ino(be.Uint64(key[1:]))
	e.FileOff = int64(be.Uint64(key[len(key)-8:]))
	return true
}

// decodeValue sets the fields that are in an extent's value, and reports whether it was well-formed.
func (e *Extent) decodeValue(value []byte) bool {
	d := decoder{Decoder: codec.NewDecoder(value)}
	e.Len = d.size()
	e.LSN = d.Uvarint()
	e.Off = d.size()
	e.Origin = Origin{Ino: ids.Ino(d.Uvarint()), At: int64(d.Uvarint()), Off: d.size()}
	e.Sum = checksum.Read(&d.Decoder)
	switch rest := value[len(value)-d.Len():]; {
	case len(rest) == 0:
	case rest[0] == byte(ids.Namespace):
		d.Byte()
		e.Ended = d.timestamp()
	default:
		e.Chunk = d.chunk()
		d.Require(e.LSN == 0 && e.Sum == checksum.Sum{} && e.Remote().valid())
	}
	return d.Done()
}
