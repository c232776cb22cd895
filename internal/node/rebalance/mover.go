package rebalance

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/tasks"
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

// A job is one attempt to copy the subgroups of a move, or to drop their leftover copy.
type job struct {
	copying bool
	cancel  context.CancelFunc
	copied  atomic.Int64 // bytes
}

// reconcile starts a job for each wanted move, and cancels the jobs that are no longer wanted.
func (m *mover) reconcile(ctx context.Context, wanted []placement.Move) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, j := range m.jobs {
		if !slices.ContainsFunc(wanted, func(t placement.Move) bool { return t.ID == id && t.Active() == j.copying }) {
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
	j := &job{copying: task.Active(), cancel: cancel}
	m.jobs[task.ID] = j
	m.running.Go(func() {
		defer cancel()
		var err error
		switch {
		case j.copying && task.Lost:
			err = m.recreate(ctx, task)
		case j.copying:
			err = m.copy(ctx, locals[i].Replica, task, j)
		default:
			err = m.drop(ctx, locals[i].Replica, task)
		}
		if err != nil && ctx.Err() == nil {
			m.c.cfg.Logger.Warn("a move failed; retrying", "move", task.ID, "phase", task.Phase, "err", err)
			_ = m.c.cfg.Scheduler.Sleep(ctx, retryDelay) // a canceled job need not wait
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.jobs, task.ID)
	})
}

// copy transfers the subgroups of a move and makes its destination their owner (RB4).
func (m *mover) copy(ctx context.Context, source *group.Replica, task placement.Move, j *job) error {
	move := router.Move{ID: task.ID, From: task.From, To: task.To, Shards: task.Shards}
	err := m.c.cfg.Router.Move(ctx, source, move, j.copied.Store, func(ctx context.Context) error {
		return m.advance(ctx, task, placement.Committed)
	})
	if errors.Is(err, errs.NoSpace) && m.advance(ctx, task, placement.Canceled) == nil {
		m.c.cfg.Logger.Warn("canceled a move into a full group", "move", task.ID, "to", task.To)
		return nil
	}
	if err != nil {
		return err
	}
	m.c.cfg.Logger.Info("moved subgroups", "move", task.ID, "from", task.From, "to", task.To,
		"subgroups", len(task.Shards), "bytes", j.copied.Load())
	return m.advance(ctx, task, placement.Done)
}

// recreate starts the shards of a group that no longer exists, empty, in the destination.
func (m *mover) recreate(ctx context.Context, task placement.Move) error {
	err := m.advance(ctx, task, placement.Committed)
	if err == nil {
		err = m.c.cfg.Router.Recreate(ctx, router.Move{ID: task.ID, From: task.From, To: task.To, Shards: task.Shards})
	}
	if err != nil {
		return err
	}
	m.c.cfg.Logger.Warn("all replicas of a group were removed; the files in its shards are now empty",
		"group", task.From, "shards", task.Shards)
	return m.advance(ctx, task, placement.Done)
}

// drop deletes the copy that a move has left behind, and then the move.
func (m *mover) drop(ctx context.Context, holder *group.Replica, task placement.Move) error {
	for _, sub := range task.Shards {
		// Stale means that a later move has replaced the copy.
		if err := m.c.cfg.Router.Drop(ctx, holder, sub, task.ID); err != nil && !errors.Is(err, errs.Stale) {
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
