package record

import "encoding/binary"

// Magics of records that are stored without their data. The metadata checksum does not cover the
// magic.
const (
	metadataOnlyMagic = 0x48736664 // "dfsH": the data was not available
	reclaimedMagic    = 0x47736664 // "dfsG": the data was garbage-collected
)

// MetadataOnly reports whether the record's data was omitted, because it was not available or was
// reclaimed.
func (r Record) MetadataOnly() bool {
	m := binary.LittleEndian.Uint32(r)
	return m == metadataOnlyMagic || m == reclaimedMagic
}

// Reclaimed reports whether the record's data was garbage-collected (R5).
func (r Record) Reclaimed() bool { return binary.LittleEndian.Uint32(r) == reclaimedMagic }

// WithoutData returns a metadata-only copy of an Op record, which can still verify the data (R4). A
// record of another kind, or one with no data to omit, is returned as it is. It reads only r's
// metadata.
func (r Record) WithoutData() Record {
	switch {
	case r.Kind() != Op:
		return r
	case !r.MetadataOnly() && r.DataLen() > 0:
		return r.metadataWithMagic(metadataOnlyMagic)
	case len(r) < r.DataOffset(): // r came from ParseMetadata and lacks its padding
		return r.metadataWithMagic(binary.LittleEndian.Uint32(r))
	}
	return r
}

// AsReclaimed returns a metadata-only copy of r that is marked as reclaimed. r.DataLen must be
// positive. It reads only r's metadata.
func (r Record) AsReclaimed() Record { return r.metadataWithMagic(reclaimedMagic) }

// ReclaimedCopy is like AsReclaimed, but the result has kind Copy and op as its operation.
func (r Record) ReclaimedCopy(op []byte) Record {
	h := r.Header()
	h.Kind = Copy
	h.OpLen = uint32(len(op))
	opAt := HeaderSize + checksumsLen(Copy, r.DataLen())
	c := make(Record, roundUp(opAt+len(op)))
	putHeader(c, &h)
	copy(c[HeaderSize:opAt], r[HeaderSize:])
	copy(c[opAt:], op)
	c.setChecksum()
	binary.LittleEndian.PutUint32(c, reclaimedMagic)
	return c
}

// AsFull returns a copy of r's metadata with the magic of a full record, for the caller to place in
// front of the data.
func (r Record) AsFull() Record { return r.metadataWithMagic(magic) }

func (r Record) metadataWithMagic(magic uint32) Record {
	h := make(Record, r.DataOffset())
	copy(h, r[:r.metadataEnd()])
	binary.LittleEndian.PutUint32(h, magic)
	return h
}

// SameData reports whether r and o have the same data length and block checksums.
func (r Record) SameData(o Record) bool {
	if r.DataLen() != o.DataLen() {
		return false
	}
	n := checksumsLen(Op, r.DataLen())
	return string(r[HeaderSize:HeaderSize+n]) == string(o[HeaderSize:HeaderSize+n])
}

// VerifyPart reports whether data matches the checksums of the record's data at byte offset off. It
// returns false unless the range is non-empty, starts on a block boundary, and ends on one or at
// the end of the record's data.
func (r Record) VerifyPart(off int, data []byte) bool {
	end := off + len(data)
	if len(data) == 0 || off%BlockSize != 0 || end > r.DataLen() || end%BlockSize != 0 && end != r.DataLen() {
		return false
	}
	for i := off / BlockSize; len(data) > 0; i++ {
		n := min(BlockSize, len(data))
		if !r.VerifyBlock(i, data[:n]) {
			return false
		}
		data = data[n:]
	}
	return true
}
