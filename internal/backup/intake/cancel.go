package intake

import (
	"bytes"
	"context"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/placement"
)

// Cancel calls off a restore, and returns when the cluster serves an empty filesystem (control.CancelRestore). It
// fails with errs.NotFound if there is no restore, and with errs.Exists if the restore has all its data.
func (in *Intake) Cancel(ctx context.Context) error {
	// Canceling replaces all subgroups with empty copies. Until the subgroups are sealed and found
	// unused, they may have a user's files, which that would delete (BI1).
	_, err := in.await(ctx, "all groups have stopped serving", func(l placement.Layout) bool {
		return l.Restore.Phase != placement.Sealing && l.Restore.Phase != placement.Reverting
	})
	if err != nil {
		return err
	}
	var move uint64
	err = in.update(ctx, func(l *placement.Layout) error {
		switch l.Restore.Phase {
		case placement.Copying:
			supersede(l, placement.Canceled)
		case placement.Canceled:
		case placement.Activating:
			return errs.New(errs.Exists, "it is too late to call off the restore")
		default:
			return errs.New(errs.NotFound, "there is no restore to call off")
		}
		move = l.Restore.Move
		return nil
	})
	if err != nil {
		return err
	}
	_, err = in.await(ctx, "all groups serve", func(l placement.Layout) bool { return l.Restore.Move != move })
	return err
}

// empty gives all groups complete copies of the subgroups of a new filesystem. It may be repeated.
func (in *Intake) empty(ctx context.Context, l placement.Layout) error {
	rows, err := newNamespace(in.Router.Format(), in.Root, l.Born)
	if err != nil {
		return err
	}
	return eachGroup(l, func(m move.Spec) error {
		err := in.mover().BeginImports(ctx, m)
		if err == nil && slices.Contains(m.Shards, ids.Namespace) {
			err = in.mover().ImportSeed(ctx, m, ids.Namespace, rows)
		}
		if err != nil {
			return err
		}
		return in.mover().CompleteImports(ctx, m, func(sub ids.Subgroup) uint64 {
			if sub == ids.Namespace {
				return 1
			}
			return 0
		})
	})
}

// newNamespace returns the rows of a namespace that has only its root directory.
func newNamespace(f dataformat.Format, root namespace.Init, born hlc.Timestamp) (rows []group.Row, _ error) {
	x := index.New(index.NewMem(), index.Config{})
	defer x.Close()
	tx := x.Begin()
	namespace.Apply(f, tx.Writer(ids.Namespace, born), born, root.Encode()) // cannot fail
	err := tx.Commit()
	x.At(ids.Namespace, hlc.Latest).Scan(nil, nil, func(key, value []byte) bool {
		rows = append(rows, group.Row{Key: bytes.Clone(key), Value: bytes.Clone(value), Since: born})
		return true
	})
	return rows, err
}
