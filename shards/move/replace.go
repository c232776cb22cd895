package move

import (
	"context"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// The restore of a backup replaces subgroups in the groups that own them. A group sees a restore as
// two moves. The first move takes the subgroups away (Seal, DiscardAll). The second move brings
// them from outside the cluster (BeginImports, Import, CompleteImports and Activate). In each Spec,
// From and To are the same group.

// ImportAttempt is the group.Step.Attempt of the imports of a restore. It is constant, because a
// restore that starts again uses a new move.
const ImportAttempt = 1

// Seal makes m.From stop serving the subgroups, and waits until that is durable. It may be repeated.
func (mv Mover) Seal(ctx context.Context, m Spec) error {
	return mv.stepDurably(ctx, m.From, m.Shards, m.stepFor(group.Seal))
}

// DiscardAll deletes the rows of m.Shards in m.From, which must not be serving those subgroups, and
// waits until the deletion is durable. The group then refuses the imports of this move and of all
// earlier moves.
func (mv Mover) DiscardAll(ctx context.Context, m Spec) error {
	return mv.Router.Direct(m.From).Durably(ctx, func() (last *wire.Response, err error) {
		for i := 0; i < len(m.Shards) && err == nil; i++ {
			last, err = mv.drop(ctx, m.From, m.Shards[i], group.Step{Action: group.Discard, Move: m.ID})
		}
		return last, err
	})
}

// BeginImports deletes the rows of m.Shards in m.To, which must not be serving those subgroups, and
// prepares the group for Import.
func (mv Mover) BeginImports(ctx context.Context, m Spec) error {
	for _, sub := range m.Shards {
		if _, err := mv.begin(ctx, m, sub, ImportAttempt); err != nil {
			return err
		}
	}
	return nil
}

// Import submits an encoded group.Import with its data. It may be repeated. It fails with errs.Stale if a later
// move has begun or a crash has undone an earlier import, and with errs.NoSpace.
func (mv Mover) Import(ctx context.Context, g ids.Group, sub ids.Subgroup, step, data []byte) error {
	if !group.IsImport(step) {
		return errs.New(errs.Invalid, "the operation is not an import")
	}
	_, err := mv.Router.Direct(g).Control(ctx, sub, step, data, false)
	return err
}

// ImportSeed submits a few rows as the first import of a subgroup. Unlike Import, it works on a full disk.
func (mv Mover) ImportSeed(ctx context.Context, m Spec, sub ids.Subgroup, rows []group.Row) error {
	step := group.Step{Action: group.Import, Move: m.ID, Attempt: ImportAttempt, Rows: rows}
	_, err := mv.Router.Direct(m.To).Control(ctx, sub, step.Encode(), nil, true)
	return err
}

// CompleteImports checks that each subgroup has had as many imports as given, and waits until they are durable.
// It fails with errs.Stale otherwise.
func (mv Mover) CompleteImports(ctx context.Context, m Spec, imports func(ids.Subgroup) uint64) error {
	return mv.stepDurably(ctx, m.To, m.Shards, func(sub ids.Subgroup) group.Step {
		return group.Step{Action: group.Complete, Move: m.ID, Attempt: ImportAttempt, Seq: imports(sub)}
	})
}

// Stamp returns a new timestamp of a group. All later operations of the router are stamped later still.
func (mv Mover) Stamp(ctx context.Context, g ids.Group) (hlc.Timestamp, error) {
	p, err := mv.Router.Direct(g).Control(ctx, 0, group.Fence{}.Encode(), nil, true) // any operation will do
	if err != nil {
		return 0, err
	}
	return p.At, nil
}
