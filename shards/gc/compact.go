package gc

import (
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/shards/capacity"
	"dfs/shards/internal/logmeta"
	"dfs/shards/statemachine"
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
	if errs.KindOf(err) == errs.NoSpace { // compacting other segments may free enough
		g.Unfinished = true
		return nil
	}
	return g.repairOrReturn(err)
}

// repairOrReturn starts a repair if err reports damage in a segment. It returns any other error.
func (c *Collector) repairOrReturn(err error) error {
	switch kind := errs.KindOf(err); {
	case versionlog.CorruptionOf(err) != nil:
		c.loop.Logger.Warn("compaction found a corrupt record; repairing it from another node", "err", err)
	case kind == errs.Corrupt || kind == errs.IO: // beyond repair in place
		c.loop.Logger.Error("cannot compact a log segment; skipping it", "err", err)
	default:
		return err
	}
	c.cfg.Repair(err)
	return nil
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
	dropped       int64            // so much of statemachine.Wasteful.Overhead is in expired segments
}

// OverheadLimit returns how many bytes of a log may be overhead (see statemachine.Wasteful) before its oldest
// records expire. It shrinks with the free space, so that the logs on a disk do not fill it together. It stops
// at a 64th of the disk. Otherwise a few locks would cost a nearly full cluster the log from which nodes catch up.
func OverheadLimit(disk capacity.Disk) int64 { return max(disk.Available/8, disk.Total/64, 16<<20) }

// expireEarly expires segments whose metadata threatens to fill the disk.
func (g *Run) expireEarly() {
	if g.loop.GroupSize() > 1 {
		g.expireTrimmed()
		g.expireOverhead()
	}
}

// expireTrimmed expires the segments that ended before the latest history trim, if their metadata
// exceeds both half of the free space and a sixteenth of the disk.
func (g *Run) expireTrimmed() {
	if g.cutoff <= g.expiry.before {
		return
	}
	total := g.unexpiredMetadata(g.cutoff)
	if disk := g.cfg.Disk(); total > max(disk.Available/2, disk.Total/16) {
		g.expireBefore(g.cutoff, total)
	}
}

// expireOverhead expires the oldest segments if the overhead in the log may exceed OverheadLimit, until half of that
// is left. Overhead makes no history, so no trim ever comes to expire it.
func (g *Run) expireOverhead() {
	machine, ok := g.cfg.Machine.(statemachine.Wasteful)
	if !ok {
		return
	}
	overhead := machine.Overhead()
	limit := OverheadLimit(g.cfg.Disk())
	if overhead-g.expiry.dropped <= limit {
		return
	}
	total := g.unexpiredMetadata(hlc.Latest)
	left := total
	if total > limit {
		before := g.expiry.before
		for _, segment := range g.segments {
			if left > limit/2 && !g.expired(segment) {
				left -= g.expiry.metadataBytes[segment]
				before = max(before, g.cfg.Log.SegmentEndTime(segment)+1)
			}
		}
		g.expireBefore(before, total)
	}
	g.expiry.dropped = overhead - left // the log cannot have more overhead than metadata
}

// unexpiredMetadata returns the bytes of metadata in the run's segments that ended before a time, and
// have not expired.
func (g *Run) unexpiredMetadata(before hlc.Timestamp) (total int64) {
	e := &g.expiry
	if e.metadataBytes == nil {
		e.metadataBytes = map[uint64]int64{}
	}
	for _, segment := range g.segments {
		if g.expired(segment) || g.cfg.Log.SegmentEndTime(segment) >= before {
			continue
		}
		if e.metadataBytes[segment] == 0 {
			e.metadataBytes[segment] = g.cfg.Log.MetadataBytes(segment)
		}
		total += e.metadataBytes[segment]
	}
	return total
}

// expireBefore expires the segments that ended before a time. metadata is for the log.
func (g *Run) expireBefore(before hlc.Timestamp, metadata int64) {
	g.loop.Logger.Warn("record metadata is filling the disk; truncating the log before catch_up has passed",
		"bytes", metadata, "before", before)
	g.expiry.before = before
	g.expiry.metadataBytes = nil
	g.Unfinished = true // the checkpoint may become usable only later
}
