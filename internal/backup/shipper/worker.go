package shipper

import (
	"cmp"
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"dfs/internal/backup/format"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
)

const (
	// workerPollPeriod is how often a worker checks during an attempt whether it leads its group.
	// Nothing tells the worker when it becomes the leader.
	workerPollPeriod = 500 * time.Millisecond
	// These bound the memory of a dirty set. If a set overflows, the next run scans all keys of the
	// subgroup.
	namespaceDirtyBytes, shardDirtyBytes = 8 << 20, 64 << 10
	// paceBytes is the most that a store.Pace is asked for at once.
	paceBytes = 32 << 10
)

// A worker uploads the subgroups of one replica to one chain.
type worker struct {
	*Shipper
	replica *group.Replica
	id      format.Chain

	dirty   map[ids.Subgroup]*group.DirtySet // of the subgroups of the last run
	moves   map[ids.Subgroup]uint64          // group.Replica.LastMove when each dirty set began
	limiter *rate.Limiter
	witness witness

	attempt hlc.Timestamp // of the run in progress, or 0
	cancel  context.CancelFunc
	ended   chan struct{}
}

// Serve uploads the subgroups of a replica whenever isLeader holds at the beginning of an attempt, until ctx ends.
func (s *Shipper) Serve(ctx context.Context, replica *group.Replica, isLeader func() bool) {
	workers := map[format.Chain]*worker{}
	defer func() {
		for _, w := range workers {
			w.close()
		}
	}()
	for ctx.Err() == nil {
		v := s.view()
		for id, w := range workers {
			if v.state.Chain(id) == nil {
				w.close()
				delete(workers, id)
			}
		}
		var poll time.Duration
		for _, c := range v.chains() {
			if workers[c.ID] == nil {
				workers[c.ID] = &worker{Shipper: s, replica: replica, id: c.ID, limiter: rate.NewLimiter(rate.Inf, paceBytes)}
			}
			workers[c.ID].step(ctx, v, c, isLeader())
			if c.Attempt != 0 {
				poll = workerPollPeriod
			}
		}
		s.wait(ctx, v, poll)
	}
}

// step starts and stops runs according to the state of the chain.
func (w *worker) step(ctx context.Context, v *view, c *Chain, leads bool) {
	w.updateWitness(c)
	if w.attempt != c.Attempt {
		w.stop()
	} else if w.attempt != 0 && tasks.Closed(w.ended) {
		w.stop()
		// v may be from before the run's last report, and show finished subgroups as remaining.
		// Wait for the next view instead of starting another run.
		return
	}
	w.limiter.SetLimit(v.limitPerRun())
	owned := v.layout.Owned(w.replica.ID)
	subs := c.Remaining(owned)
	switch {
	// A run in progress goes on even if its replica is no longer the leader. Any replica with a
	// capture has the right rows, and Chain.Record accepts only one run for a subgroup.
	case w.attempt != 0 || len(subs) == 0:
	case !leads:
		w.track(nil)
	default:
		w.track(owned)
		ctx, cancel := context.WithCancel(ctx)
		ended := make(chan struct{})
		w.attempt = c.Attempt
		w.cancel = cancel
		w.ended = ended
		go func() {
			defer close(ended)
			if err := w.run(ctx, v.state, c, subs); err != nil && ctx.Err() == nil {
				w.abort(ctx, c.Attempt, err)
			}
		}()
	}
}

func (w *worker) stop() {
	if w.attempt != 0 {
		w.cancel()
		<-w.ended
		w.attempt = 0
	}
}

func (w *worker) close() {
	w.stop()
	w.track(nil)
	w.updateWitness(nil)
}

// track keeps dirty sets for exactly the given subgroups. A set starts over after a move. If a
// shard has moved away and back, its old set lacks the keys that changed in the other group, and
// the backup would never get those changes.
func (w *worker) track(subs []ids.Subgroup) {
	for sub, d := range w.dirty {
		if !slices.Contains(subs, sub) || w.moves[sub] != w.replica.LastMove(sub) {
			d.Close()
			delete(w.dirty, sub)
		}
	}
	if w.dirty == nil {
		w.dirty = map[ids.Subgroup]*group.DirtySet{}
		w.moves = map[ids.Subgroup]uint64{}
	}
	for _, sub := range subs {
		if move := w.replica.LastMove(sub); w.dirty[sub] == nil && w.replica.State(sub) == group.Owned {
			limit := shardDirtyBytes
			if sub == ids.Namespace {
				limit = namespaceDirtyBytes
			}
			w.moves[sub] = move
			w.dirty[sub] = w.replica.Journal().Track(sub, limit)
		}
	}
}

