package history

import (
	"cmp"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// CheckRetained returns errs.Stale if n's timestamp is no longer readable, and otherwise err. Call
// it after reading, because concurrent garbage collection can make the result inconsistent.
func (h *History) CheckRetained(ctx index.Scope, n Node, err error) error {
	return h.check(ctx, n, retain.Path, err)
}

// CheckContentsRetained is CheckRetained for the bytes of a file.
func (h *History) CheckContentsRetained(ctx index.Scope, n Node, err error) error {
	return h.check(ctx, n, retain.Contents, err)
}

func (h *History) check(ctx index.Scope, n Node, need retain.Need, err error) error {
	if n.Kind != Historical {
		return err
	}
	if !h.store.Colocated(h.store.DataShard(n.Ino)) { // the replica that was read may know a newer policy
		if err := h.awaitNamespace(ctx); err != nil {
			return err
		}
	}
	return cmp.Or(h.checkApplied(ctx, n, need), err)
}

// RecheckRetained is CheckRetained for a result that has passed it before, and is therefore right. Under leases it asks no
// replica, so it may notice up to a second late that the timestamp has expired.
func (h *History) RecheckRetained(ctx index.Scope, n Node) error {
	if n.Kind == Historical && h.isLeased(ctx, n.parentKey()) {
		return h.checkApplied(ctx, n, retain.Path)
	}
	return h.CheckRetained(ctx, n, nil)
}

// checkApplied judges n by what this mount knows of the namespace.
func (h *History) checkApplied(ctx index.Scope, n Node, need retain.Need) error {
	return cmp.Or(h.Pins.rules(ctx, n.At).Check(n.Ino, n.At, need), ctx.ReadErr())
}

// CheckEntriesRetained is CheckRetained for results that depend on all entries of a directory: a
// listing, or that a name did not exist.
func (h *History) CheckEntriesRetained(ctx index.Scope, n Node, err error) error {
	if err == nil || state.KindOf(err) == errs.NotFound {
		return h.check(ctx, n, retain.Metadata, err)
	}
	return h.CheckRetained(ctx, n, err)
}

// ErrDiscarded is the error of a command for a path whose inode is not intact at a timestamp.
func (h *History) ErrDiscarded(ctx index.Scope, path string, ino ids.Ino, at hlc.Timestamp) error {
	err := errs.New(errs.Stale, "%q is no longer retained at %v: a retention rule or a budget has discarded it",
		path, at)
	retained := state.RulesAt(ctx, h.store, at).RetainedFor(h.store.Retained(ctx), ino)
	nearest := retained.First(at)
	if before, ok := retained.Resolve(at); ok && at-before < nearest-at {
		nearest = before
	}
	if nearest >= retain.Erased.Before {
		return hint.Add(err, "see dfs retention")
	}
	return hint.Add(err, "its nearest retained moment is %v", nearest)
}

// CheckNotMissed fails with errs.IO if the namespace may lack changes that applications had seen at a
// timestamp. It must precede the use of any moment that a user has chosen, and follow a read of the
// namespace at that moment or later.
func (h *History) CheckNotMissed(ctx index.Scope, at hlc.Timestamp) error {
	gap, missed := retain.RulesOf(h.store.Applied(ctx, ids.Namespace)).GapAt(at)
	if !missed {
		return nil
	}
	err := errs.New(errs.IO, "the state at %v is unknown: the filesystem was recovered from a replica "+
		"that may have missed the changes between %v and %v", at, gap.After, gap.Before)
	return hint.Add(err, "choose one of those two moments, or any before or after them")
}
