package gc

import (
	"math/bits"

	"dfs/shards/statemachine"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// marks is a set of log positions in bounded memory. Its granularity grows with the log, so it may
// report a position because a nearby one was added.
type marks struct {
	shift uint // a position's bit number is position >> shift
	pages map[uint64]*[pageBits / 64]uint64
}

const (
	pageBits = 1 << 17
	maxBits  = 1 << 29
)

// newMarks returns an empty set for positions before end that are at least grain bytes apart. grain
// must be a power of two.
func newMarks(end versionlog.LSN, grain uint) marks {
	m := marks{shift: uint(bits.TrailingZeros(grain)), pages: map[uint64]*[pageBits / 64]uint64{}}
	for uint64(end)>>m.shift > maxBits {
		m.shift++
	}
	return m
}

func (m *marks) add(lsn versionlog.LSN) {
	bit := uint64(lsn) >> m.shift
	c := m.pages[bit/pageBits]
	if c == nil {
		c = new([pageBits / 64]uint64)
		m.pages[bit/pageBits] = c
	}
	c[bit%pageBits/64] |= 1 << (bit % 64)
}

// count returns the number of bits set in the words that cover [from, to).
func (m *marks) count(from, to versionlog.LSN) (n int) {
	for bit := uint64(from) >> m.shift &^ 63; bit < uint64(to)>>m.shift; bit += 64 {
		if c := m.pages[bit/pageBits]; c != nil {
			n += bits.OnesCount64(c[bit%pageBits/64])
		}
	}
	return n
}

func (m *marks) has(lsn versionlog.LSN) bool {
	bit := uint64(lsn) >> m.shift
	c := m.pages[bit/pageBits]
	return c != nil && c[bit%pageBits/64]&(1<<(bit%64)) != 0
}

// liveData is the data in the log that the index refers to. It errs on the side of keeping.
type liveData struct {
	end     versionlog.LSN // everything from here on counts as live
	records marks
	blocks  marks // a record's position plus the offset of a block in its data
}

func newLiveData(end versionlog.LSN) liveData {
	return liveData{end: end, records: newMarks(end, record.Align), blocks: newMarks(end, record.BlockSize)}
}

// add marks data, which may be in a record of any shard.
func (l *liveData) add(ref statemachine.DataRef) {
	lsn := versionlog.LSN(ref.LSN)
	l.records.add(lsn)
	for at := ref.Off - ref.Off%record.BlockSize; at < ref.Off+ref.Len; at += record.BlockSize {
		l.blocks.add(lsn + versionlog.LSN(at))
	}
}

func (l *liveData) hasRecord(lsn versionlog.LSN) bool { return lsn >= l.end || l.records.has(lsn) }

func (l *liveData) hasBlock(lsn versionlog.LSN, off int) bool {
	return lsn >= l.end || l.blocks.has(lsn+versionlog.LSN(off))
}

// count returns a number that falls whenever data between two positions dies.
func (l *liveData) count(from, to versionlog.LSN) int {
	return l.records.count(from, to) + l.blocks.count(from, to)
}
