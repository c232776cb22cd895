package record

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
)

// A Tombstone replaces the blocks of one record's data that are no longer referenced while other
// blocks of it still are. An erased block holds the tombstone, zeros, and four bytes chosen so that
// the block keeps its checksum. It compresses to almost nothing, and the record can still be
// verified, replicated and repaired against the metadata that every node has (R6).
//
// The tombstone contains the record's version and timestamp. Both are assigned after the data was
// submitted, so file contents are not mistaken for it, even if they are a copy of a log.
type Tombstone [24]byte

// Tombstone returns the tombstone of a delivered record, which its copies share. It reads only r's
// metadata.
func (r Record) Tombstone() (t Tombstone) {
	copy(t[:], "dfsERASE")
	copy(t[8:], r[8:24])
	return t
}

// Erase overwrites a block of BlockSize bytes without changing its checksum. See Stigge et al.,
// Reversing CRC: Theory and Practice, 2006.
func (t *Tombstone) Erase(block []byte) {
	state := ^crc32.Checksum(block, castagnoli)
	for range 32 { // run the CRC register backwards over the last four bytes
		if state>>31 == 1 {
			state = (state^crc32.Castagnoli)<<1 | 1
		} else {
			state <<= 1
		}
	}
	body := block[:BlockSize-4]
	clear(body[copy(body, t[:]):])
	binary.LittleEndian.PutUint32(block[len(body):], state^^crc32.Checksum(body, castagnoli))
}

// In reports whether one of the blocks of data that overlap data[from:to] is erased. data must
// start at a block boundary and hold these blocks completely.
func (t *Tombstone) In(data []byte, from, to int) bool {
	for at := from - from%BlockSize; at < to; at += BlockSize {
		if bytes.HasPrefix(data[at:], t[:]) {
			return true
		}
	}
	return false
}
