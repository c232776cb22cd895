package fusefs

import (
	"cmp"
	"context"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/retention"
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
