package fusefs

import (
	"cmp"
	"context"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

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

// checkEntriesRetained is checkRetained for results that depend on all entries of a directory: a
// listing, or that a name did not exist.
func (h *history) checkEntriesRetained(ctx context.Context, n *node, err error) error {
	err = h.checkRetained(ctx, n, err)
	if n.kind == kindHistorical && (err == nil || vfs.KindOf(err) == errs.NotFound) {
		err = cmp.Or(h.reads.CheckThinned(n.ino, n.at, namespace.Intact), err)
	}
	return err
}

// readable narrows the retained timestamps to those at which history budgets have left a binding
// readable.
func (t nameBinding) readable(store vfs.Replica, retained retention.Retained) retention.Retained {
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
