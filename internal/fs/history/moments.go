package history

import (
	"cmp"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// Present returns a timestamp that follows every completed operation on the namespace.
func (h *History) Present(ctx index.Scope) (hlc.Timestamp, error) {
	r, err := h.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return 0, err
	}
	now := h.store.Physical()
	if at := index.TimestampOf(r); at != hlc.Latest {
		now = max(now, at)
	}
	return now, nil
}

// Earliest returns the first of the retained timestamps at which the root of the mount existed.
func (h *History) Earliest(ctx index.Scope, retained retention.Retained) hlc.Timestamp {
	root, _ := namespace.Stat(h.store.Applied(ctx, ids.Namespace), h.root)
	return retained.First(hlc.Timestamp(root.Btime))
}

// ParseTime returns the timestamp that follows "@t=" in a live directory, whether or not it is retained.
// A time without a zone is in the given one, or in that of the mount if zone is nil.
func (h *History) ParseTime(
	ctx index.Scope, dir ids.Ino, text string, zone *time.Location, now hlc.Timestamp,
) (hlc.Timestamp, error) {
	if s, err := h.findSnapshot(ctx, dir, "", text); text != "" && state.KindOf(err) != errs.NotFound {
		return s.At, err
	}
	if text == "" || text == "now" {
		return now, nil
	}
	zone = cmp.Or(zone, h.zone)
	spec, err := parseSpec(text, zone)
	if p, _, _ := parseTimeTravelName(timePrefix+text, zone); p.anchored {
		return p.spec.At, nil
	}
	switch {
	case err != nil:
		return 0, hint.Add(errs.New(errs.Invalid, "%q is neither a snapshot nor a time: it %v", text, err), specForms)
	case spec.Version != 0:
		return h.store.TimeOf(ctx, spec.Version)
	}
	return h.timestampOf(spec, text, zone)
}

// CheckMoment fails with errs.Future, errs.BeforeBeginning or errs.IO unless the mount can show a
// timestamp. Call it again after reading, because garbage collection may have run meanwhile. The
// caller must also check each inode (state.Reader.CheckReadable): a snapshot may retain just one tree.
func (h *History) CheckMoment(ctx index.Scope, at hlc.Timestamp) error {
	now, err := h.Present(ctx)
	if err != nil {
		return err
	}
	if at > now { // a node with a faster clock may have stamped it
		if _, err := h.reads.AsOf(ctx, ids.Namespace, at); state.KindOf(err) == errs.Future {
			return hint.Add(errs.New(errs.Future, "%v is in the future", at), "it is now %v", now)
		}
	}
	retained := h.store.Retained(ctx)
	if state.RulesAt(ctx, h.store, at).Preserves(at) {
		retained = retained.With(at)
	}
	earliest := h.Earliest(ctx, retained)
	if at < earliest {
		return hint.Add(errs.New(errs.BeforeBeginning, "%v is not retained: history begins later", at),
			"the nearest retained moment is %v", earliest)
	}
	if retained.Has(at) {
		return h.CheckNotMissed(ctx, at)
	}
	nearest, _ := retained.Resolve(at)
	other := retained.First(at)
	if other-at < at-nearest {
		nearest, other = other, nearest
	}
	return hint.Add(errs.New(errs.BeforeBeginning, "%v is no longer retained", at),
		"the nearest retained moment is %v, and on the other side %v", nearest, other)
}
