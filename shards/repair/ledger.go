package repair

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/versionlog"
)

// Counters count the damage in any number of replicas. They may outlive those.
type Counters struct {
	Corrupt  atomic.Uint64 // records that have failed verification
	Repaired atomic.Uint64 // those that have been rewritten
	Rebuilds atomic.Uint64 // replicas that were found to need a whole new copy
}

// A ledger lists the corrupt records of one log that have not been repaired. It is safe for concurrent use.
type ledger struct {
	counters *Counters

	mu    sync.Mutex
	found map[versionlog.LSN]time.Duration // when, by the monotonic clock
}

func (l *ledger) add(lsn versionlog.LSN, now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, known := l.found[lsn]; !known {
		l.found[lsn] = now
		l.counters.Corrupt.Add(1)
	}
}

// settle records the outcome of a repair.
func (l *ledger) settle(lsn versionlog.LSN, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, known := l.found[lsn]; known && err == nil {
		l.counters.Repaired.Add(1)
	}
	if err == nil || errs.KindOf(err) == errs.Stale {
		delete(l.found, lsn)
	}
}

// clear records that the log is intact in [from, to), perhaps because compaction has dropped the damage.
func (l *ledger) clear(from, to versionlog.LSN) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.found, func(lsn versionlog.LSN, _ time.Duration) bool { return from <= lsn && lsn < to })
}

// Unrepaired returns the corrupt records that were found at least age ago and are not repaired, in ascending
// order. A Scrub that covers them tries again.
func (r *Repairer) Unrepaired(age time.Duration) (lsns []versionlog.LSN) {
	r.ledger.mu.Lock()
	defer r.ledger.mu.Unlock()
	for lsn, at := range r.ledger.found {
		if r.loop.Monotonic()-at >= age {
			lsns = append(lsns, lsn)
		}
	}
	slices.Sort(lsns)
	return lsns
}
