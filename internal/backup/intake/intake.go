package intake

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/shards/remote"
	"dfs/shards/router"
)

// pollPeriod is how often a node checks during a restore whether it has become the leader, or tries a step again.
const pollPeriod = 500 * time.Millisecond

// An Intake is a node's part in a restore. All fields are required. It is safe for concurrent use.
type Intake struct {
	Shards    int // number of data shards
	Registry  *registry.Client
	Router    *router.Router
	IsLeader  func() bool // reports whether this node leads the root group
	HasBackup func() bool // reports whether the cluster writes a backup of its own
	Logger    *slog.Logger
}

var (
	errNotEmpty = hint.Add(errs.New(errs.NotEmpty, "the cluster is not empty: it has or had files, snapshots or objects"),
		"restore into a new cluster, or take files out of the backup with: dfs backup get")
	errSuperseded = errs.New(errs.Stale, "another restore has begun")
)

// Register adds the method of the package to the router.
func (in *Intake) Register() { unusedMethod.Handle(in.Router, serveUnused) }

// Restoring reports whether a restore has begun and not finished. It does not block.
func (in *Intake) Restoring() bool {
	l, _ := in.layout()
	return l.Restore.Move != 0
}

func (in *Intake) layout() (placement.Layout, <-chan struct{}) {
	snapshot, changed := in.Registry.Snapshot()
	l, _ := registry.Get[placement.Layout](snapshot, placement.LayoutKey)
	return l, changed
}

func (in *Intake) update(ctx context.Context, fn func(*placement.Layout) error) error {
	return registry.Update(ctx, in.Registry, placement.LayoutKey, func(l *placement.Layout) (*placement.Layout, error) {
		if l == nil {
			l = new(placement.Layout)
		}
		return l, fn(l)
	})
}

// await returns the first layout from now on that satisfies a condition. what describes that for an error.
func (in *Intake) await(ctx context.Context, what string, ok func(placement.Layout) bool) (placement.Layout, error) {
	if _, err := in.Registry.Refresh(ctx); err != nil {
		return placement.Layout{}, err
	}
	for {
		l, changed := in.layout()
		if ok(l) {
			return l, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return l, hint.Add(errs.New(errs.Unavailable, "timed out waiting until %s", what), "see: dfs status")
		}
	}
}

// eachGroup calls fn for the move that replaces the subgroups of each group.
func eachGroup(l placement.Layout, fn func(router.Move) error) error {
	for _, g := range l.Groups {
		if subs := l.Owned(g.ID); len(subs) > 0 {
			if err := fn(router.Move{ID: l.Restore.Move, From: g.ID, To: g.ID, Shards: subs}); err != nil {
				return err
			}
		}
	}
	return nil
}

// Check fails unless the cluster can receive a backup with a number of shards, or with any if that is 0. It
// returns the time of the cluster, and changes nothing (control.CheckRestore).
func (in *Intake) Check(ctx context.Context, shards int) (hlc.Timestamp, error) {
	l, err := in.await(ctx, "the shards have stopped moving", func(l placement.Layout) bool {
		return l.Planned() && len(l.Moves) == 0 && (l.Restore.Move == 0 || l.Restore.Phase == placement.Copying)
	})
	switch {
	case err != nil:
		return 0, err
	case shards != in.Shards && shards != 0:
		return 0, hint.Add(errs.New(errs.Invalid, "the backup has %d shards, and the cluster has %d", shards, in.Shards),
			"create the cluster with --shards %d", shards)
	case l.Restore.Move == 0:
		if err := in.checkUnused(ctx, l, group.Owned); err != nil {
			return 0, err
		}
	}
	if in.HasBackup() {
		return 0, hint.Add(errs.New(errs.NotEmpty, "the cluster writes a backup of its own"),
			"end that with dfs backup stop, and start it again after the restore")
	}
	return in.Router.Stamp(ctx, l.OwnerOf(ids.Namespace))
}

// Begin makes the cluster stop serving, and prepares it for imports (control.BeginRestore). It supersedes an
// earlier restore that has not finished.
func (in *Intake) Begin(ctx context.Context, shards int) (plan control.RestorePlan, err error) {
	if _, err := in.Check(ctx, shards); err != nil {
		return plan, err
	}
	var l placement.Layout
	err = in.update(ctx, func(l *placement.Layout) error {
		if len(l.Moves) > 0 {
			return hint.Add(errs.New(errs.Busy, "shards are moving"), "try again when dfs status shows no rebalancing")
		}
		if l.Restore.Move == 0 {
			l.LastMove++
			l.Restore = placement.Restore{Move: l.LastMove, Phase: placement.Sealing}
		}
		return nil
	})
	if err == nil {
		_, err = in.await(ctx, "all groups have stopped serving", func(l placement.Layout) bool {
			return l.Restore.Move == 0 || l.Restore.Phase == placement.Copying
		})
	}
	if err == nil {
		err = in.update(ctx, func(latest *placement.Layout) error {
			if latest.Restore.Phase != placement.Copying {
				return errNotEmpty
			}
			latest.LastMove++ // so that no subgroup keeps a complete copy from an earlier attempt (BI2)
			latest.Restore.Move = latest.LastMove
			l = *latest
			return nil
		})
	}
	if err == nil {
		err = eachGroup(l, func(m router.Move) error { return in.Router.BeginImports(ctx, m) })
	}
	if errs.KindOf(err) == errs.Stale {
		err = hint.Add(err, "unless another restore is running, a group has lost its replicas: create the cluster again")
	}
	return control.RestorePlan{Move: l.Restore.Move, Owner: l.Owner}, err
}

