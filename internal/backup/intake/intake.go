package intake

import (
	"cmp"
	"context"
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
	"dfs/shards/move"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/shards/router"
)

// pollPeriod is how often a node checks during a restore whether it has become the leader, or tries a step again.
const pollPeriod = 500 * time.Millisecond

// spacePatience is how long an import waits for a full disk. Garbage collection may still be
// freeing the space of an earlier attempt, so failing at once would refuse a restore that fits. On
// a full disk the collection runs without pauses, and each freed segment of the log lets some
// imports pass.
const spacePatience = 20 * time.Second

// An Intake is a node's part in a restore. All fields are required. It is safe for concurrent use.
type Intake struct {
	Self      ids.NodeID
	Root      namespace.Init // creates the root directory after a restore is called off
	Shards    int            // number of data shards
	Registry  *registry.Client
	Router    *router.Router
	IsLeader  func() bool // reports whether this node leads the root group
	HasBackup func() bool // reports whether the cluster writes a backup of its own
	Logger    *slog.Logger

	Cluster func() placement.Cluster
	// Room returns how many bytes each working disk of this node could take if its replicas were
	// empty. The result must not be nil, which a survey would take for a missing answer.
	Room func() map[ids.Disk]int64
}

func (in *Intake) mover() move.Mover { return move.Mover{Router: in.Router} }

var (
	errNotEmpty = hint.Add(errs.New(errs.NotEmpty, "the cluster is not empty: it has or had files, snapshots or objects"),
		"restore into a new cluster, or take files out of the backup with: dfs backup get")
	errSuperseded = errs.New(errs.Stale, "the restore was called off, or another one has begun")
	errMoving     = hint.Add(errs.New(errs.Busy, "shards are moving"), "try again when dfs status shows no rebalancing")
)

// Register adds the method of the package to the router.
func (in *Intake) Register() { useMethod.Handle(in.Router, serveUse) }

// Restoring reports whether a restore has begun and not finished. It does not block.
func (in *Intake) Restoring() bool {
	l, _ := in.layout()
	return l.Restore.Move != 0
}

// Phase returns the present phase of the restore, or "" if there is no restore (control.RestorePhase).
func (in *Intake) Phase(ctx context.Context) (placement.Phase, error) {
	_, err := in.Registry.Refresh(ctx)
	l, _ := in.layout()
	return l.Restore.Phase, err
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

// await returns the first layout from now on for which ok holds. what describes the condition, for
// the error after a timeout.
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
		case <-time.After(pollPeriod): // the condition may depend on more than the registry
		case <-ctx.Done():
			return l, hint.Add(errs.New(errs.Unavailable, "timed out waiting until %s", what), "see: dfs status")
		}
	}
}

// eachGroup calls fn for the move that replaces the subgroups of each group.
func eachGroup(l placement.Layout, fn func(move.Spec) error) error {
	for _, g := range l.Groups {
		if subs := l.Owned(g.ID); len(subs) > 0 {
			if err := fn(move.Spec{ID: l.Restore.Move, From: g.ID, To: g.ID, Shards: subs}); err != nil {
				return err
			}
		}
	}
	return nil
}

// Check fails unless the cluster can receive a backup with the given number of data shards. The
// numbers must match, because a file's shard follows from its inode number and the number of
// shards. If shards is 0, Check skips that comparison.
//
// Check returns the time of the cluster, and changes nothing (control.CheckRestore).
func (in *Intake) Check(ctx context.Context, shards int) (hlc.Timestamp, error) {
	l, err := in.await(ctx, "the shards have stopped moving", func(l placement.Layout) bool {
		if l.Restore.Move != 0 {
			return l.Restore.Phase == placement.Copying
		}
		return l.Planned() && len(l.Moves) == 0 && !in.Cluster().Forming(l)
	})
	switch {
	case err != nil:
		return 0, err
	case shards != in.Shards && shards != 0:
		return 0, hint.Add(errs.New(errs.Invalid, "the backup has %d shards, and the cluster has %d", shards, in.Shards),
			"create the cluster with --shards %d", shards)
	case l.Restore.Move == 0:
		if err := in.awaitUnused(ctx, l); err != nil {
			return 0, err
		}
	}
	if in.HasBackup() {
		return 0, hint.Add(errs.New(errs.NotEmpty, "the cluster writes a backup of its own"),
			"end that with dfs backup stop, and start it again after the restore")
	}
	return in.mover().Stamp(ctx, l.OwnerOf(ids.Namespace))
}

