package shards

import "dfs/internal/hlc"

// Thinning does not remove the heads of operations, which stay for Config.CatchUp. Metadata churn
// could therefore fill a disk with heads alone. As a last resort the log is truncated early; a node
// that has missed those operations then needs a copy of the state.

// truncation is the state of early truncation, which only sweeps use.
type truncation struct {
	before hlc.Timestamp    // segments that ended earlier may become sparse
	heads  map[uint64]int64 // caches Log.HeadBytes of packed segments
}

// truncateEarly gives up the heads of the segments that ended before the latest Trim, if they take
// more than half as much as the room that is left and a sixteenth of the disk.
func (s *Sweep) truncateEarly() {
	n, t, cutoff := s.n, &s.n.truncation, s.cutoff
	if cutoff <= t.before || len(*n.configured.Load()) == 1 {
		return
	}
	if t.heads == nil {
		t.heads = map[uint64]int64{}
	}
	var heads int64
	for _, number := range s.segments {
		if s.old(number) || n.cfg.Log.Ended(number) >= cutoff {
			continue
		}
		if t.heads[number] == 0 {
			t.heads[number] = n.cfg.Log.HeadBytes(number)
		}
		heads += t.heads[number]
	}
	if disk := n.cfg.Disk(); heads > max(disk.Room/2, disk.Total/16) {
		n.log.Warn("truncating the log before catch_up has passed: records of operations are filling the disk",
			"bytes", heads, "before", cutoff)
		*t, s.Unfinished = truncation{before: cutoff}, true // the checkpoint may become usable only later
	}
}