// Import adds rows and data to a subgroup (control.Import).
func (in *Intake) Import(ctx context.Context, req control.ImportRequest) error {
	switch err := in.Router.Import(ctx, req.Group, req.Sub, req.Step, req.Data); errs.KindOf(err) {
	case errs.Stale:
		return errs.New(errs.Stale, "group %d has lost a part of the restore in a crash, or another restore has begun",
			req.Group)
	case errs.NoSpace:
		return errs.New(errs.NoSpace, "the disks of group %d are too small for the backup", req.Group)
	default:
		return err
	}
}

// Finish makes the cluster serve what was imported (control.FinishRestore).
func (in *Intake) Finish(ctx context.Context, req control.FinishRestoreRequest) error {
	_, err := in.Registry.Refresh(ctx)
	l, _ := in.layout()
	if err == nil && (l.Restore.Move != req.Move || len(req.Imports) != len(l.Owner)) {
		err = errSuperseded
	}
	if err == nil {
		err = eachGroup(l, func(m router.Move) error {
			return in.Router.CompleteImports(ctx, m, func(sub ids.Subgroup) uint64 { return req.Imports[sub] })
		})
	}
	if err == nil {
		err = in.update(ctx, func(l *placement.Layout) error {
			if l.Restore.Move != req.Move {
				return errSuperseded
			}
			// The logs have no operations for the change feed from before now.
			l.Restore.Phase, l.Born, l.Forgotten = placement.Activating, min(l.Born, req.Born), in.Router.Clock()
			return nil
		})
	}
	if err == nil {
		_, err = in.await(ctx, "all groups serve", func(l placement.Layout) bool { return l.Restore.Move != req.Move })
	}
	return err
}

// Run takes the steps of a restore that need no command while this node leads the root group, until ctx ends.
func (in *Intake) Run(ctx context.Context) {
	for ctx.Err() == nil {
		l, changed := in.layout()
		var poll <-chan time.Time
		if l.Restore.Move != 0 && l.Restore.Phase != placement.Copying {
			if in.IsLeader() {
				if err := in.step(ctx, l); err != nil && ctx.Err() == nil {
					in.Logger.Warn("a step of the restore failed; retrying", "phase", l.Restore.Phase, "err", err)
				}
			}
			poll = time.After(pollPeriod)
		}
		select {
		case <-changed:
		case <-poll:
		case <-ctx.Done():
		}
	}
}

// step completes the present phase.
func (in *Intake) step(ctx context.Context, l placement.Layout) (err error) {
	var next placement.Restore
	switch l.Restore.Phase {
	case placement.Sealing:
		next.Move = l.Restore.Move
		next.Phase, err = in.seal(ctx, l)
	case placement.Reverting:
		err = eachGroup(l, func(m router.Move) error { return in.Router.Unseal(ctx, m) })
	case placement.Activating:
		// The namespace comes last. Until then no file can be reached, and its rules cannot reach a garbage collector.
		err = eachGroup(l, func(m router.Move) error {
			m.Shards = slices.DeleteFunc(m.Shards, func(sub ids.Subgroup) bool { return sub == ids.Namespace })
			return in.Router.Activate(ctx, m)
		})
		if err == nil {
			err = in.Router.Activate(ctx, router.Move{
				ID: l.Restore.Move, To: l.OwnerOf(ids.Namespace), Shards: []ids.Subgroup{ids.Namespace},
			})
		}
	}
	if err != nil {
		return err
	}
	return in.update(ctx, func(latest *placement.Layout) error {
		if latest.Restore == l.Restore {
			latest.Restore = next
		}
		return nil
	})
}

// seal stops all subgroups, and returns the next phase (BI1).
func (in *Intake) seal(ctx context.Context, l placement.Layout) (placement.Phase, error) {
	err := eachGroup(l, func(m router.Move) error { return in.Router.Seal(ctx, m) })
	if err == nil {
		err = in.checkUnused(ctx, l, group.Sealed)
	}
	if errors.Is(err, errNotEmpty) {
		return placement.Reverting, nil
	}
	// A mount may have a lease on the empty root directory, and the restored namespace will not know to recall it.
	if err == nil && !tasks.Sleep(ctx, namespace.LeaseTerm) {
		err = tasks.Interrupted(ctx)
	}
	return placement.Copying, err
}

// checkUnused fails with errNotEmpty if a subgroup has been used. All must be in the given state.
func (in *Intake) checkUnused(ctx context.Context, l placement.Layout, state group.ShardState) error {
	return eachGroup(l, func(m router.Move) error {
		unused, err := unusedMethod.Call(ctx, in.Router, m.From, unusedRequest{m.Shards, state})
		if err == nil && !unused {
			return errNotEmpty
		}
		return err
	})
}

const unusedMethod remote.Method[unusedRequest, bool] = "backup.unused"

type unusedRequest struct {
	Subs  []ids.Subgroup
	State group.ShardState
}

func serveUnused(ctx context.Context, r *group.Replica, q unusedRequest) (unused bool, _ error) {
	if err := r.Engine.Sync(ctx); err != nil { // so that the replica has applied the seals
		return false, err
	}
	unused = true
	for _, sub := range q.Subs {
		if sub == ids.Namespace {
			unused = unused && namespace.IsUnused(r.Index.At(sub, hlc.Latest))
		} else {
			unused = unused && len(r.Index.Keys(sub, nil, 1)) == 0
		}
		if r.State(sub) != q.State {
			return false, errs.New(errs.Busy, "subgroup %d is moving to or from group %d", sub, r.ID)
		}
	}
	return unused, r.Index.Err()
}
