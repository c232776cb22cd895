package shards

import (
	"encoding/binary"
	"math"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/logmeta"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// ErrLogCompacted means that the index cannot be rebuilt, because compaction has dropped records
// that it needs. The node obtains a state transfer if it is started without a log.
var ErrLogCompacted = errs.New(errs.Corrupt, "the index is lost, and the log does not go back far enough to rebuild it")

// recover brings the index up to the end of the log (G7).
func (a *applier) recover() error {
	a.loadProgress()
	if a.next > a.log.End() {
		return errs.New(errs.Corrupt,
			"the index is ahead of the log (%d, the log ends at %d): durable records were lost", a.next, a.log.End())
	}
	if _, horizon := a.log.CompactionHorizon(); a.order.last < horizon {
		return ErrLogCompacted
	}
	if err := a.cfg.loadMachine(); err != nil {
		return err
	}
	a.missing.load()
	if err := a.replay(); err != nil {
		return err
	}
	if err := a.missing.tighten(math.MaxUint64); err != nil {
		return err
	}
	// The previous incarnation may not have synced all that it wrote.
	if _, err := a.log.Sync(); err != nil {
		return errs.Wrap(errs.KindOf(err), err, "syncing the recovered log")
	}
	return nil
}

// loadProgress reads the meta keys that apply writes.
func (a *applier) loadProgress() {
	x := a.cfg.Index
	if w := logmeta.Get(x, logmeta.KeyApplied, 2); w != nil {
		a.next = versionlog.LSN(w[0])
		a.born.Store(int64(w[1]))
	}
	for b, _ := x.Meta(logmeta.KeyOrigins); len(b) >= 4; b = b[4:] {
		a.savedOrigins++
		node := ids.NodeID(binary.LittleEndian.Uint32(b))
		if w := logmeta.Get(x, logmeta.OriginKey(node), 2); w != nil {
			a.origins[node] = origin{incarnation: uint32(w[0]), counter: w[1]}
		}
	}
	if w := logmeta.Get(x, logmeta.KeyOrder, 3); w != nil {
		last := position{Version: ids.Version(w[0]), Time: hlc.Timestamp(w[1])}
		a.advance(logmeta.Prefix{Position: last, Hash: a.hashes.Last()})
		a.order.durableTime.Store(int64(w[2]))
	}
}

// replay applies the records that the index lacks, in batches. It reads only metadata, so corrupt
// data does not prevent a start.
func (a *applier) replay() error {
	var lsns []versionlog.LSN
	var recs []record.Record
	var copies []logmeta.Copy
	var next versionlog.LSN
	flush := func() error {
		appliedTo := next
		if len(recs) > 0 {
			appliedTo = a.next // advance only with the operations, which commit after the copies
		}
		err := a.applyCopies(copies, appliedTo)
		if err == nil && len(recs) > 0 {
			_, err = a.apply(lsns, recs, next)
		}
		lsns = lsns[:0]
		recs = recs[:0]
		copies = copies[:0]
		return err
	}
	err := a.log.ScanMetadata(a.next, func(lsn versionlog.LSN, r record.Record) error {
		size, err := record.PeekSize(r)
		if err != nil {
			return err
		}
		if r.Kind() == record.Copy {
			of, err := versionlog.CopiedFrom(r)
			if err == nil && len(copies) == maxApplyBatch {
				err = flush()
			}
			copies = append(copies, logmeta.Copy{Of: of, At: lsn})
			next = lsn + versionlog.LSN(size)
			return err
		}
		if r.Kind() != record.Op {
			return nil
		}
		if err := a.cfg.checkSubgroup(r.Subgroup()); err != nil {
			return errs.Wrap(errs.Corrupt, err, "log record at %d", lsn)
		}
		if len(recs) == maxApplyBatch {
			if err := flush(); err != nil {
				return err
			}
		}
		lsns = append(lsns, lsn)
		recs = append(recs, slices.Clone(r))
		next = lsn + versionlog.LSN(size)
		return nil
	})
	if err != nil {
		return err
	}
	return flush()
}