// run captures the cut of the chain's attempt, and uploads subs up to there.
func (w *worker) run(ctx context.Context, s *State, c *Chain, subs []ids.Subgroup) error {
	if i := slices.IndexFunc(subs, func(sub ids.Subgroup) bool { return w.dirty[sub] == nil }); i >= 0 {
		return errs.New(errs.Stale, "subgroup %d is moving to or from group %d", subs[i], w.replica.ID)
	}
	capture, err := w.capture(c, func(sub ids.Subgroup, key []byte) bool {
		return sub != ids.Namespace && streams.IsDescription(key)
	})
	if err != nil {
		return err
	}
	defer capture.Close()
	to, err := format.ParseRecipients(s.Recipients)
	if err != nil {
		return err
	}
	target, err := w.target(s)
	if err != nil {
		return err
	}
	if err := w.awaitCut(ctx, w.replica, subs[0], c.Attempt); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	r := &run{
		replica: w.replica, chain: c, to: to, capture: capture, dirty: w.dirty, moves: w.moves,
		upload:    &uploader{store: target, writers: w.writers, limiter: w.limiter, cancel: cancel},
		report:    Report{Attempt: c.Attempt, Run: format.Run{ID: format.NewRunID()}, Subs: subs},
		partBytes: w.cfg.PartBytes,
		record:    w.record,
		purgedAt:  purgeFinder(ctx, w.cfg.Router),
		selection: selection{
			router: w.cfg.Router, replica: w.replica, chain: c, subs: subs, shards: w.cfg.Shards,
			scopes: map[hlc.Timestamp]scopeReply{},
		},
		discardedBefore: sync.OnceValues(func() (hlc.Timestamp, error) {
			return discardedMethod.CallNamespace(ctx, w.cfg.Router, c.Attempt)
		}),
	}
	if c.Cut == 0 {
		r.throttle = throttle{activity: w.cfg.Activity, factor: pauseFactor(runtime.NumCPU())}
	}
	err = r.do(ctx)
	cancel(err)
	if err != nil {
		_ = r.upload.wait() // the cause is the first error of an upload or of the run
		return context.Cause(ctx)
	}
	return nil
}

// capture is group.Replica.Capture for the attempt of a chain.
func (w *worker) capture(c *Chain, wanted func(ids.Subgroup, []byte) bool) (*group.Capture, error) {
	capture, err := w.replica.Capture(c.Cut, c.Attempt, wanted)
	// A garbage collection that is already running ignores the capture. That is harmless if the
	// collection got its retention rules before the cut, because those rules keep all that the cut
	// retains. Once the cut has passed, a collection may have later rules, and delete versions that
	// the round needs (BS1).
	if err == nil && w.now() >= c.Attempt {
		capture.Close()
		return nil, group.ErrTooLate
	}
	return capture, err
}

// awaitCut returns when a replica has applied all operations up to a timestamp, and no crash can
// undo them. An earlier upload could miss an operation before the cut, which no later round would
// add.
func (s *Shipper) awaitCut(ctx context.Context, r *group.Replica, sub ids.Subgroup, cut hlc.Timestamp) error {
	for {
		_, err := r.Engine.ReadAt(ctx, sub, cut)
		if errs.KindOf(err) != errs.Future {
			return err
		}
		if !tasks.Sleep(ctx, max(time.Duration(cut-s.now()), time.Millisecond)) {
			return tasks.Interrupted(ctx)
		}
	}
}

// discardedMethod returns retain.DiscardedBefore of a state that is no older than its argument.
const discardedMethod remote.Method[hlc.Timestamp, hlc.Timestamp] = "backup.discarded"

func serveDiscarded(ctx context.Context, r *group.Replica, at hlc.Timestamp) (hlc.Timestamp, error) {
	if _, err := r.Engine.ReadAt(ctx, ids.Namespace, at); err != nil {
		return 0, err
	}
	discarded := retain.DiscardedBefore(r.Index.At(ids.Namespace, hlc.Latest))
	return discarded, r.Index.Err()
}

// record stores the progress of a run.
func (w *worker) record(ctx context.Context, r Report) error {
	return w.updateChain(ctx, w.id, func(_ *State, c *Chain) error {
		// The run has stored a part and is going on, so the earlier failures are over. Otherwise
		// the status would show an old error until a full backup of many hours ends.
		if r.Run.Parts > 0 && r.Done < len(r.Subs) {
			c.Failures = 0
			c.Error = ""
			c.FailingSince = 0
		}
		return c.Record(r)
	})
}

// abort ends an attempt in which a run has failed.
func (w *worker) abort(ctx context.Context, attempt hlc.Timestamp, cause error) {
	err := w.updateChain(ctx, w.id, func(s *State, c *Chain) error {
		if cause == errRewound {
			s.Abandon(c.ID, w.now())
			return nil
		}
		err := c.Abort(attempt, w.cfg.Shards, errors.Is(cause, group.ErrTooLate))
		s.Fail(c, errs.Wrap(errs.KindOf(cause), cause, "node %d", w.cfg.Self), w.now())
		return err
	})
	switch {
	case errors.Is(err, errSuperseded) || ctx.Err() != nil:
	case cause == errRewound:
		w.cfg.Logger.Warn("beginning a full backup", "reason", cause)
	case errs.KindOf(cause) == errs.Stale:
		w.cfg.Logger.Debug("the backup continues with a later cut", "reason", cause)
	default:
		w.cfg.Logger.Warn("the backup failed; retrying", "group", w.replica.ID, "err", cmp.Or(err, cause))
	}
}
