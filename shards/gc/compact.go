package gc

import (
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/shards/internal/logmeta"
	"dfs/versionlog"
)

// compactionInput summarizes what the result of compacting a segment depends on. Marks only ever
// disappear, so equal counts imply equal marks.
type compactionInput struct {
	marks  int
	sparse bool // dead records are dropped entirely
}

// compactedSegment describes a segment that need not be read again until its input changes.
type compactedSegment struct {
	input  compactionInput
	weight *versionlog.CompactionEstimate // nil until it is needed
}

func (g *Run) compactOptions(sparse bool) versionlog.CompactOptions {
	options := versionlog.CompactOptions{
		Live: g.live.hasRecord, LiveBlock: g.live.hasBlock, Throttle: g.pace, Sparse: sparse,
	}
	if g.exact != nil {
		g.exact.refine(&options, g.live.end)
	}
	return options
}

// compact frees the unmarked data of a segment if that is worthwhile or forced. If the segment has
// a corrupt record, it starts a repair and leaves the segment to the next run.
func (g *Run) compact(segment uint64, force bool) error {
	from, to := g.cfg.Log.SegmentBounds(segment)
	if err := g.installCheckpoint(); err != nil {
		return err
	}
	input := compactionInput{
		marks:  g.live.count(from, to),
		sparse: g.expired(segment) && g.checkpointed(segment) && !g.cfg.Sending(),
	}
	if last, ok := g.compacted[segment]; ok && last.input == input && !force {
		return nil
	}
	delete(g.compacted, segment)
	options := g.compactOptions(input.sparse)
	options.Force = force
	freed, final, err := g.cfg.Log.Compact(segment, options)
	g.Freed += freed
	if final {
		g.compacted[segment] = &compactedSegment{input: input}
		if force {
			g.compacted[segment].weight = &versionlog.CompactionEstimate{} // nothing is left to gain
		}
	}
	if freed > 0 {
		isLive := func(row []byte) bool { return g.live.records.has(logmeta.OriginalOf(row)) }
		g.deadCopies = slices.DeleteFunc(g.copies.Rows(from, to), isLive)
	}
	if versionlog.CorruptionOf(err) != nil {
		g.loop.Logger.Warn("compaction found a corrupt record; repairing it from another node", "err", err)
		g.cfg.Repair(err)
		return nil
	}
	switch errs.KindOf(err) {
	case errs.NoSpace: // compacting other segments may free enough
		g.Unfinished = true
		return nil
	case errs.Corrupt, errs.IO: // beyond repair in place
		g.cfg.Repair(err)
		g.loop.Logger.Error("cannot compact a log segment; skipping it", "err", err)
		return nil
	}
	return err
}

// expired reports whether a segment's dead records are needed neither by a node that catches up nor
// by the change feed, which covers the time in which every timestamp is retained. On a single node
// they never expire, because its log is the only source from which to rebuild its index.
func (g *Run) expired(segment uint64) bool {
	ended := g.cfg.Log.SegmentEndTime(segment)
	old := ended < g.Retained.From && ended+hlc.Timestamp(g.cfg.CatchUp) < g.cfg.Physical()
	return g.loop.GroupSize() > 1 && (old || ended < g.expiry.before)
}

// earlyExpiry is a last resort against metadata churn, which can fill a disk with record metadata
// before Config.CatchUp has passed. A node that has missed the dropped records needs a state
// transfer.
type earlyExpiry struct {
	before        hlc.Timestamp    // segments that ended earlier count as expired
	metadataBytes map[uint64]int64 // cached per segment
}

// expireEarly expires the segments that ended before the latest history trim, if their metadata
// exceeds both half of the free space and a sixteenth of the disk.
func (g *Run) expireEarly() {
	e := &g.expiry
	if g.cutoff <= e.before || g.loop.GroupSize() == 1 {
		return
	}
	if e.metadataBytes == nil {
		e.metadataBytes = map[uint64]int64{}
	}
	var total int64
	for _, segment := range g.segments {
		if g.expired(segment) || g.cfg.Log.SegmentEndTime(segment) >= g.cutoff {
			continue
		}
		if e.metadataBytes[segment] == 0 {
			e.metadataBytes[segment] = g.cfg.Log.MetadataBytes(segment)
		}
		total += e.metadataBytes[segment]
	}
	if disk := g.cfg.Disk(); total > max(disk.Available/2, disk.Total/16) {
		g.loop.Logger.Warn("record metadata is filling the disk; truncating the log before catch_up has passed",
			"bytes", total, "before", g.cutoff)
		*e = earlyExpiry{before: g.cutoff}
		g.Unfinished = true // the checkpoint may become usable only later
	}
}
