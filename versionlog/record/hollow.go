package record

import "encoding/binary"

// These stand in place of magic where the data is left out. The header's checksum does not cover them.
const (
	hollowMagic = 0x48736664 // "dfsH": it is elsewhere
	goneMagic   = 0x47736664 // "dfsG": nobody needs it any more
)

// Hollow reports whether the record is there without its data, which is elsewhere or gone.
func (r Record) Hollow() bool {
	m := binary.LittleEndian.Uint32(r)
	return m == hollowMagic || m == goneMagic
}

// Gone reports whether the record is there without its data because nobody needs that any more (R5).
func (r Record) Gone() bool { return binary.LittleEndian.Uint32(r) == goneMagic }

// Hollowed returns a copy of an operation without its data, or r itself if it has none, or none any more. All but the
// data is as it was, so data that is brought from elsewhere is verified by it (R4). The head of r is enough.
func (r Record) Hollowed() Record {
	switch {
	case r.Kind() != Op:
		return r
	case !r.Hollow() && r.DataLen() > 0:
		return r.without(hollowMagic)
	case len(r) < r.DataOffset(): // only the head
		return r.without(binary.LittleEndian.Uint32(r))
	}
	return r
}

// Forgotten returns a copy of a record with data that says that the data is gone. The head of r is enough.
func (r Record) Forgotten() Record { return r.without(goneMagic) }

// GoneCopy returns a Copy without data of a record with data, which says that the data is gone. op takes the place of the
// operation. The head of r is enough.
func (r Record) GoneCopy(op []byte) Record {
	h := r.Header()
	h.Kind, h.OpLen = Copy, uint32(len(op))
	opAt := HeaderSize + sumsLen(Copy, r.DataLen())
	c := make(Record, roundUp(opAt+len(op)))
	put(c, &h)
	copy(c[HeaderSize:opAt], r[HeaderSize:])
	copy(c[opAt:], op)
	c.seal()
	binary.LittleEndian.PutUint32(c, goneMagic)
	return c
}

// Filled returns the head of a record as it is where the data follows. The head of r is enough.
func (r Record) Filled() Record { return r.without(magic) }

func (r Record) without(magic uint32) Record {
	h := make(Record, r.DataOffset())
	copy(h, r[:r.headEnd()])
	binary.LittleEndian.PutUint32(h, magic)
	return h
}

// SameData reports whether r and o are records of as much data with the same sums.
func (r Record) SameData(o Record) bool {
	if r.DataLen() != o.DataLen() {
		return false
	}
	n := sumsLen(Op, r.DataLen())
	return string(r[HeaderSize:HeaderSize+n]) == string(o[HeaderSize:HeaderSize+n])
}

// VerifyPart reports whether data, which begins at off, a multiple of BlockSize, and ends with a block or with the data
// of the record, is what the sender summed.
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
