package record

import (
	"encoding/binary"
	"hash/crc32"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Sizes of the format, in bytes.
const (
	HeaderSize = 64      // the fixed header
	Align      = 64      // every record and its data start on a multiple of this
	BlockSize  = 4096    // data covered by one checksum
	MaxOp      = 1 << 20 // maximum length of an operation
	MaxData    = 8 << 20 // maximum length of the data
)

const (
	magic  = 0x52736664 // "dfsR"
	format = 2
)

// Kind is the type of a record. Its values are stored.
type Kind uint8

// The kinds of record.
const (
	Op   Kind = 1 // an operation of a subgroup
	Pad  Kind = 2 // pads a ring or segment with dataLen bytes that have no checksums
	View Kind = 3 // a view was installed on this node; the operation is the view
	Mark Kind = 4 // carries only a durable field, after a sync with no record following
	Copy Kind = 5 // data of an earlier metadata-only record; the operation is its LSN (uint64)
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Header is the fixed-size part of a record. The package comment describes its fields.
type Header struct {
	Version     ids.Version
	Timestamp   hlc.Timestamp
	Position    uint64
	Origin      ids.NodeID
	Incarnation uint32
	Counter     uint64
	OpLen       uint32
	DataLen     uint32
	Subgroup    ids.Subgroup
	Kind        Kind
	Durable     uint32
}

// Record is an encoded record, as returned by Parse or Build.
type Record []byte

func roundUp(n int) int { return (n + Align - 1) &^ (Align - 1) }

func blocks(dataLen int) int { return (dataLen + BlockSize - 1) / BlockSize }

func checksumsLen(k Kind, dataLen int) int {
	if k == Pad {
		return 0
	}
	return 4 * blocks(dataLen)
}

// Size returns the encoded length in bytes of a full record other than a Pad.
func Size(opLen, dataLen int) int {
	return roundUp(HeaderSize+checksumsLen(Op, dataLen)+opLen) + roundUp(dataLen)
}

func putHeader(b []byte, h *Header) {
	le := binary.LittleEndian
	le.PutUint32(b[0:], magic)
	le.PutUint64(b[8:], uint64(h.Version))
	le.PutUint64(b[16:], uint64(h.Timestamp))
	le.PutUint64(b[24:], h.Position)
	le.PutUint32(b[32:], uint32(h.Origin))
	le.PutUint32(b[36:], h.Incarnation)
	le.PutUint64(b[40:], h.Counter)
	le.PutUint32(b[48:], h.OpLen)
	le.PutUint32(b[52:], h.DataLen)
	le.PutUint16(b[56:], uint16(h.Subgroup))
	b[58] = byte(h.Kind)
	b[59] = format
	le.PutUint32(b[60:], h.Durable)
}

// Build encodes a record into dst and returns it. The record's data is the concatenation of data,
// and dst must be exactly Size(len(op), total data length) bytes long. The lengths in h are
// ignored. The data is copied only once.
func Build(dst []byte, h Header, op []byte, data ...[]byte) Record {
	n := 0
	for _, d := range data {
		n += len(d)
	}
	h.OpLen = uint32(len(op))
	h.DataLen = uint32(n)
	putHeader(dst, &h)
	opAt := HeaderSize + checksumsLen(h.Kind, n)
	dataAt := roundUp(opAt + len(op))
	end := opAt + copy(dst[opAt:], op)
	clear(dst[end:dataAt])
	copyAndChecksum(dst[dataAt:dataAt+n], dst[HeaderSize:], data)
	clear(dst[dataAt+n:])
	r := Record(dst)
	r.setChecksum()
	return r
}

// copyAndChecksum concatenates data into dst, which has exactly that length, and writes the block
// checksums to sums. It checksums each block right after copying it, while the block is in the CPU
// cache.
func copyAndChecksum(dst, sums []byte, data [][]byte) {
	got := 0 // bytes copied into the current block
	for _, d := range data {
		for len(d) > 0 {
			block := dst[:min(BlockSize, len(dst))]
			n := copy(block[got:], d)
			d = d[n:]
			got += n
			if got < len(block) {
				continue
			}
			binary.LittleEndian.PutUint32(sums, crc32.Checksum(block, castagnoli))
			dst = dst[got:]
			sums = sums[4:]
			got = 0
		}
	}
}

// BuildPad writes the header of a Pad that fills dst, and leaves the rest of dst untouched.
// len(dst) must be a multiple of Align and at least HeaderSize.
func BuildPad(dst []byte, h Header) Record {
	h.Kind = Pad
	h.OpLen = 0
	h.DataLen = uint32(len(dst) - HeaderSize)
	putHeader(dst, &h)
	r := Record(dst)
	r.setChecksum()
	return r
}

func (r Record) metadataEnd() int {
	return HeaderSize + checksumsLen(r.Kind(), r.DataLen()) + int(binary.LittleEndian.Uint32(r[48:]))
}

func (r Record) setChecksum() {
	binary.LittleEndian.PutUint32(r[4:], crc32.Checksum(r[8:r.metadataEnd()], castagnoli))
}

// HasMagic reports whether b, which must hold at least four bytes, starts with a record magic.
func HasMagic(b []byte) bool {
	m := binary.LittleEndian.Uint32(b)
	return m == magic || m == metadataOnlyMagic || m == reclaimedMagic
}

// PeekSize returns a record's encoded length from its first HeaderSize bytes, without verifying the
// checksum. It fails with errs.Corrupt if the header is malformed.
func PeekSize(b []byte) (int, error) {
	if len(b) < HeaderSize {
		return 0, errs.New(errs.Corrupt, "record of %d bytes is shorter than a header", len(b))
	}
	le := binary.LittleEndian
	m := le.Uint32(b)
	metadataOnly := m != magic
	if !HasMagic(b) {
		return 0, errs.New(errs.Corrupt, "record magic is %#x, want %#x", m, uint32(magic))
	}
	if b[59] != format {
		return 0, errs.New(errs.Corrupt, "unsupported record format %d, want %d", b[59], format)
	}
	kind := Kind(b[58])
	opLen := le.Uint32(b[48:])
	dataLen := le.Uint32(b[52:])
	switch {
	case kind < Op || kind > Copy:
		return 0, errs.New(errs.Corrupt, "unknown record kind %d", kind)
	case metadataOnly && kind != Op && (kind != Copy || m != reclaimedMagic):
		return 0, errs.New(errs.Corrupt, "record of kind %d cannot be metadata-only", kind)
	case kind == Pad && (opLen != 0 || dataLen%Align != 0):
		return 0, errs.New(errs.Corrupt, "invalid pad: operation length %d, data length %d", opLen, dataLen)
	case kind == Pad:
		return HeaderSize + int(dataLen), nil
	case opLen > MaxOp || dataLen > MaxData:
		return 0, errs.New(errs.Corrupt, "record too large: operation length %d, data length %d", opLen, dataLen)
	case metadataOnly && dataLen == 0:
		return 0, errs.New(errs.Corrupt, "metadata-only record has data length 0")
	case metadataOnly:
		return roundUp(HeaderSize + checksumsLen(kind, int(dataLen)) + int(opLen)), nil
	}
	return Size(int(opLen), int(dataLen)), nil
}

// Parse verifies the metadata of the record at the start of b and returns the record, ignoring any
// trailing bytes. It does not verify the data (see VerifyData). It fails with errs.Corrupt (R1).
func Parse(b []byte) (Record, error) {
	n, err := PeekSize(b)
	if err != nil {
		return nil, err
	}
	// Only the header of a Pad has to be present.
	if n > len(b) && Kind(b[58]) != Pad {
		return nil, errs.New(errs.Corrupt, "record of %d bytes is truncated at %d", n, len(b))
	}
	r := Record(b[:min(n, len(b))])
	if want, got := binary.LittleEndian.Uint32(r[4:]), crc32.Checksum(r[8:r.metadataEnd()], castagnoli); want != got {
		return nil, errs.New(errs.Corrupt, "record header has checksum %08x, want %08x", got, want)
	}
	return r, nil
}

// Header decodes the record's header.
func (r Record) Header() Header {
	le := binary.LittleEndian
	return Header{
		Version:     ids.Version(le.Uint64(r[8:])),
		Timestamp:   hlc.Timestamp(le.Uint64(r[16:])),
		Position:    le.Uint64(r[24:]),
		Origin:      ids.NodeID(le.Uint32(r[32:])),
		Incarnation: le.Uint32(r[36:]),
		Counter:     le.Uint64(r[40:]),
		OpLen:       le.Uint32(r[48:]),
		DataLen:     le.Uint32(r[52:]),
		Subgroup:    ids.Subgroup(le.Uint16(r[56:])),
		Kind:        r.Kind(),
		Durable:     le.Uint32(r[60:]),
	}
}

// Kind returns the record's type.
func (r Record) Kind() Kind { return Kind(r[58]) }

// Size returns the record's encoded length. For a Pad that includes the padding, even if r holds
// only the header.
func (r Record) Size() int {
	if r.Kind() == Pad {
		return HeaderSize + r.DataLen()
	}
	return len(r)
}

// Subgroup returns the subgroup that the operation belongs to.
func (r Record) Subgroup() ids.Subgroup { return ids.Subgroup(binary.LittleEndian.Uint16(r[56:])) }

// DataLen returns the length of the data in bytes, even if the record is metadata-only.
func (r Record) DataLen() int { return int(binary.LittleEndian.Uint32(r[52:])) }

// Position returns the slot (in a ring) or the LSN (in the log).
func (r Record) Position() uint64 { return binary.LittleEndian.Uint64(r[24:]) }

// Timestamp returns the sender's clock (in a ring) or the delivery's timestamp (in the log).
func (r Record) Timestamp() hlc.Timestamp { return hlc.Timestamp(binary.LittleEndian.Uint64(r[16:])) }

// Op returns the operation's bytes, which share r's memory.
func (r Record) Op() []byte {
	end := r.metadataEnd()
	return r[end-int(binary.LittleEndian.Uint32(r[48:])) : end : end]
}

// DataOffset returns where the data starts in the record.
func (r Record) DataOffset() int { return roundUp(r.metadataEnd()) }

// Data returns the unverified data, which shares r's memory (R2). It returns nil for a Pad or a
// metadata-only record.
func (r Record) Data() []byte {
	if r.Kind() == Pad || r.MetadataOnly() {
		return nil
	}
	at := r.DataOffset()
	return r[at : at+r.DataLen() : at+r.DataLen()]
}

// Checksum returns the stored CRC-32C of data block i.
func (r Record) Checksum(i int) uint32 { return binary.LittleEndian.Uint32(r[HeaderSize+4*i:]) }

// VerifyBlock reports whether data matches the checksum of block i.
func (r Record) VerifyBlock(i int, data []byte) bool {
	return crc32.Checksum(data, castagnoli) == r.Checksum(i)
}

// VerifyData checks every block of the data; it fails with errs.Corrupt, naming the block.
func (r Record) VerifyData() error {
	data := r.Data()
	for i := range blocks(len(data)) {
		if !r.VerifyBlock(i, data[i*BlockSize:min((i+1)*BlockSize, len(data))]) {
			return errs.New(errs.Corrupt, "data block %d of a record of %d bytes fails its checksum", i, len(r))
		}
	}
	return nil
}

// Stamp sets the sender's clock and slot, and whether the data is relayed, just before the record
// is published.
func (r Record) Stamp(t hlc.Timestamp, slot uint64, relayed bool) {
	binary.LittleEndian.PutUint64(r[16:], uint64(t))
	binary.LittleEndian.PutUint64(r[24:], slot)
	flag := uint32(0)
	if relayed {
		flag = 1
	}
	binary.LittleEndian.PutUint32(r[60:], flag)
	r.setChecksum()
}

// Relayed reports whether the sender of a record in a ring splits its data among the receivers,
// which forward their parts to each other.
func (r Record) Relayed() bool { return binary.LittleEndian.Uint32(r[60:]) != 0 }

// Deliver sets the version and timestamp assigned at delivery. The metadata checksum is invalid
// until Finish.
func (r Record) Deliver(v ids.Version, t hlc.Timestamp) {
	binary.LittleEndian.PutUint64(r[8:], uint64(v))
	binary.LittleEndian.PutUint64(r[16:], uint64(t))
}

// Finish sets the fields that the log assigns and recomputes the metadata checksum (R3). It is
// called after Deliver.
func (r Record) Finish(lsn uint64, durable uint32) {
	binary.LittleEndian.PutUint64(r[24:], lsn)
	binary.LittleEndian.PutUint32(r[60:], durable)
	r.setChecksum()
}
