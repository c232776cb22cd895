package namespace

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
)

// IsUnused reports whether a namespace has never had a file or a snapshot, and has discarded no history. A backup
// may be restored in place of such a namespace: nothing is lost, no mount knows an inode other than the root,
// and no garbage collector has rules by which it could delete what is restored.
func IsUnused(r index.Reader) bool {
	return LastInode(r) <= ids.RootIno && HoldsChanged(r) == 0 && windowStart(r) == 0 && GetBudget(r).Trims == 0
}

// DiscardedBefore returns a timestamp from which garbage collection keeps every version of every file, other
// than the extents of a file that is deleted and has no history left.
func DiscardedBefore(r index.Reader) hlc.Timestamp {
	t := max(windowStart(r), GetBudget(r).Cutoff)
	for _, p := range PurgeRecords(r) {
		t = max(t, p.At)
	}
	return t
}

// MissedKey returns the key of the row that Missed changes.
func MissedKey() []byte { return []byte{tableMissed} }

// CheckRevert fails with errs.Stale unless a copy of the filesystem can go back to then, its state at t.
//
// The copy has received the history after the timestamp copied by the rules of later. Those may have discarded
// versions which the rules of then still promise, and reading one of them would give wrong bytes. The retained
// timestamps are no obstacle, because NarrowRetained can take them from later.
func CheckRevert(then, later index.Reader, copied, t hlc.Timestamp) error {
	budget := GetBudget(later)
	switch _, missed := GapAt(later, t); {
	case missed:
		return errs.New(errs.Stale, "the cluster had lost its state at that time")
	case t < windowStart(later) && !isRetained(later, t):
		return errs.New(errs.Stale, "the cluster had discarded that moment before it was uploaded")
	case budget.Trims != GetBudget(then).Trims && budget.Cutoff > copied:
		return errs.New(errs.Stale, "a retention rule or a budget discarded versions before they were uploaded")
	case Purges(later) != Purges(then):
		return errs.New(errs.Stale, "files were purged before they were uploaded")
	}
	for _, h := range Holds(then) {
		exposed := h.At > copied && h.At < max(windowStart(later), budget.Cutoff)
		if exposed && !h.Removed && SnapshotAt(later, h.At) == 0 {
			return errs.New(errs.Stale, "a snapshot was deleted before it was uploaded")
		}
	}
	return nil
}

// NarrowRetained makes a namespace that has gone back to t retain only the timestamps that k retains, which are
// those of a later state.
func NarrowRetained(w index.Writer, k retention.Retained, t hlc.Timestamp) {
	policy, _ := Retained(w)
	k.From = min(k.From, t)
	k.Points = slices.DeleteFunc(slices.Clone(k.Points), func(point hlc.Timestamp) bool { return point >= k.From })
	w.Put(retentionKey, encodeRetention(policy, k))
}
