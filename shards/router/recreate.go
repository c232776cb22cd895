package router

import (
	"context"

	"dfs/internal/errs"
	"dfs/shards/group"
)

// Recreate completes a move whose source is lost for good: m.To becomes the owner of the subgroups,
// which are empty unless an earlier attempt of m has activated them. The caller must be certain
// that no replica of m.From will ever serve again. Recreate may be repeated.
func (r *Router) Recreate(ctx context.Context, m Move) error {
	p, err := r.control(ctx, m.To, 0, group.Fence{}.Encode(), nil, true) // its timestamp orders the attempts
	if err != nil {
		return err
	}
	attempt := uint64(p.at)
	for _, sub := range m.Shards {
		step := func(action group.Action) error {
			s := group.Step{Action: action, Move: m.ID, Attempt: attempt}
			_, err := r.control(ctx, m.To, sub, s.Encode(), nil, true)
			return err
		}
		_, err := r.drop(ctx, m.To, sub, m.ID, attempt)
		if err == nil {
			err = step(group.Begin)
		}
		if err == nil {
			err = step(group.Activate)
		}
		if err != nil && errs.KindOf(err) != errs.Exists {
			return errs.Wrap(errs.KindOf(err), err, "recreate subgroup %d in group %d", sub, m.To)
		}
	}
	return r.confirm(ctx, m)
}
