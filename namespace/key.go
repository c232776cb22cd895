package namespace

import (
	"encoding/binary"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// The first byte of a key selects its table.
const (
	tableSharers    = 'H'
	tableSharing    = 'I'
	tableExclusive  = 'J'
	tableDelegation = 'K'
	tableTenure     = 'L'
	tableHolding    = 'M' // directly after tableTenure, and before all versioned tables
	tableAudit      = 'a'
	tableErasure    = 'c'
	tableScope      = 'f' // directly before tablePurged
	tablePurged     = 'g' // directly before tableHorizon; see HorizonRows
	tableBudget     = 'b'
	tableHorizon    = 'h'
	tableProducer   = 'u'
	tableDirent     = index.Listed // 'd'
	tableInode      = 'i'
	tableRetention  = 'k'
	tableLink       = 'l'
	tableMissed     = 'm'
	tablePin        = 'n'
	tableOrphan     = 'o'
	tableSnapshot   = 'p'
	tableHold       = 't'
	tableCounter    = 's'
	tableQuota      = 'q'
	tableKeep       = 'e'
	tableExclusion  = 'v'
	tableXattr      = 'x'
	tableLock       = 'y'
	tableWait       = 'z'
)

// unversioned reports whether a key is stored without history.
func unversioned(key []byte) bool {
	return key[0] == tableLock || key[0] == tableWait || tableSharers <= key[0] && key[0] <= tableHolding
}

func inoKey(table byte, ino ids.Ino, extra int) []byte {
	k := make([]byte, 9, 9+extra)
	k[0] = table
	binary.BigEndian.PutUint64(k[1:], uint64(ino))
	return k
}

// inoRange returns the bounds of all keys of a table that belong to one inode.
func inoRange(table byte, ino ids.Ino) (from, to []byte) {
	return inoKey(table, ino, 0), inoKey(table, ino+1, 0)
}

// tableRange returns the bounds of a table.
func tableRange(table byte) (from, to []byte) { return []byte{table}, []byte{table + 1} }

func keyIno(key []byte) ids.Ino { return ids.Ino(binary.BigEndian.Uint64(key[1:])) }

func timeKey(table byte, at hlc.Timestamp) []byte { return inoKey(table, ids.Ino(at), 9) }

func keyTime(key []byte) hlc.Timestamp { return hlc.Timestamp(keyIno(key)) }

// keyName returns the name in the key of a directory entry or xattr.
func keyName(key []byte) string { return string(key[9:]) }

// InodeKey returns the key of an inode's record; DecodeInode parses its value.
func InodeKey(ino ids.Ino) []byte { return inoKey(tableInode, ino, 0) }

// DirentKey returns the key of a directory entry; DecodeDirent parses its value.
func DirentKey(parent ids.Ino, name string) []byte {
	return append(inoKey(tableDirent, parent, len(name)), name...)
}

// XattrKey returns the key of an extended attribute; its value is the attribute's value.
func XattrKey(ino ids.Ino, name string) []byte {
	return append(inoKey(tableXattr, ino, len(name)), name...)
}

func orphanKey(ino ids.Ino) []byte { return inoKey(tableOrphan, ino, 0) }

// IsOrphanKey reports whether a key is that of an orphan's record.
func IsOrphanKey(key []byte) bool { return key[0] == tableOrphan }

func counterKey() []byte { return []byte{tableCounter} }

// Owner returns the inode whose attributes, directory entry or extended attribute is stored under
// key, and 0 for any other key. An entry belongs to the directory that contains it. So does its link,
// which therefore has the same history as the entry.
func Owner(key []byte) ids.Ino {
	switch key[0] {
	case tableInode, tableDirent, tableXattr:
		return keyIno(key)
	case tableLink:
		if IsLinkKey(key) { // a client chooses the keys that it reads
			return linkDir(key)
		}
	}
	return 0
}

// Unversioned reports whether a key is stored without history.
func Unversioned(key []byte) bool { return unversioned(key) }
