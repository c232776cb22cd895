package contents

import (
	"encoding/binary"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// The first byte of a key selects its table.
const (
	tableLoss       = 'L' // sorts first, so that a move copies it before the rows that it keeps from collection
	tableAttr       = 'a'
	tableDating     = 'b'
	tableChunk      = 'c'
	tableExtent     = 'e'
	tableFence      = 'f'
	tableGarbage    = 'g'
	tableUnlinked   = 'n'
	tableQuota      = 'q'
	tableReserved   = 'r'
	tableCounter    = 's'
	tableUnattached = 'u'
)

const (
	extentKeySize = 1 + 8 + 4 + 8
	chunkKeySize  = 1 + 8 + 8 + 8
)

// AttrKey returns the key of a file's attributes; DecodeAttr parses its value. Every change to the
// file writes a new version of this key.
func AttrKey(ino ids.Ino) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 9), tableAttr), uint64(ino))
}

// ExtentKey returns the key of the extent that begins at an offset; DecodeExtent parses key and
// value.
func ExtentKey(ino ids.Ino, generation Generation, off int64) []byte {
	if generation.IsChunk() {
		return chunkKey(tableChunk, ino, generation.opened(), off)
	}
	k := append(make([]byte, 0, extentKeySize), tableExtent)
	k = binary.BigEndian.AppendUint64(k, uint64(ino))
	k = binary.BigEndian.AppendUint32(k, uint32(generation))
	return binary.BigEndian.AppendUint64(k, uint64(off))
}

// IsAttrKey reports whether a key was made by AttrKey.
func IsAttrKey(key []byte) bool { return key[0] == tableAttr }

// IsExtentKey reports whether a key was made by ExtentKey, for a file or for a chunk.
func IsExtentKey(key []byte) bool { return key[0] == tableExtent || IsChunkKey(key) }

// IsChunkKey reports whether a key is that of an extent of a chunk. Such a row may be in any shard.
func IsChunkKey(key []byte) bool { return key[0] == tableChunk }

// FirstExtentKey returns the lower bound of the keys of a file's own extents.
func FirstExtentKey(ino ids.Ino) []byte { return ExtentKey(ino, 0, 0) }

// FirstChunkKey returns the lower bound of the keys of the extents of a file's chunks.
func FirstChunkKey(ino ids.Ino) []byte { return chunkKey(tableChunk, ino, 0, 0) }

// FirstUnattachedKey returns the lower bound of the keys of a file's unattached ranges.
func FirstUnattachedKey(ino ids.Ino) []byte { return unattachedKey(ino, 0, 0) }

func garbageKey(ino ids.Ino, generation Generation) []byte {
	k := binary.BigEndian.AppendUint64(append(make([]byte, 0, 13), tableGarbage), uint64(ino))
	return binary.BigEndian.AppendUint32(k, uint32(generation))
}

func parseGarbageKey(k []byte) (ids.Ino, Generation) {
	return ids.Ino(binary.BigEndian.Uint64(k[1:])), Generation(binary.BigEndian.Uint32(k[9:]))
}

// UnlinkedKey returns the key of the row that says when a file lost its last name; see Unlinked.
func UnlinkedKey(ino ids.Ino) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 9), tableUnlinked), uint64(ino))
}

// fenceKey begins with the opening of the chunk, so that the fences expire in the order of their keys.
func fenceKey(opened hlc.Timestamp, ino ids.Ino) []byte {
	k := binary.BigEndian.AppendUint64(append(make([]byte, 0, 17), tableFence), uint64(opened))
	return binary.BigEndian.AppendUint64(k, uint64(ino))
}

func datingKey() []byte { return []byte{tableDating} }

func counterKey() []byte { return []byte{tableCounter} }

func quotaKey(q ids.Quota) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 9), tableQuota), uint64(q))
}

func reservedKey(q ids.Quota) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 9), tableReserved), uint64(q))
}

func unattachedKey(ino ids.Ino, opened hlc.Timestamp, end int64) []byte {
	return chunkKey(tableUnattached, ino, opened, end)
}

// chunkKey returns the key for an offset in a chunk.
func chunkKey(table byte, ino ids.Ino, opened hlc.Timestamp, off int64) []byte {
	k := append(make([]byte, 0, chunkKeySize), table)
	k = binary.BigEndian.AppendUint64(k, uint64(ino))
	k = binary.BigEndian.AppendUint64(k, uint64(opened))
	return binary.BigEndian.AppendUint64(k, uint64(off))
}

// IsQuotaKey reports whether a key is that of the bytes charged to a quota; see Charged.
func IsQuotaKey(key []byte) bool { return key[0] == tableQuota }

// tableRange returns the bounds of a table.
func tableRange(table byte) (from, to []byte) { return []byte{table}, []byte{table + 1} }

// Owner returns the file whose attributes, extent, unattached range or time of unlinking is stored under
// key, and 0 for any other key.
func Owner(key []byte) ids.Ino {
	switch key[0] {
	case tableAttr, tableChunk, tableExtent, tableUnattached, tableUnlinked:
		return ids.Ino(binary.BigEndian.Uint64(key[1:]))
	}
	return 0
}
