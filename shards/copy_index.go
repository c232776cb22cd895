package shards

import (
	"encoding/binary"

	"dfs/internal/index"
	"dfs/versionlog"
)

// copyIndex locates copies. A copy is a log record that supplies the data of an earlier
// metadata-only record. Its entry stays in the index until compaction marks the original as
// reclaimed or drops it. A copyIndex is safe for concurrent use.
type copyIndex struct{ index *index.Index }

// copyLocation holds the positions of a metadata-only record and of its copy.
type copyLocation struct{ of, at versionlog.LSN }

func copyKey(of versionlog.LSN) string {
	return metaCopy + string(binary.BigEndian.AppendUint64(nil, uint64(of)))
}

// originalOf returns the position encoded in the index row of a copyKey.
func originalOf(row []byte) versionlog.LSN {
	return versionlog.LSN(binary.BigEndian.Uint64(row[len(row)-8:]))
}

// find returns the position of a record's copy. The copy's data may have been reclaimed.
func (c copyIndex) find(of versionlog.LSN) (at versionlog.LSN, ok bool) {
	if w := getMeta(c.index, copyKey(of), 1); w != nil {
		at = versionlog.LSN(w[0])
	}
	return at, at != 0 // earlier releases stored 0 for reclaimed data
}

// rows returns the index rows for the originals in [from, to).
func (c copyIndex) rows(from, to versionlog.LSN) [][]byte {
	return c.index.MetaRows(copyKey(from), copyKey(to))
}

// readLocal reads a record's data from the record or from its copy, and returns the position used.
func (c copyIndex) readLocal(log readLog, lsn versionlog.LSN, off int, p []byte) (versionlog.LSN, error) {
	err := log.ReadData(lsn, off, p)
	if isMetadataOnly(err) {
		if at, ok := c.find(lsn); ok {
			return at, log.ReadData(at, off, p)
		}
	}
	return lsn, err
}
