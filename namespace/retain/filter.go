package retain

import (
	"iter"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
)

// A Row is one version of a key in the namespace or in a data shard.
type Row struct {
	// Ino is the inode to which the row belongs. It is 0 for bookkeeping such as counters, which
	// changes with every operation and which historical reads do not use.
	Ino          ids.Ino
	Key          []byte
	Since, Until hlc.Timestamp // the inode used the version during [Since, Until), which may be empty
	IsExtent     bool          // the row refers to bytes of a file, which a purge erases
}

// A Filter is Rules in the form for callers that scan an index. It holds the policy, the pins and
// all scopes in memory, where a reader of one inode looks up only the rows that it needs. A Filter
// is not safe for concurrent use.
type Filter struct {
	names     index.Reader
	retained  retention.Retained
	pins      retention.Pins
	snapshots *coverage
	cutoff    hlc.Timestamp
	hasPurges bool

	// The rows of an inode are adjacent, so the filter remembers the last answers.
	horizon InodeHorizon
	purged  PurgedFile
}

// Filter loads the rules, with the pins of all mounts. The state must be at a fixed timestamp, and
// needs only RetentionRows and HorizonRows.
func (r Rules) Filter() *Filter { return r.filter(Holds(r.names)) }

// ChargedFilter is like Filter, but omits the snapshots that wait for their scope, so it must not
// decide what to delete. If budgets counted those snapshots, the snapshot of one directory could
// make the writes in any other directory fail for a while.
func (r Rules) ChargedFilter() *Filter {
	return r.filter(slices.DeleteFunc(Holds(r.names), func(h Hold) bool { return h.NeedsScope(r.names) }))
}

func (r Rules) filter(holds []Hold) *Filter {
	_, retained := Retained(r.names)
	return &Filter{
		names:     r.names,
		retained:  retained,
		pins:      ExpiredPins(r.names),
		snapshots: newCoverage(r.names, holds),
		cutoff:    GetBudget(r.names).Cutoff,
		hasPurges: Purges(r.names) > 0,
	}
}

// Keeps reports whether any reader may still use a row (RK1).
func (f *Filter) Keeps(row Row) bool {
	row, ok := f.unpurged(row)
	if !ok {
		return false
	}
	wanted := f.retained.Any(row.Since, row.Until) || f.pins.Any(row.Ino, row.Since, row.Until)
	return f.withinHorizon(row, f.retained, wanted) || f.InSnapshot(row)
}

// unpurged returns the part of a row's time that no purge covers. ok is false if there is none. Only that part can
// be a reason to keep the row, also for snapshots and pins.
func (f *Filter) unpurged(row Row) (_ Row, ok bool) {
	if row.IsExtent && f.hasPurges {
		if f.purged.Ino != row.Ino {
			f.purged = PurgedFile{Ino: row.Ino, Before: purgedBefore(f.names, row.Ino)}
		}
		row.Since = max(row.Since, f.purged.Before)
	}
	return row, row.Since < row.Until
}

// The methods below tell why a row is kept, for callers that charge history to its cause. They
// disregard pins.

// KeepsFor reports whether a row is kept for readers at some retained timestamps, given the horizon
// of its inode.
func (f *Filter) KeepsFor(times retention.Retained, row Row) bool {
	row, ok := f.unpurged(row)
	return ok && f.withinHorizon(row, times, times.Any(row.Since, row.Until))
}

// Snapshots yields the timestamps of the snapshots that keep a row, in no particular order.
func (f *Filter) Snapshots(row Row) iter.Seq[hlc.Timestamp] {
	row, _ = f.unpurged(row)
	return f.snapshots.times(row.Ino, row.Key, row.Since, row.Until)
}

// InSnapshot reports whether any snapshot keeps a row.
func (f *Filter) InSnapshot(row Row) bool {
	for range f.Snapshots(row) {
		return true
	}
	return false
}

// withinHorizon reports whether a row is kept, given the horizon of its inode. wanted is the answer
// if there were no horizons.
//
// A horizon mostly discards rows, but it also keeps one version. A path at a timestamp between Stable
// and Before leads through a directory as that directory was at Before. So the version at Before
// stays for as long as any of those timestamps is retained, even if Before itself has expired.
func (f *Filter) withinHorizon(row Row, times retention.Retained, wanted bool) bool {
	if f.cutoff == 0 {
		return wanted
	}
	// Bookkeeping rows have no horizon, and follow the latest cutoff. Otherwise a loop that creates
	// files would leave a version of the counters for each file, which no budget could discard.
	if row.Ino == 0 {
		return wanted && row.Until > f.cutoff
	}
	if f.horizon.Ino != row.Ino {
		f.horizon = InodeHorizon{row.Ino, HorizonOf(f.names, row.Ino)}
	}
	h := f.horizon
	traversed := row.Since <= h.Before && times.Any(h.Stable, h.Before)
	return row.Until > h.Before && (wanted || traversed)
}
