package retain

import (
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Rules decides whether a version still exists. Readers ask Readable or Check. Garbage collection
// asks Keeps of the Filter, which accepts every row that a reader may use (RK1). The other
// methods answer different questions, which the package documentation lists.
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
	if recent, trimmed := isRecent(r.names, at); !recent {
		// The visibility must be read first, because r.names may be a live state. Suppose that a
		// snapshot is removed and its scope is dropped between the two reads. In the other order, the
		// snapshot would still preserve the timestamp, and then no scope would hide the inodes outside
		// of its tree.
		v, _ := olderVisibility(r.names, ino, at, trimmed)
		switch {
		case r.hasExpired(ino, at):
			return expired
		case v == invisible, v == traversable && need > Path:
			return discarded
		}
	}
	if need == Contents && r.Purged(ino, at) {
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
		return errs.New(errs.Stale,
			"inode %d at %v was discarded by a budget or a rule, or is outside of a snapshot: see dfs retention",
			ino, at)
	case purged:
		return ErrPurged
	}
	return nil
}

// ErrNotRetained returns the error, of kind errs.Stale, for a read at a timestamp that has expired.
func ErrNotRetained(at hlc.Timestamp) error {
	return errs.New(errs.Stale, "timestamp %v is no longer retained", at)
}

// ErrPurged is the error for contents that are purged.
var ErrPurged = errs.New(errs.Stale, "its contents were erased by dfs purge")

// Overtaken reports whether garbage collection may have overtaken a reader of the live filesystem,
// and deleted rows of an inode that were replaced during the read. at is the timestamp of the state
// that was read. Unless that state is still current, the reader should start again from a newer one.
//
// It does not matter when the read began, or whether any history has expired since. If the clock of
// the inode's group is behind, a row may be replaced at a timestamp that has expired already.
//
// A purge erases even current contents, so a newer state does not help. A reader of bytes also asks
// Purged.
func (r Rules) Overtaken(ino ids.Ino, at hlc.Timestamp) bool {
	if !r.PreservesAllSince(at) {
		return true
	}
	return at < GetBudget(r.names).Cutoff && at < HorizonOf(r.names, ino).Before
}

// Preserves reports whether the policy, a snapshot of any directory, or a pin on all inodes keeps a
// timestamp from expiring. It is for callers that choose or pin a timestamp before they know which
// inodes they will read. It does not show that any inode is Readable.
func (r Rules) Preserves(at hlc.Timestamp) bool { return !r.hasExpired(0, at) }

// PreservesAllSince reports whether the policy keeps a timestamp and every later timestamp. It is for
// callers that follow each operation, such as the change feed. A snapshot does not help them.
func (r Rules) PreservesAllSince(at hlc.Timestamp) bool { return at >= windowStart(r.names) }

// hasExpired reports whether neither the policy, nor a snapshot, nor a pin on an inode keeps a timestamp.
func (r Rules) hasExpired(ino ids.Ino, at hlc.Timestamp) bool {
	if r.PreservesAllSince(at) || SnapshotAt(r.names, at) != 0 || isRetained(r.names, at) {
		return false
	}
	return !r.countsPins || !Pinned(r.names, r.holder, at, ino)
}

// Purged reports whether a file's contents at a timestamp, or the current ones for hlc.Latest, are
// purged (T14). Readable includes this rule. Purged is for readers of current contents, which
// nothing else takes away, and for callers that treat erased data differently from expired data. For
// example, a restore leaves a purged file out, but fails for an expired file.
func (r Rules) Purged(ino ids.Ino, at hlc.Timestamp) bool {
	return min(at, hlc.Latest-1) < purgedBefore(r.names, ino)
}

// visibility describes how much of an inode is readable at a timestamp, given its horizon and the scope
// of a snapshot.
type visibility int

// The degrees of visibility.
const (
	intact      visibility = iota // fully readable
	traversable                   // a directory's permissions, and the entries that are still known
	invisible                     // not readable
)

// isRecent reports whether a timestamp is so new that every inode is intact, as is usual. trimmed
// says that some inode may have a later horizon.
func isRecent(r index.Reader, at hlc.Timestamp) (recent, trimmed bool) {
	trimmed = at < GetBudget(r).Cutoff
	return !trimmed && at >= windowStart(r), trimmed
}

// visibilityAt returns what horizons and scopes leave of an inode at a timestamp (T12), and the
// timestamp at which to read the inode's records.
func visibilityAt(r index.Reader, ino ids.Ino, at hlc.Timestamp) (visibility, hlc.Timestamp) {
	recent, trimmed := isRecent(r, at)
	if recent {
		return intact, at
	}
	return olderVisibility(r, ino, at, trimmed)
}

// olderVisibility is visibilityAt for a timestamp that is not recent.
func olderVisibility(r index.Reader, ino ids.Ino, at hlc.Timestamp, trimmed bool) (visibility, hlc.Timestamp) {
	inSnapshot := invisible // what a snapshot keeps, whatever the horizon
	kept := intact          // what the policy or a pin keeps, within the horizon
	if hold, ok := HoldAt(r, at); ok {
		inScope := hold.visibility(r, ino)
		if !hold.Removed {
			inSnapshot = inScope
		}
		if inSnapshot == intact {
			return intact, at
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
	case inSnapshot == invisible && at >= h.Stable && isRetained(r, at):
		// The directory's own version is discarded, but the version at the horizon has the same
		// permissions; see Horizon.Stable.
		return traversable, h.Before
	}
	return inSnapshot, at
}