// supersede gives the restore a new move number, so that the groups refuse the remaining steps of
// the earlier attempt, and no subgroup keeps that attempt's copy. Otherwise two commands that
// restore different moments could leave names from one moment with contents from the other (BI2).
func supersede(l *placement.Layout, phase placement.Phase) {
	l.LastMove++
	l.Restore = placement.Restore{Move: l.LastMove, Phase: phase}
}

// Begin makes the cluster stop serving, gives each subgroup to the group owner[subgroup], and
// prepares the owners for imports (control.BeginRestore). It returns the move that the imports must
// name. Begin supersedes an earlier restore that has not finished.
func (in *Intake) Begin(ctx context.Context, owner []ids.Group) (moveID uint64, _ error) {
	if _, err := in.Check(ctx, len(owner)-1); err != nil {
		return 0, err
	}
	if err := in.stopServing(ctx, owner); err != nil {
		return 0, err
	}
	cleared, err := in.clear(ctx)
	if err != nil {
		return 0, err
	}
	var l placement.Layout
	err = in.update(ctx, func(latest *placement.Layout) error {
		if latest.Restore != cleared {
			return errSuperseded
		}
		supersede(latest, placement.Copying)
		latest.Owner = owner
		l = *latest
		return nil
	})
	if err != nil {
		return 0, err
	}
	err = eachGroup(l, func(m move.Spec) error { return in.mover().BeginImports(ctx, m) })
	if errs.KindOf(err) == errs.Stale {
		err = hint.Add(err, "unless another restore is running, a group has lost its replicas: create the cluster again")
	}
	return l.Restore.Move, err
}

// stopServing begins a restore unless a restore is under way, and waits until the leader has sealed
// the subgroups or has given up.
func (in *Intake) stopServing(ctx context.Context, owner []ids.Group) error {
	err := in.update(ctx, func(l *placement.Layout) error {
		if len(l.Moves) > 0 || !mayOwn(*l, owner) {
			return errMoving
		}
		if l.Restore.Move == 0 {
			supersede(l, placement.Sealing)
		}
		return nil
	})
	if err != nil {
		return err
	}
	l, err := in.await(ctx, "all groups have stopped serving", func(l placement.Layout) bool {
		return l.Restore.Phase != placement.Sealing && l.Restore.Phase != placement.Reverting
	})
	// After the seal, the leader has found files or a writer, and has undone the seal. Look again,
	// to tell the user which.
	if err == nil && l.Restore.Move == 0 {
		return cmp.Or(in.awaitUnused(ctx, l), errWriterCame)
	}
	return err
}

// mayOwn reports whether the owners are still possible in l. The command has chosen them from an
// earlier Survey, and a group may have been retired since.
func mayOwn(l placement.Layout, owner []ids.Group) bool {
	if len(owner) != len(l.Owner) {
		return false
	}
	for sub, id := range owner {
		g, listed := l.Group(id)
		takesIt := listed && !g.Retired && !g.Dedicated && ids.Subgroup(sub) != ids.Namespace
		if id != l.Owner[sub] && !takesIt {
			return false
		}
	}
	return true
}

