package router

import (
	"context"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/shards/group"
)

// Recreate stands in for Move if the source is lost for good. It gives m.To an empty copy of each
// subgroup of which an earlier attempt has not left a complete one. The caller must be certain that
// no replica of m.From will ever serve again. Recreate may be repeated. It fails with ErrMustRevert
// rather than start subgroup 0 empty, without which the other subgroups have no meaning.
func (r *Router) Recreate(ctx context.Context, m Move) error {
	attempt, err := r.newAttempt(ctx, m.To)
	if err != nil {
		return err
	}
	for _, sub := range m.Shards {
		complete, err := r.begin(ctx, m, sub, attempt)
		switch {
		case err != nil:
			return err
		case !complete && sub == ids.Namespace:
			return errs.Wrap(errs.NotFound, ErrMustRevert, "group %d has no complete copy of subgroup %d", m.To, sub)
		}
	}
	return r.stepDurably(ctx, m.To, m.Shards, func(ids.Subgroup) group.Step {
		return group.Step{Action: group.Complete, Move: m.ID, Attempt: attempt}
	})
}
