package budget

import (
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// A Filter applies snapshots and horizons to rows of history. It is not safe for concurrent use.
type Filter struct {
	names     index.Reader
	retained  retention.Retained
	snapshots *namespace.Coverage
	cutoff    hlc.Timestamp

	ino     ids.Ino // inode whose horizon is cached; the rows of an inode are adjacent
	horizon namespace.Horizon
}

// NewFilter returns the filter for a state of the namespace. names must read at a fixed timestamp.
func NewFilter(names index.Reader) *Filter { return newFilter(names, namespace.NewCoverage(names)) }

func newFilter(names index.Reader, snapshots *namespace.Coverage) *Filter {
	_, retained := namespace.Retained(names)
	return &Filter{names: names, retained: retained, snapshots: snapshots, cutoff: namespace.GetBudget(names).Cutoff}
}

// Keeps reports whether a row of an inode that was current during [since, until) is needed (BU2).
// wanted is the answer if there were neither snapshots nor budgets. ino is 0 for bookkeeping such as
// counters, which changes with every operation and which historical reads do not use.
func (f *Filter) Keeps(ino ids.Ino, key []byte, since, until hlc.Timestamp, wanted bool) bool {
	return f.withinHorizon(ino, since, until, wanted) || f.snapshots.Any(ino, key, since, until)
}

func (f *Filter) withinHorizon(ino ids.Ino, since, until hlc.Timestamp, wanted bool) bool {
	if f.cutoff == 0 {
		return wanted
	}
	if ino == 0 {
		return wanted && until > f.cutoff
	}
	if ino != f.ino {
		f.ino, f.horizon = ino, namespace.HorizonOf(f.names, ino)
	}
	h := f.horizon
	traversed := since <= h.Before && f.retained.Any(h.Stable, h.Before)
	return until > h.Before && (wanted || traversed)
}
