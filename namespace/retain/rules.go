package retain

import (
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Rules decides whether a version still exists. Readers ask Readable or Check. Garbage collection
// asks Keeps of the Filter, which accepts every row that a reader may use (RK1).
//
// Garbage collection runs concurrently, and a read does not fail if rows are gone: a missing extent
// looks like a hole, and a missing entry like a name that never existed. So a reader must ask after
// it has read. If the reader asked first, the timestamp could expire before the read, and the
// reader would return zeros for the file's data.
//
// For the same reason, the state of the rules must be at least as new as the state by which the
// serving replica has collected garbage. The reader must also check that no read of the rules
// themselves has failed, because a missing horizon allows everything.
type Rules struct {
	names      index.Reader
	countsPins bool
	holder     ids.NodeID // whose pins count
}

// RulesOf returns the rules in a state of the namespace. It reads nothing yet.
func RulesOf(names index.Reader) Rules { return Rules{names: names} }

// WithPinsOf returns the rules for a mount, which may go on reading what it has pinned after the
// timestamp has expired. Pins do not protect against a horizon, because a user could otherwise exceed
// any budget by keeping old versions open. Nor do pins protect against a purge.
func (r Rules) WithPinsOf(mount ids.NodeID) Rules {
	return Rules{names: r.names, countsPins: true, holder: mount}
}

// A Need says how much of an inode a reader uses. Each need includes the previous ones.
type Need int

// The needs of readers.
const (
	Path     Need = iota // the permissions, and the entries that HistoricalReader finds
	Metadata             // all attributes and entries, and so also the absence of a name
	Contents             // the bytes of a regular file
)

// A verdict says whether a version exists, or why not.
type verdict int

const (
	readable verdict = iota
	expired
	discarded
	purged
)

func (r Rules) judge(ino ids.Ino, at hlc.Timestamp, need Need) verdict {
	// The visibility must be read first, because r.names may be a live state. Suppose that a snapshot
	// is removed and its scope is dropped between the two reads. In the other order, the snapshot
	// would still preserve the timestamp, and then no scope would hide the inodes outside of its tree.
	visibility := r.Visibility(ino, at)
	switch {
	case r.Expired(ino, at):
		return expired
	case visibility == Invisible, visibility == Traversable && need > Path:
		return discarded
	case need == Contents && r.Purged(ino, at):
		return purged
	}
	return readable
}

// Readable reports whether every replica has what a reader needs of an inode at a timestamp.
func (r Rules) Readable(ino ids.Ino, at hlc.Timestamp, need Need) bool {
	return r.judge(ino, at, need) == readable
}

// Check is like Readable, but returns nil or the reason, which is of kind errs.Stale.
func (r Rules) Check(ino ids.Ino, at hlc.Timestamp, need Need) error {
	switch r.judge(ino, at, need) {
	case expired:
		return ErrNotRetained(at)
	case discarded:
		return ErrDiscarded(ino, at)
	case purged:
		return ErrPurged
	}
	return nil
}

// ErrNotRetained returns the error, of kind errs.Stale, for a read at a timestamp that has expired.
func ErrNotRetained(at hlc.Timestamp) error {
	return errs.New(errs.Stale, "timestamp %v is no longer retained", at)
}

// ErrDiscarded returns the error, of kind errs.Stale, for a read that a horizon or a scope forbids.
func ErrDiscarded(ino ids.Ino, at hlc.Timestamp) error {
	return errs.New(errs.Stale,
		"inode %d at %v was discarded by a budget or a rule, or is outside of a snapshot: see dfs retention", ino, at)
}

// ErrPurged is the error for contents that are purged.
var ErrPurged = errs.New(errs.Stale, "its contents were erased by dfs purge")

// The methods below are the parts of Readable. They serve callers that choose a timestamp, explain
// a refusal or read the current state. None of them alone shows that a historical read is valid.

// Preserves reports whether the policy, a snapshot of any directory, or a pin on all inodes keeps a
// timestamp from expiring.
func (r Rules) Preserves(at hlc.Timestamp) bool { return !r.Expired(0, at) }

// Expired reports whether neither the policy, nor a snapshot, nor a pin on an inode keeps a timestamp.
func (r Rules) Expired(ino ids.Ino, at hlc.Timestamp) bool {
	if at >= windowStart(r.names) || SnapshotAt(r.names, at) != 0 || isRetained(r.names, at) {
		return false
	}
	return !r.countsPins || !Pinned(r.names, r.holder, at, ino)
}

// Purged reports whether a file's contents at a timestamp, or the current ones for hlc.Latest, are
// purged (T14).
func (r Rules) Purged(ino ids.Ino, at hlc.Timestamp) bool {
	return min(at, hlc.Latest-1) < PurgedBefore(r.names, ino)
}

// Visibility describes how much of an inode is readable at a timestamp, given its horizon and the scope
// of a snapshot.
type Visibility int

// The degrees of visibility.
const (
	Intact      Visibility = iota // fully readable
	Traversable                   // a directory's permissions, and the entries that are still known
	Invisible                     // not readable
)

// Visibility returns what horizons and scopes leave of an inode at a timestamp (T12).
func (r Rules) Visibility(ino ids.Ino, at hlc.Timestamp) Visibility {
	v, _ := visibilityAt(r.names, ino, at)
	return v
}

// visibilityAt is Rules.Visibility, and also returns the timestamp at which to read the inode's records.
func visibilityAt(r index.Reader, ino ids.Ino, at hlc.Timestamp) (Visibility, hlc.Timestamp) {
	trimmed := at < GetBudget(r).Cutoff
	if !trimmed && at >= windowStart(r) {
		return Intact, at
	}
	inSnapshot := Invisible // what a snapshot keeps, whatever the horizon
	kept := Intact          // what the policy or a pin keeps, within the horizon
	if hold, ok := HoldAt(r, at); ok {
		inScope := hold.Visibility(r, ino)
		if !hold.Removed {
			inSnapshot = inScope
		}
		if inSnapshot == Intact {
			return Intact, at
		}
		// Only the snapshot has kept this timestamp, so the rows outside of the scope may be gone.
		// A pin makes no difference; see ExpiredPins.
		if !isRetained(r, at) {
			kept = inScope
		}
	}
	if !trimmed {
		return kept, at
	}
	switch h := HorizonOf(r, ino); {
	case at >= h.Before:
		return kept, at
	case inSnapshot == Invisible && at >= h.Stable && isRetained(r, at):
		// The directory's own version is discarded, but the version at the horizon has the same
		// permissions; see Horizon.Stable.
		return Traversable, h.Before
	}
	return inSnapshot, at
}
