package router

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

// Recreate stands in for Move if the source is lost for good. It gives m.To an empty copy of each
// subgroup of which an earlier attempt has not left a complete one, and tells the application of that
// loss (group.Rewind). mark is its argument. The caller must be certain that no replica of m.From
// will ever serve again. Recreate may be repeated. It fails with ErrMustRevert rather than start
// subgroup 0 empty, without which the other subgroups have no meaning.
func (r *Router) Recreate(ctx context.Context, m Move, mark func(context.Context) (uint64, error)) error {
	attempt, err := r.newAttempt(ctx, m.To)
	if err != nil {
		return err
	}
	var empty []ids.Subgroup
	for _, sub := range m.Shards {
		complete, err := r.begin(ctx, m, sub, attempt)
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
		if err := r.stepDurably(ctx, m.To, empty, func(ids.Subgroup) group.Step { return rewind }); err != nil {
			return err
		}
	}
	return r.stepDurably(ctx, m.To, m.Shards, func(ids.Subgroup) group.Step {
		return group.Step{Action: group.Complete, Move: m.ID, Attempt: attempt}
	})
}

// Rewind tells m.From that a subgroup which it has sealed has lost the changes that m.To has accepted
// since (group.Rewind), and waits until that is durable. marks returns the argument for each of
// m.Shards. Unless revived is 0, Rewind also repeats the last Revive, which only m.To may have got.
// Rewind fails with errs.Stale after Unseal.
func (r *Router) Rewind(ctx context.Context, m Move, marks func(ids.Subgroup) uint64, revived uint64) error {
	err := r.stepDurably(ctx, m.From, m.Shards, func(sub ids.Subgroup) group.Step {
		return group.Step{Action: group.Rewind, Move: m.ID, Attempt: 1, Seq: marks(sub)}
	})
	if err != nil || revived == 0 {
		return err
	}
	return r.stepDurably(ctx, m.From, m.Shards, func(ids.Subgroup) group.Step {
		return group.Step{Action: group.Revive, Move: m.ID, Seq: revived}
	})
}

// Revive submits a group.Revive to the owner of each of subs, and waits until all are durable. It
// outlasts Config.Timeout.
func (r *Router) Revive(ctx context.Context, subs []ids.Subgroup, mark uint64) error {
	step := group.Step{Action: group.Revive, Seq: mark}
	for len(subs) > 0 {
		g, _ := r.Locate(subs[0])
		err := r.durably(ctx, g, func() (*response, error) { return r.control(ctx, g, subs[0], step.Encode(), nil, true) })
		switch errs.KindOf(err) {
		case errs.OK:
			subs = subs[1:]
		case errs.Moved, errs.IO:
			err = r.pause(ctx)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// ReadDurable is like ReadLatest, for a state that no crash can take back.
func (r *Router) ReadDurable(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	state, err := r.ReadLatest(ctx, sub)
	if err != nil {
		return nil, err
	}
	if at := index.TimestampOf(state); at > 0 {
		_, err = r.ReadAt(ctx, sub, at)
	}
	return state, err
}
