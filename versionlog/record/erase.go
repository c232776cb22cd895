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
func (t *Tombstone) Erase(block []byte) { overwrite(block, t[:]) }

// overwrite replaces block by prefix, zeros and four bytes that restore its checksum. The checksum of
// anything that contains block stays the same too.
func overwrite(block, prefix []byte) {
	state := ^crc32.Checksum(block, castagnoli)
	for range 32 { // run the CRC register backwards over the last four bytes
		if state>>31 == 1 {
			state = (state^crc32.Castagnoli)<<1 | 1
		} else {
			state <<= 1
		}
	}
	body := block[:len(block)-4]
	clear(body[copy(body, prefix):])
	binary.LittleEndian.PutUint32(block[len(body):], state^^crc32.Checksum(body, castagnoli))
}

// In reports whether any of data[from:to] is erased. data must start at a block boundary, and hold
// the blocks that overlap the range completely.
func (t *Tombstone) In(data []byte, from, to int) bool {
	for at := from - from%BlockSize; at < to; at += BlockSize {
		if bytes.HasPrefix(data[at:], t[:]) {
			return true
		}
	}
	_, _, ok := t.firstRange(data, from, to)
	return ok && from < to
}

// MinErase is the length in bytes of the shortest range that EraseRange accepts.
const MinErase = rangeMarkLen + 2 + 4

const rangeMarkLen = 10

// rangeMark returns the bytes with which an erased range begins: one that text does not have, the
// lowest of the version, and the timestamp.
func (t *Tombstone) rangeMark() (mark [rangeMarkLen]byte) {
	mark[0] = 0xf7
	mark[1] = t[8]
	copy(mark[2:], t[16:])
	return mark
}

// EraseRange overwrites at least MinErase bytes within one block without changing the block's
// checksum. The range then holds a mark, its length, zeros, and four bytes as in Erase.
func (t *Tombstone) EraseRange(part []byte) {
	if len(part) == BlockSize {
		t.Erase(part)
		return
	}
	mark := t.rangeMark()
	overwrite(part, binary.LittleEndian.AppendUint16(mark[:], uint16(len(part))))
}

// Covers reports whether data[from:to], which must be within one block, was erased in one piece.
// data is as for In.
func (t *Tombstone) Covers(data []byte, from, to int) bool {
	if bytes.HasPrefix(data[from-from%BlockSize:], t[:]) {
		return true
	}
	start, end, ok := t.firstRange(data, from, to)
	return ok && start <= from && end >= to
}

// A Range is a part of a record's data, in bytes.
type Range struct{ From, To int }

// Ranges returns the erased parts of all of a record's data, in ascending order. It joins those that touch.
func (t *Tombstone) Ranges(data []byte) (erased []Range) {
	for at := 0; at < len(data); {
		blockEnd := min(at-at%BlockSize+BlockSize, len(data))
		next := Range{at, blockEnd}
		if !bytes.HasPrefix(data[at:], t[:]) {
			start, end, ok := t.firstRange(data, at, blockEnd)
			if !ok {
				at = blockEnd
				continue
			}
			next = Range{start, min(end, blockEnd)}
		}
		if last := len(erased) - 1; last >= 0 && erased[last].To >= next.From {
			erased[last].To = next.To
		} else {
			erased = append(erased, next)
		}
		at = next.To
	}
	return erased
}

// firstRange returns the first range erased by EraseRange that overlaps data[from:to].
func (t *Tombstone) firstRange(data []byte, from, to int) (start, end int, ok bool) {
	mark := t.rangeMark()
	for at, limit := from-from%BlockSize, min(to+rangeMarkLen-1, len(data)-2); at < limit; at = start + rangeMarkLen {
		found := bytes.Index(data[at:limit], mark[:])
		if found < 0 {
			break
		}
		start = at + found
		end = start + int(binary.LittleEndian.Uint16(data[start+rangeMarkLen:]))
		if end > from {
			return start, end, true
		}
	}
	return 0, 0, false
}
