package index

import (
	"encoding/binary"
	"math"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Layout of keys in the store. The first byte selects the table.
//
//	1 name                                            values stored by SetMeta
//	2 subgroup(2)                                     newest committed timestamp
//	3 subgroup(2) key                                 live
//	4 subgroup(2) escaped(key) 00 01 descending(8)    history
//	5 subgroup(2) family(9) descending(8)             head of a generation
//	5 ... escaped(rest of key) 00 01 descending(8)    version in that generation
//
// escaped replaces 00 by 00 ff, so that the suffix never affects the order of two different keys.
// Integers are big-endian so that they sort numerically; descending sorts later timestamps first.
const (
	tableMeta       = 1
	tableNewest     = 2
	tableLive       = 3
	tableHistory    = 4
	tableGeneration = 5
)

const (
	prefixLen  = 3 // table and subgroup
	sinceLen   = 8
	historyEnd = 2 + 8 // the terminator and the timestamp
)

func prefix(dst []byte, table byte, sub ids.Subgroup) []byte {
	return append(dst, table, byte(sub>>8), byte(sub))
}

func appendLive(dst []byte, sub ids.Subgroup, key []byte) []byte {
	return append(prefix(dst, tableLive, sub), key...)
}

// liveRange returns the bounds in the store of the keys [from, to); to == nil means no bound.
func liveRange(sub ids.Subgroup, from, to []byte) (lo, hi []byte) {
	lo = appendLive(make([]byte, 0, prefixLen+len(from)), sub, from)
	if to == nil {
		return lo, tableEnd(tableLive, sub)
	}
	return lo, appendLive(make([]byte, 0, prefixLen+len(to)), sub, to)
}

// tableEnd returns the exclusive upper bound of a subgroup's keys in a table.
func tableEnd(table byte, sub ids.Subgroup) []byte {
	if sub == math.MaxUint16 {
		return []byte{table + 1}
	}
	return prefix(nil, table, sub+1)
}

func appendEscaped(dst, key []byte) []byte {
	for _, c := range key {
		dst = append(dst, c)
		if c == 0 {
			dst = append(dst, 0xff)
		}
	}
	return dst
}

// appendHistory appends the history key for (key, at) to dst. Seeking to it finds the key's newest
// row at or before at.
func appendHistory(dst []byte, sub ids.Subgroup, key []byte, at hlc.Timestamp) []byte {
	dst = appendEscaped(prefix(dst, tableHistory, sub), key)
	dst = append(dst, 0, 1)
	return binary.BigEndian.AppendUint64(dst, descending(at))
}

// historyOf returns the bounds in the store of the rows of one key that are at or before at.
func historyOf(sub ids.Subgroup, key []byte, at hlc.Timestamp) (lo, hi []byte) {
	lo = appendHistory(make([]byte, 0, prefixLen+len(key)+historyEnd+8), sub, key, at)
	hi = append([]byte(nil), lo[:len(lo)-8]...)
	hi[len(hi)-1] = 2
	return lo, hi
}

// historyRange returns the bounds in the store of the rows of the keys [from, to).
func historyRange(sub ids.Subgroup, from, to []byte) (lo, hi []byte) {
	lo = appendEscaped(prefix(nil, tableHistory, sub), from)
	if to == nil {
		return lo, tableEnd(tableHistory, sub)
	}
	return lo, appendEscaped(prefix(nil, tableHistory, sub), to)
}

func descending(at hlc.Timestamp) uint64 { return ^(uint64(at) ^ 1<<63) }

// rowTime returns the timestamp in a history key.
func rowTime(historyKey []byte) hlc.Timestamp {
	return hlc.Timestamp(^binary.BigEndian.Uint64(historyKey[len(historyKey)-8:]) ^ 1<<63)
}

func appendUnescaped(dst, escaped []byte) []byte {
	for i := 0; i < len(escaped); i++ {
		dst = append(dst, escaped[i])
		if escaped[i] == 0 {
			i++
		}
	}
	return dst
}

// A row is a value prefixed with the timestamp at which it was written. The live and history tables
// use the same encoding.
type row []byte

func appendRow(dst []byte, since hlc.Timestamp, value []byte) []byte {
	return append(binary.BigEndian.AppendUint64(dst, uint64(since)), value...)
}

func (r row) since() hlc.Timestamp { return hlc.Timestamp(binary.BigEndian.Uint64(r)) }

func (r row) value() []byte { return r[sinceLen:len(r):len(r)] }

// deleted reports whether a history row is a tombstone.
func (r row) deleted() bool { return len(r) == 0 }