// clear deletes all subgroups in their present owners, and returns the state of the restore under
// which it has done so.
//
// The owners may change only afterwards. Suppose that an interrupted attempt has imported a shard
// into group 1, and the next attempt gives the shard to group 2. Nothing would remember the copy in
// group 1, or ever free its space (BI4).
func (in *Intake) clear(ctx context.Context) (placement.Restore, error) {
	var l placement.Layout
	err := in.update(ctx, func(latest *placement.Layout) error {
		if latest.Restore.Phase != placement.Copying {
			return errSuperseded
		}
		supersede(latest, placement.Copying)
		l = *latest
		return nil
	})
	if err != nil {
		return l.Restore, err
	}
	return l.Restore, eachGroup(l, func(m move.Spec) error { return in.mover().DiscardAll(ctx, m) })
}

// Import adds rows and data to a subgroup (control.Import).
func (in *Intake) Import(ctx context.Context, req control.ImportRequest) error {
	deadline := time.Now().Add(spacePatience)
	for {
		err := in.mover().Import(ctx, req.Group, req.Sub, req.Step, req.Data)
		switch {
		case errs.KindOf(err) == errs.Stale:
			return errs.New(errs.Stale, "%v, or group %d has lost a part of it in a crash", errSuperseded, req.Group)
		case errs.KindOf(err) != errs.NoSpace:
			return err
		case time.Now().After(deadline):
			return hint.Add(errs.New(errs.NoSpace, "a disk of group %d has filled up", req.Group),
				"first make room on it; dfs disk list shows which it is")
		case !tasks.Sleep(ctx, pollPeriod):
			return tasks.Interrupted(ctx)
		}
	}
}

// Finish makes the cluster serve what was imported (control.FinishRestore). Each group first
// confirms that it has as many imports as the command has sent. A group that has lost its last
// imports in a crash would otherwise serve an incomplete copy (BI2).
func (in *Intake) Finish(ctx context.Context, req control.FinishRestoreRequest) error {
	_, err := in.Registry.Refresh(ctx)
	l, _ := in.layout()
	if err == nil && (l.Restore.Move != req.Move || len(req.Imports) != len(l.Owner)) {
		err = errSuperseded
	}
	if err == nil {
		err = eachGroup(l, func(m move.Spec) error {
			return in.mover().CompleteImports(ctx, m, func(sub ids.Subgroup) uint64 { return req.Imports[sub] })
		})
	}
	if err == nil {
		err = in.update(ctx, func(l *placement.Layout) error {
			if l.Restore.Move != req.Move {
				return errSuperseded
			}
			// History now reaches back to the birth of the restored filesystem. But the change feed
			// reads operations from the logs, which have none for the restored history. Forgotten
			// records that.
			l.Restore.Phase = placement.Activating
			l.Born = min(l.Born, req.Born)
			l.Forgotten = in.Router.Clock()
			return nil
		})
	}
	if err == nil {
		_, err = in.await(ctx, "all groups serve", func(l placement.Layout) bool { return l.Restore.Move != req.Move })
	}
	return err
}

// Run answers surveys until ctx ends. While this node leads the root group, Run also takes the steps of a restore
// that need no command.
func (in *Intake) Run(ctx context.Context) {
	for ctx.Err() == nil {
		l, changed := in.layout()
		var poll <-chan time.Time
		if err := in.answerSurvey(ctx); err != nil {
			poll = time.After(pollPeriod) // Survey names a node that keeps failing
		}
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
	case placement.Canceled:
		next = placement.Restore{Move: l.Restore.Move, Phase: placement.Activating}
		err = in.empty(ctx, l)
	case placement.Reverting:
		err = eachGroup(l, func(m move.Spec) error { return in.mover().Unseal(ctx, m) })
	case placement.Activating:
		// Activate the namespace last. Until then, no program can reach a file whose shard is not
		// serving yet, and no garbage collector can get the restored retention rules.
		err = eachGroup(l, func(m move.Spec) error {
			m.Shards = slices.DeleteFunc(m.Shards, func(sub ids.Subgroup) bool { return sub == ids.Namespace })
			return in.mover().Activate(ctx, m)
		})
		if err == nil {
			err = in.mover().Activate(ctx, move.Spec{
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
