package rebalance

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/router"
)

// retryDelay is the pause after a failed step of a move.
const retryDelay = 200 * time.Millisecond

// A mover runs this node's part of the moves.
type mover struct {
	c       *Controller
	running tasks.Group

	mu   sync.Mutex
	jobs map[uint64]*job // by move ID
}

// A job is one attempt at the next step of a move.
type job struct {
	task   placement.Move
	cancel context.CancelFunc
	copied atomic.Int64 // bytes
}

// sameStep returns a test for whether a move is still at the step of task. One copy spans the phases
// Copying and Sealing.
func sameStep(task placement.Move) func(placement.Move) bool {
	return func(m placement.Move) bool {
		if task.Transferring() {
			return m.ID == task.ID && m.Transferring() && m.Lost == task.Lost
		}
		return m.ID == task.ID && m.Phase == task.Phase
	}
}

// reconcile starts a job for each wanted move, and cancels the jobs that are no longer wanted.
func (m *mover) reconcile(ctx context.Context, wanted []placement.Move) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, j := range m.jobs {
		if !slices.ContainsFunc(wanted, sameStep(j.task)) {
			j.cancel()
		}
	}
	for _, task := range wanted {
		if m.jobs[task.ID] == nil {
			m.start(ctx, task)
		}
	}
}

// start runs a job in the background. The caller holds m.mu.
func (m *mover) start(ctx context.Context, task placement.Move) {
	locals := m.c.cfg.Locals()
	i := slices.IndexFunc(locals, func(l Local) bool { return l.ID == task.Actor() })
	if i < 0 {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	j := &job{task: task, cancel: cancel}
	m.jobs[task.ID] = j
	m.running.Go(func() {
		defer cancel()
		if err := m.perform(ctx, locals[i].Replica, j); err != nil && ctx.Err() == nil {
			m.c.cfg.Logger.Warn("a move failed; retrying", "move", task.ID, "phase", task.Phase, "err", err)
			_ = m.c.cfg.Scheduler.Sleep(ctx, retryDelay) // a canceled job need not wait
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.jobs, task.ID)
	})
}

// perform takes the next step of a move, on a replica of the group whose turn it is (RB4).
func (m *mover) perform(ctx context.Context, local *group.Replica, j *job) (err error) {
	task, r := j.task, m.c.cfg.Router
	move := router.Move{ID: task.ID, From: task.From, To: task.To, Shards: task.Shards}
	var next placement.Phase
	switch {
	case task.Transferring() && task.Lost:
		next, err = placement.Activating, m.recreate(ctx, local, task, move)
	case task.Transferring():
		next, err = placement.Activating, r.Move(ctx, local, move, j.copied.Store, func(ctx context.Context) error {
			return m.advance(ctx, task, placement.Sealing)
		})
	case task.Phase == placement.Activating:
		next, err = placement.Done, r.Activate(ctx, move)
	case task.Phase == placement.Reverting:
		if task.Served {
			if err := m.c.rewindSource(ctx, local, move); err != nil {
				return err
			}
		}
		next, err = placement.Reverted, r.Unseal(ctx, move)
	default:
		return m.drop(ctx, local, task)
	}
	logger := m.c.cfg.Logger
	switch {
	case errors.Is(err, errs.NoSpace) && m.advance(ctx, task, placement.Canceled) == nil:
		logger.Warn("canceled a move into a full group", "move", task.ID, "to", task.To)
		return nil
	case errors.Is(err, router.ErrMustRevert):
		return errors.Join(err, m.revert(ctx, task))
	case err != nil:
		return err
	case next == placement.Reverted:
		logger.Warn("reverted a move", "move", task.ID, "from", task.From, "to", task.To)
	case next == placement.Activating && !task.Lost:
		logger.Info("moved subgroups", "move", task.ID, "from", task.From, "to", task.To,
			"subgroups", len(task.Shards), "bytes", j.copied.Load())
	}
	return m.advance(ctx, task, next)
}

// revert gives the subgroups back to the source, unless the move has left the step that failed. For
// example, a copy that fails late must not revert a move whose destination is serving already.
func (m *mover) revert(ctx context.Context, task placement.Move) error {
	return m.c.updateLayout(ctx, func(l *placement.Layout) error {
		if slices.ContainsFunc(l.Moves, sameStep(task)) {
			l.Advance(task.ID, placement.Reverting, hlc.FromTime(m.c.cfg.Clock()))
		}
		return nil
	})
}

// recreate starts the shards of a group that no longer exists, empty, in the destination.
func (m *mover) recreate(ctx context.Context, to *group.Replica, task placement.Move, move router.Move) error {
	err := m.advance(ctx, task, placement.Sealing)
	if err == nil {
		err = m.c.cfg.Router.Recreate(ctx, move, func(ctx context.Context) (uint64, error) { return m.c.Mark(ctx, to) })
	}
	if err == nil {
		m.c.cfg.Logger.Warn("all replicas of a group were removed; the files in its shards are lost; see dfs lost",
			"group", task.From, "shards", task.Shards)
	}
	return err
}

// drop deletes the copy that a move has left behind, and then the move.
func (m *mover) drop(ctx context.Context, holder *group.Replica, task placement.Move) error {
	for _, sub := range task.Shards {
		// Stale means that a later move has replaced the copy.
		if err := m.c.cfg.Router.Discard(ctx, holder, sub, task.ID); err != nil && !errors.Is(err, errs.Stale) {
			return err
		}
	}
	return m.c.updateLayout(ctx, func(l *placement.Layout) error {
		l.Forget(task.ID)
		return nil
	})
}

// advance stores the next phase of a move. It fails with errs.Stale if the move has taken another
// course.
func (m *mover) advance(ctx context.Context, task placement.Move, to placement.Phase) error {
	return m.c.updateLayout(ctx, func(l *placement.Layout) error {
		if !l.Advance(task.ID, to, hlc.FromTime(m.c.cfg.Clock())) {
			return errs.New(errs.Stale, "move %d cannot become %s", task.ID, to)
		}
		return nil
	})
}

// progress returns the bytes that each running move has copied.
func (m *mover) progress() map[uint64]int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	copied := map[uint64]int64{}
	for id, j := range m.jobs {
		if n := j.copied.Load(); n > 0 {
			copied[id] = n
		}
	}
	return copied
}
