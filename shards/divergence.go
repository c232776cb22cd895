package shards

import (
	"fmt"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/wire"
)

// DivergenceError stops a node whose log has operations that the log of Source does not have, and that may have
// been reported as synced (G13, G21). This happens if some node is started from an old copy of its data: it
// forgets what it agreed with some nodes, and then agrees on something else with others. Only the operator can
// decide to give those operations up.
type DivergenceError struct {
	Source ids.NodeID
	After  ids.Version // the last version that both logs have, or 0 if that is not known
	// Missing, unless it is zero, is a landmark that Source lacks.
	Missing landmark.Landmark
}

// Error names the other node and the likely cause.
func (e *DivergenceError) Error() string {
	if !e.Missing.IsZero() {
		return fmt.Sprintf("history has diverged from node %d, which lacks %v although all members had it",
			e.Source, e.Missing)
	}
	return fmt.Sprintf("history has diverged from node %d after version %v: "+
		"one of the nodes was started on an old copy of its data", e.Source, e.After)
}

// Unwrap returns errs.RolledBack if a landmark is missing, and otherwise errs.Corrupt.
func (e *DivergenceError) Unwrap() error {
	if !e.Missing.IsZero() {
		return errs.RolledBack
	}
	return errs.Corrupt
}

// protectsLandmark stops the replica if cutting its log after version common would remove its landmark (G21),
// and reports whether it did.
func (l *logFetcher) protectsLandmark(source ids.NodeID, common ids.Version) bool {
	own := l.order.landmarks.get()
	if own.Version <= common {
		return false
	}
	l.loop.Fail(&DivergenceError{Source: source, After: common, Missing: own})
	return true
}

// A tailSearch finds the first operation of the local log that the sources of a fetch do not have,
// by bisection. A probe is an ordinary fetch request for what follows a prefix of the local log: the
// source sends records only if its own log has that prefix.
type tailSearch struct {
	// The logs agree up to lo, and differ at hi, which is a version of the local log.
	lo, hi ids.Version
	common ids.Version // the last local version up to lo

	mid   ids.Version
	probe logmeta.Prefix // the local log up to mid; zero while it is being computed
}

// next chooses the next probe, which stays zero if the search is over. It reads the log.
func (s tailSearch) next(hashes logmeta.Hashes, applied logmeta.Prefix) (tailSearch, error) {
	for ; s.hi > s.lo+1; s.lo = s.mid {
		s.mid = s.lo + (s.hi-s.lo)/2
		p, err := hashes.UpTo(s.mid, applied)
		if err != nil && errs.KindOf(err) != errs.Stale {
			return s, err
		}
		if p.Version > s.lo {
			s.probe = p
			break
		}
	}
	return s, nil
}

// searchTail begins a search, after a source has found that it does not have the local log.
func (l *logFetcher) searchTail(f *fetch, from ids.NodeID) {
	_, horizon := l.log.CompactionHorizon() // all members have persisted what precedes it
	f.search = &tailSearch{lo: horizon, hi: l.order.last, common: horizon}
	l.continueSearch(f, from)
}

// onProbe narrows the search by a response. A source that has compacted the probe away cannot tell.
// If the logs do differ there, the fetch after the cut leads to a state transfer.
func (l *logFetcher) onProbe(f *fetch, from ids.NodeID, status wire.FetchStatus) {
	s := f.search
	if status == wire.FetchDiverged || status.Truncates() {
		s.hi = s.probe.Version
	} else {
		s.lo = s.mid
		s.common = s.probe.Version
	}
	s.probe = logmeta.Prefix{}
	l.continueSearch(f, from)
}

func (l *logFetcher) continueSearch(f *fetch, from ids.NodeID) {
	s := *f.search
	applied := l.order.lastPrefix()
	l.loop.Work(func() {
		s, err := s.next(l.hashes, applied)
		l.loop.Post(func() {
			switch {
			case l.active != f:
			case err != nil:
				l.loop.Fail(errs.Wrap(errs.KindOf(err), err, "comparing the log with that of node %d", from))
			case s.probe.Version == 0:
				l.onDiverged(from, s.common)
			default:
				*f.search = s
				l.request()
			}
		})
	})
}

// onDiverged stops a replica whose log differs from that of source after version common.
//
// An arbitrated replica has its tail cut: the source is in the registry's current epoch, so the tail
// belongs to a history that a takeover has ended. Any other node cannot tell which side is right. If
// compaction has left no tail to cut, the owner treats the log as corrupt.
func (l *logFetcher) onDiverged(source ids.NodeID, common ids.Version) {
	if l.protectsLandmark(source, common) {
		return
	}
	last := l.order.last
	if !l.cfg.arbitrated() || common >= last {
		l.loop.Fail(&DivergenceError{Source: source, After: common})
		return
	}
	l.logger.Error("the end of the log has diverged from the group's; dropping it",
		"source", source, "after", common, "last", last)
	l.loop.Restart(&TruncateError{After: common, Diverged: true})
}
