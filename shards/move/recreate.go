package move

import (
	"context"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/wire"
)

// Recreate stands in for Move if the source is lost for good. m.To keeps each complete copy that an
// earlier attempt has left. For the other subgroups, Recreate gives m.To an empty copy, and tells
// the application of the loss with a group.Rewind. mark returns the argument of that step. Recreate
// may be repeated.
//
// The caller must be certain that no replica of m.From will ever serve again, because the source is
// not sealed. Recreate fails with ErrMustRevert rather than start subgroup 0 empty: without
// subgroup 0, the other subgroups have no meaning.
func (mv Mover) Recreate(ctx context.Context, m Spec, mark func(context.Context) (uint64, error)) error {
	attempt, err := mv.newAttempt(ctx, m.To)
	if err != nil {
		return err
	}
	var empty []ids.Subgroup
	for _, sub := range m.Shards {
		complete, err := mv.begin(ctx, m, sub, attempt)
		switch {
		case err != nil:
			return err
		case !complete && sub == ids.Namespace:
			return errs.Wrap(errs.NotFound, ErrMustRevert, "group %d has no complete copy of subgroup %d", m.To, sub)
		case !complete:
			empty = append(empty, sub)
		}
	}
	if len(empty) > 0 {
		seq, err := mark(ctx)
		if err != nil {
			return err
		}
		rewind := group.Step{Action: group.Rewind, Move: m.ID, Attempt: attempt, Seq: seq}
		if err := mv.stepDurably(ctx, m.To, empty, func(ids.Subgroup) group.Step { return rewind }); err != nil {
			return err
		}
	}
	return mv.stepDurably(ctx, m.To, m.Shards, func(ids.Subgroup) group.Step {
		return group.Step{Action: group.Complete, Move: m.ID, Attempt: attempt}
	})
}

// Rewind prepares to revert a move whose destination may have served the subgroups already. The
// sealed copies in m.From lack the changes that m.To has accepted. Rewind tells the application in
// m.From of that loss (group.Rewind), and waits until the steps are durable. marks returns the
// step's argument for each of m.Shards.
//
// revived is the mark of the last Revive, or 0. That Revive may have reached only m.To, so Rewind
// repeats it in m.From. Rewind fails with errs.Stale after Unseal.
func (mv Mover) Rewind(ctx context.Context, m Spec, marks func(ids.Subgroup) uint64, revived uint64) error {
	err := mv.stepDurably(ctx, m.From, m.Shards, func(sub ids.Subgroup) group.Step {
		return group.Step{Action: group.Rewind, Move: m.ID, Attempt: 1, Seq: marks(sub)}
	})
	if err != nil || revived == 0 {
		return err
	}
	return mv.stepDurably(ctx, m.From, m.Shards, func(ids.Subgroup) group.Step {
		return group.Step{Action: group.Revive, Move: m.ID, Seq: revived}
	})
}

// Revive tells the application in each of subs that subgroup 0 has been rewound (group.Revive), and
// waits until the steps are durable. Revive keeps trying beyond router.Config.Timeout.
func (mv Mover) Revive(ctx context.Context, subs []ids.Subgroup, mark uint64) error {
	step := group.Step{Action: group.Revive, Seq: mark}
	for len(subs) > 0 {
		g, _ := mv.Router.Locate(subs[0])
		owner := mv.Router.Direct(g)
		err := owner.Durably(ctx, func() (*wire.Response, error) {
			return owner.Control(ctx, subs[0], step.Encode(), nil, true)
		})
		switch errs.KindOf(err) {
		case errs.OK:
			subs = subs[1:]
		case errs.Moved, errs.IO:
			err = mv.Scheduler.Sleep(ctx, router.TickInterval)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
