package history

import (
	"cmp"

	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// CheckRetained returns errs.Stale if n's timestamp is no longer readable, and otherwise err. Call
// it after reading, because concurrent garbage collection can make the result inconsistent.
func (h *History) CheckRetained(ctx index.Scope, n Node, err error) error {
	if n.Kind != Historical {
		return err
	}
	if !h.store.Colocated(h.store.DataShard(n.Ino)) { // the replica that was read may know a newer policy
		if err := h.awaitNamespace(ctx); err != nil {
			return err
		}
	}
	return h.checkApplied(ctx, n, err)
}

// RecheckRetained is CheckRetained for a result that has passed it before, and is therefore right. Under leases it asks no
// replica, so it may notice up to a second late that the timestamp has expired.
func (h *History) RecheckRetained(ctx index.Scope, n Node) error {
	if n.Kind == Historical && h.isLeased(ctx, n.parentKey()) {
		return h.checkApplied(ctx, n, nil)
	}
	return h.CheckRetained(ctx, n, nil)
}

// checkApplied is CheckRetained by what this mount knows of the namespace.
func (h *History) checkApplied(ctx index.Scope, n Node, err error) error {
	// This comes first because the scope of a removed snapshot is dropped, and then hides nothing.
	thinned := h.reads.CheckThinned(ctx, n.Ino, n.At, namespace.Traversable)
	if !h.Pins.has(ctx, n.At, n.Ino) {
		return ErrNotRetained(n.At)
	}
	return cmp.Or(thinned, err)
}

// CheckEntriesRetained is CheckRetained for results that depend on all entries of a directory: a
// listing, or that a name did not exist.
func (h *History) CheckEntriesRetained(ctx index.Scope, n Node, err error) error {
	err = h.CheckRetained(ctx, n, err)
	if n.Kind == Historical && (err == nil || vfs.KindOf(err) == errs.NotFound) {
		err = cmp.Or(h.reads.CheckThinned(ctx, n.Ino, n.At, namespace.Intact), err)
	}
	return err
}

// ErrDiscarded is the error of a command for a path whose inode is not intact at a timestamp.
func (h *History) ErrDiscarded(ctx index.Scope, path string, ino ids.Ino, at hlc.Timestamp) error {
	err := errs.New(errs.Stale, "%q is no longer retained at %v: a retention rule or a budget has discarded it",
		path, at)
	retained := namespace.RetainedFor(vfs.RulesAt(ctx, h.store, at), h.store.Retained(ctx), ino)
	nearest := retained.First(at)
	if before, ok := retained.Resolve(at); ok && at-before < nearest-at {
		nearest = before
	}
	if nearest >= namespace.Erased.Before {
		return hint.Add(err, "see dfs retention")
	}
	return hint.Add(err, "its nearest retained moment is %v", nearest)
}

// CheckNotMissed fails with errs.IO if the namespace may lack changes that applications had seen at a
// timestamp. It must precede the use of any moment that a user has chosen, and follow a read of the
// namespace at that moment or later.
func (h *History) CheckNotMissed(ctx index.Scope, at hlc.Timestamp) error {
	gap, missed := namespace.GapAt(h.store.Applied(ctx, ids.Namespace), at)
	if !missed {
		return nil
	}
	err := errs.New(errs.IO, "the state at %v is unknown: the filesystem was recovered from a replica "+
		"that may have missed the changes between %v and %v", at, gap.After, gap.Before)
	return hint.Add(err, "choose one of those two moments, or any before or after them")
}

// ErrNotRetained returns the error, of kind errs.Stale, for a read at a timestamp that has expired.
func ErrNotRetained(at hlc.Timestamp) error {
	return errs.New(errs.Stale, "timestamp %v is no longer retained", at)
}
