package rebalance

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/placement"
	"dfs/shards/statemachine"
)

const (
	retryDelay = 200 * time.Millisecond // the pause after a failed step of a move
	weighedFor = time.Hour              // how long the measured size of a shard overrides a lower estimate
)

// A mover runs this node's part of the moves.
type mover struct {
	c       *Controller
	running tasks.Group

	mu      sync.Mutex
	jobs    map[uint64]*job   // by move ID
	failed  map[uint64]string // the error of each move's last job, until another has succeeded
	weighed map[ids.Subgroup]weight
}

// A weight is the size of a shard with its history, as measured at a monotonic time.
type weight struct {
	bytes int64
	at    time.Duration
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
	maps.DeleteFunc(m.failed, func(id uint64, _ string) bool {
		return !slices.ContainsFunc(wanted, func(task placement.Move) bool { return task.ID == id })
	})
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
		err := m.perform(ctx, locals[i].Replica, j)
		failed := err != nil && ctx.Err() == nil
		if failed {
			m.c.cfg.Logger.Warn("a move failed; retrying", "move", task.ID, "phase", task.Phase, "err", err)
			_ = m.c.cfg.Scheduler.Sleep(ctx, retryDelay) // a canceled job need not wait
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.jobs, task.ID)
		delete(m.failed, task.ID)
		if failed {
			m.failed[task.ID] = err.Error()
		}
	})
}

// perform takes the next step of a move, on a replica of the group whose turn it is (RB4).
func (m *mover) perform(ctx context.Context, local *group.Replica, j *job) (err error) {
	task := j.task
	r := m.c.moves
	spec := move.Spec{ID: task.ID, From: task.From, To: task.To, Shards: task.Shards}
	var next placement.Phase
	switch {
	case task.Transferring() && task.Lost:
		next = placement.Activating
		err = m.recreate(ctx, local, task, spec)
	case task.Phase == placement.Copying && m.tooLarge(ctx, local, task):
		return m.withdraw(ctx, task)
	case task.Transferring():
		next = placement.Activating
		err = r.Move(ctx, local, spec, j.copied.Store, func(ctx context.Context) error {
			return m.advance(ctx, task, placement.Sealing)
		})
	case task.Phase == placement.Activating:
		next = placement.Done
		err = r.Activate(ctx, spec)
	case task.Phase == placement.Reverting:
		if task.Served {
			if err := m.c.rewindSource(ctx, local, spec); err != nil {
				return err
			}
		}
		next = placement.Reverted
		err = r.Unseal(ctx, spec)
	default:
		return m.drop(ctx, local, task)
	}
	logger := m.c.cfg.Logger
	switch {
	case errors.Is(err, errs.NoSpace) && m.advance(ctx, task, placement.Canceled) == nil:
		logger.Warn("canceled a move into a full group", "move", task.ID, "to", task.To)
		return nil
	case errors.Is(err, move.ErrMustRevert):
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

// tooLarge measures the shards of a move, and reports whether they are far larger than the planner has
// estimated, and would crowd the destination. The estimates do not know which shards have the history.
func (m *mover) tooLarge(ctx context.Context, source *group.Replica, task placement.Move) bool {
	if !source.Acquire() {
		return false
	}
	defer source.Release()
	s, _ := m.c.current()
	names := source.Index.At(ids.Namespace, hlc.Latest)
	all := recordSizes{}
	var total int64
	for _, sub := range task.Shards {
		own := recordSizes{}
		w := weight{at: s.Monotonic}
		err := source.Application().References(source.Index, names, sub, func(ref statemachine.DataRef) error {
			w.bytes += own.add(ref)
			total += all.add(ref)
			return ctx.Err()
		})
		if err != nil || source.Index.Err() != nil { // the sum is too low to keep, and the copy reports the error
			return false
		}
		m.mu.Lock()
		m.weighed[sub] = w
		m.mu.Unlock()
	}
	return total > 2*task.Bytes+16<<20 && total > s.Map().Free(task.To)/2
}

// recordSizes has the least size of log records, by LSN. A move copies records as a whole.
type recordSizes map[uint64]int

// add returns by how much a reference raises the sum of the sizes.
func (r recordSizes) add(ref statemachine.DataRef) int64 {
	more := max(ref.Off+ref.Len-r[ref.LSN], 0)
	r[ref.LSN] += more
	return int64(more)
}

// withdraw publishes the measured sizes and cancels a move, so that the planner chooses again at once.
func (m *mover) withdraw(ctx context.Context, task placement.Move) error {
	if err := m.c.publish(ctx); err != nil {
		return err
	}
	return m.c.updateLayout(ctx, func(l *placement.Layout) error {
		groups := slices.Clone(l.Groups) // the destination has refused nothing, and needs no rest
		l.Advance(task.ID, placement.Canceled, hlc.FromTime(m.c.cfg.Clock()))
		l.Groups = groups
		return nil
	})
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
func (m *mover) recreate(ctx context.Context, to *group.Replica, task placement.Move, spec move.Spec) error {
	err := m.advance(ctx, task, placement.Sealing)
	if err == nil {
		err = m.c.moves.Recreate(ctx, spec, func(ctx context.Context) (uint64, error) { return m.c.Mark(ctx, to) })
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
		if err := m.c.moves.Discard(ctx, holder, sub, task.ID); err != nil && !errors.Is(err, errs.Stale) {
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

// report adds the progress and the errors of the moves to the node's record, and the measured sizes.
func (m *mover) report(s *State, r *NodeRecord) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r.Copied = map[uint64]int64{}
	r.Failed = maps.Clone(m.failed)
	for id, j := range m.jobs {
		if n := j.copied.Load(); n > 0 {
			r.Copied[id] = n
		}
	}
	for sub, w := range m.weighed {
		if _, leads := r.Stored[s.Layout.OwnerOf(sub)]; !leads || s.Monotonic-w.at > weighedFor {
			delete(m.weighed, sub)
		} else if w.bytes > r.Sizes[sub]+1<<20 {
			r.Sizes[sub] = w.bytes
		}
	}
}
