package fusefs

import (
	"cmp"
	"context"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// checkThinned fails with errs.Stale if a history budget has left less than need of an inode at a
// timestamp. Callers check after reading. Pins do not protect against thinning, because a user
// could otherwise exceed any budget by keeping old versions open.
func (sr *stateReader) checkThinned(ino ids.Ino, at hlc.Timestamp, need namespace.Visibility) error {
	if namespace.VisibilityAt(sr.store.Applied(ids.Namespace), ino, at) <= need {
		return nil
	}
	return errs.New(errs.Stale, "inode %d at %v was discarded by a budget or a rule: see dfs retention", ino, at)
}

// errDiscarded is the error of a command for a path whose inode is not intact at a timestamp.
func (f *filesystem) errDiscarded(path string, ino ids.Ino, at hlc.Timestamp) error {
	err := errs.New(errs.Stale, "%q is no longer retained at %v: a retention rule or a budget has discarded it", path, at)
	retained := namespace.RetainedFor(f.store.Applied(ids.Namespace), f.store.Retained(), ino)
	nearest := retained.First(at)
	if before, ok := retained.Resolve(at); ok && at-before < nearest-at {
		nearest = before
	}
	if nearest >= namespace.Erased.Before {
		return hint.Add(err, "see dfs retention")
	}
	return hint.Add(err, "its nearest retained moment is %v", nearest)
}

// intact reports whether no history budget has affected an inode at a timestamp.
func (sr *stateReader) intact(ino ids.Ino, at hlc.Timestamp) bool {
	return sr.checkThinned(ino, at, namespace.Intact) == nil
}

// checkEntriesRetained is checkRetained for results that depend on all entries of a directory: a
// listing, or that a name did not exist.
func (h *history) checkEntriesRetained(ctx context.Context, n *node, err error) error {
	err = h.checkRetained(ctx, n, err)
	if n.kind == kindHistorical && (err == nil || kindOf(err) == errs.NotFound) {
		err = cmp.Or(h.reads.checkThinned(n.ino, n.at, namespace.Intact), err)
	}
	return err
}

// readable narrows the retained timestamps to those at which history budgets have left a binding
// readable.
func (t nameBinding) readable(store Replica, retained retention.Retained) retention.Retained {
	return namespace.RetainedForEntry(store.Applied(ids.Namespace), retained, t.dir, t.ino, t.until)
}

// loadRefusals makes mayChange check each handle if a producer was refused before the mount began.
// A remote namespace reports a refusal only after such a check.
func (f *filesystem) loadRefusals() {
	if !f.store.Local() {
		f.ruleChanges.Add(1)
		return
	}
	namespace.Producers(f.store.Applied(ids.Namespace), func(_ namespace.Producer, s namespace.ProducerState) {
		if s.Refused {
			f.ruleChanges.Add(1)
		}
	})
}
