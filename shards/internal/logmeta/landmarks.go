package logmeta

import (
	"encoding/binary"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/shards/internal/wire"
)

func viewKey(prefix string, view ids.ViewID) string {
	return prefix + string(binary.BigEndian.AppendUint64(nil, uint64(view)))
}

// noteNewView records that last is the last operation of its view, and first the first one of the next.
func noteNewView(tx *index.Tx, last, first wire.Position) {
	Set(tx, viewKey(keyEnded, last.Version.View()), uint64(last.Version), uint64(last.Time))
	Set(tx, viewKey(keyBegan, first.Version.View()), uint64(first.Time))
}

// Lacks reports whether the operation l is missing from the history of the log. It reads the metadata of up
// to one segment, and may run off the event loop.
//
// A client may have been away for so long that compaction has dropped the record. The index then answers from
// the bounds of the view of l. A cluster that restarts from a snapshot ends the view of the snapshot early,
// and begins the later views at other times. The same goes for a record that is corrupt.
func (h Hashes) Lacks(l landmark.Landmark) bool {
	if l.IsZero() {
		return false
	}
	at, found, err := h.log.FindVersion(l.Version)
	if found {
		return at != l.Time
	}
	if _, horizon := h.log.CompactionHorizon(); err == nil && l.Version > horizon {
		return true
	}
	began := Get(h.index, viewKey(keyBegan, l.Version.View()), 1)
	ended := Get(h.index, viewKey(keyEnded, l.Version.View()), 2)
	switch {
	case h.index.Err() != nil: // the replica is about to stop
		return false
	case began == nil || l.Time < hlc.Timestamp(began[0]):
		return true
	}
	return ended != nil && (l.Version > ids.Version(ended[0]) || l.Time > hlc.Timestamp(ended[1]))
}
