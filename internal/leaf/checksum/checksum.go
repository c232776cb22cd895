package checksum

import (
	"hash/crc32"

	"dfs/internal/leaf/codec"
)

// A Sum is the checksum of a range of data together with its margins.
type Sum struct {
	CRC           uint32 // CRC-32C
	Before, After uint32 // the lengths of the margins, in bytes
}

// Append appends the encoding of s to b.
func (s Sum) Append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(s.CRC), uint64(s.Before), uint64(s.After))
}

// Read reads what Append wrote.
func Read(d *codec.Decoder) Sum { return Sum{CRC: d.Uint32(), Before: d.Uint32(), After: d.Uint32()} }

// Exact reports whether the checksum has no margins.
func (s Sum) Exact() bool { return s.Before == 0 && s.After == 0 }

// Matches reports whether s is the exact checksum of data.
func (s Sum) Matches(data []byte) bool { return s == Sum{CRC: Of(data)} }

// Trim returns the checksum of the range that remains without some bytes at its front and at its back.
func (s Sum) Trim(front, back int64) Sum {
	return Sum{CRC: s.CRC, Before: s.Before + uint32(front), After: s.After + uint32(back)}
}

// Narrow returns the checksum without margins. whole and part are the CRCs of the stored range with and without its
// margins. The result matches the stored range only if s does, so wrong bytes never get a valid checksum.
func (s Sum) Narrow(whole, part uint32) Sum { return Sum{CRC: s.CRC ^ whole ^ part} }

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Of returns the CRC-32C of data.
func Of(data []byte) uint32 { return crc32.Checksum(data, castagnoli) }

// blockSize is the length for which Join is fastest.
const blockSize = 4096

// Join returns the CRC of two adjacent ranges, given the CRC of each and the length of the second in bytes.
func Join(first, second uint32, length int) uint32 {
	if first == 0 {
		return second
	}
	for ; length >= blockSize; length -= blockSize {
		t := &blockShifts
		first = t[0][byte(first)] ^ t[1][byte(first>>8)] ^ t[2][byte(first>>16)] ^ t[3][first>>24]
	}
	return shift(first, length) ^ second
}

var zeros [blockSize]byte

// shift returns what a CRC contributes to the CRC of a range that is longer by up to blockSize bytes.
func shift(crc uint32, length int) uint32 { return ^crc32.Update(^crc, castagnoli, zeros[:length]) }

// blockShifts has the shift by blockSize of each value of each byte of a CRC. A shift is linear, so these add up.
var blockShifts = func() (t [4][256]uint32) {
	for i := range t {
		for b := range t[i] {
			t[i][b] = shift(uint32(b)<<(8*i), blockSize)
		}
	}
	return t
}()
