package logmeta

import (
	"encoding/binary"

	"dfs/internal/index"
	"dfs/versionlog"
)

// Copies locates copies. A copy is a log record that supplies the data of an earlier
// metadata-only record. Its entry stays in the index until compaction marks the original as
// reclaimed or drops it. Copies is safe for concurrent use.
type Copies struct{ Index *index.Index }

// Copy holds the positions of a metadata-only record and of its copy.
type Copy struct{ Of, At versionlog.LSN }

// Save adds the copy to the index.
func (c Copy) Save(tx *index.Tx) { Set(tx, copyKey(c.Of), uint64(c.At)) }

func copyKey(of versionlog.LSN) string {
	return keyCopy + string(binary.BigEndian.AppendUint64(nil, uint64(of)))
}

// OriginalOf returns the position of the original for a result of Rows.
func OriginalOf(row []byte) versionlog.LSN {
	return versionlog.LSN(binary.BigEndian.Uint64(row[len(row)-8:]))
}

// Find returns the position of a record's copy. The copy's data may have been reclaimed.
func (c Copies) Find(of versionlog.LSN) (at versionlog.LSN, ok bool) {
	if w := Get(c.Index, copyKey(of), 1); w != nil {
		return versionlog.LSN(w[0]), true
	}
	return 0, false
}

// Rows returns the index rows for the originals in [from, to).
func (c Copies) Rows(from, to versionlog.LSN) [][]byte {
	return c.Index.MetaRows(copyKey(from), copyKey(to))
}
