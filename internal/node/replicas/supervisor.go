package replicas

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/compare"
	"dfs/shards/registry"
	"dfs/views"
)

const (
	registryTimeout = time.Second // after which the supervisor looks at its engine again
	healthPeriod    = time.Second // between checks for an index error
	minBackoff      = 250 * time.Millisecond
	maxBackoff      = 30 * time.Second
	damageTimeout   = 10 * time.Second // until a damaged replica that cannot be rebuilt is tried again
	emptyTimeout    = 5 * time.Second  // until the status says that a group waits for an empty replica
	stableAfter     = time.Minute      // a replica that has run this long starts with a clean slate
)

// supervisor manages this node's replica of one group, while that stays on one disk.
type supervisor struct {
	host      *Host
	id        ids.Group
	dir       Dir
	scheduler *tasks.Scheduler
	log       *slog.Logger
	core      arbiter.Core
	changed   chan struct{} // the replica's standing has changed

	// These are shared with the placer.
	link   link
	woken  chan<- struct{}
	usable context.Context    // ends when the disk stops working
	cancel context.CancelFunc // ends the supervisor at once
	leave  context.CancelFunc // ends it once the replica has left its group; see shards.Node.Leave
	done   chan struct{}      // closed when the supervisor has ended

	state   *datadir.GroupState // nil if it must be read again
	replica *Replica            // nil unless the engine has started and is not closed yet
	started time.Duration       // when replica started
	wanted  []ids.NodeID        // as last passed to the engine
	fresh   bool                // see arbiter.Input

	registered registered

	backoff      time.Duration
	damagedUntil time.Duration
	repairs      Repairs
	postponed    *Failure // its repair waits for the registry

	diverged   *shards.DivergenceError // the group lacks the replica's landmark; see judgeDivergence
	landmarkAt time.Duration           // when registerLandmark may write again
}

// startSupervisor starts a supervisor, or returns nil if the group has no replica on a disk that works. It
// pokes woken when the replica's standing changes, and when the supervisor has ended.
func startSupervisor(h *Host, g ids.Group, woken chan<- struct{}) *supervisor {
	if !h.cfg.Store.Place(g).Works {
		return nil
	}
	dir := h.cfg.Store.Dir(g)
	usable, release := dir.Hold()
	if usable == nil {
		return nil
	}
	ctx, cancel := context.WithCancel(context.Background())
	staying, leave := context.WithCancel(ctx)
	k := &supervisor{
		host: h, id: g, dir: dir, scheduler: h.cfg.Scheduler, log: h.cfg.Logger.With("group", g),
		core: arbiter.Core{Self: h.cfg.Self}, registered: registered{host: h, id: g},
		changed: make(chan struct{}, 1), woken: woken, usable: usable,
		cancel: cancel, leave: leave, done: make(chan struct{}),
	}
	k.scheduler.Go(func() {
		k.run(ctx, staying)
		release()
		close(k.done)
		tasks.Poke(woken)
	})
	return k
}

// run keeps the replica until staying ends or the replica has been deleted. A running replica then leaves its
// group, unless ctx ends too.
func (k *supervisor) run(ctx, staying context.Context) {
	for gone := false; !gone && staying.Err() == nil; {
		var err error
		if gone, err = k.step(staying); err != nil {
			k.backOff(staying, err)
		}
	}
	err := k.leaveGroup(ctx)
	if k.replica != nil {
		k.replica.stop()
		err = errors.Join(err, k.reap())
	}
	if err != nil && k.usable.Err() == nil {
		k.log.Error("the replica did not stop cleanly", "err", err)
	}
}

// leaveGroup supervises a running replica until it has left its group and is closed, or until ctx ends. The
// view change needs a supervisor like any other: to register its trim, or to take the group over.
func (k *supervisor) leaveGroup(ctx context.Context) error {
	if k.replica == nil || ctx.Err() != nil {
		return nil
	}
	k.replica.Engine.Leave()
	for k.replica != nil && ctx.Err() == nil {
		if _, err := k.step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// backOff reports a failure and waits (RH2).
func (k *supervisor) backOff(ctx context.Context, err error) {
	if k.usable.Err() != nil || k.dir.Blame(err) { // the placer is about to stop this supervisor
		k.log.Warn("the replica has failed with its disk", "err", err)
		_ = k.scheduler.Wait(ctx, nil)
		return
	}
	err = k.dir.WithDiskHint(err)
	k.backoff = min(max(2*k.backoff, minBackoff), maxBackoff)
	k.log.Error("the replica has failed", "err", err, "retry in", k.backoff)
	k.setFailure(err)
	_ = k.scheduler.Sleep(ctx, k.backoff) // run checks ctx
}

// setFailure reports the failure of the replica, or nil.
func (k *supervisor) setFailure(err error) { k.link.do(func() { k.host.setFailure(k.id, err) }) }

// step takes one action or waits for one event. It reports whether the supervisor's work is over.
func (k *supervisor) step(ctx context.Context) (gone bool, err error) {
	if k.replica != nil && k.replica.Engine.Err() != nil { // its standing is void
		return false, k.reap()
	}
	if k.diverged != nil {
		k.judgeDivergence(ctx)
		return false, nil
	}
	if k.postponed != nil {
		if snapshot, changed := k.host.cfg.Registry.Snapshot(); snapshot == nil {
			k.scheduler.Select(ctx, 0, changed, nil, nil)
			return false, nil
		}
		failure := *k.postponed
		k.postponed = nil
		return false, k.repairs.Repair(k.dir, failure, k.log)
	}
	if k.state == nil {
		state, err := k.dir.State()
		if err != nil {
			return false, err
		}
		k.state = &state
	}
	in, registryChanged := k.input()
	k.fresh = false
	if action := k.core.Step(in); action.Kind != arbiter.Wait {
		err := k.execute(ctx, in, action)
		return action.Kind == arbiter.Delete && err == nil, err
	}
	k.tend(in)
	k.registerLandmark(ctx, in)
	return false, k.wait(ctx, in, registryChanged)
}

// input returns the state, and a channel that is closed when the registry changes.
func (k *supervisor) input() (arbiter.Input, <-chan struct{}) {
	in, registryChanged := k.registered.read()
	in.Now = k.scheduler.Now()
	in.Fresh = k.fresh
	in.Epoch = k.state.Epoch
	in.Formed = k.state.Formed
	in.Damaged = in.Now < k.damagedUntil
	in.RolledBack = k.state.RolledBack
	in.Replacing = k.host.cfg.Store.Place(k.id).Replacing
	if k.replica != nil {
		in.Standing = k.replica.standing.Load()
		in.LacksLandmark = k.lacksLandmark(in)
	}
	return in, registryChanged
}

// errEmpty is the state of a replica that the registry takes for current, although it has no data.
var errEmpty = errors.New("it has lost its data, and no other current replica has answered; start one or, " +
	"if all have lost theirs, see what dfs node remove --force --dry-run says about their nodes")

// errRolledBack is errEmpty for a replica that is an old copy.
var errRolledBack = errors.New("it has been rolled back: its disk is an old copy, and no current replica has answered; " +
	"start one, or see the hint in the log of this node")

// errReplacing is the state of a replacement whose group has lost all members.
var errReplacing = errors.New("no current replica is left, and its older one is on a disk that does not work; " +
	"bring that disk back, or give it up with dfs disk remove --force")

// awaited returns what a group without a view lacks from this replica, or nil if it does not wait for it.
func (k *supervisor) awaited(in arbiter.Input) error {
	orphaned := in.Known && in.Record.View > 0 && in.MembersLost()
	member := slices.Contains(in.Record.Members, k.core.Self)
	switch s := in.Standing; {
	case in.Replacing && orphaned:
		return errReplacing
	case s.Intact || s.Last > 0:
	case in.RolledBack && (member || orphaned):
		return errRolledBack
	case member:
		return errEmpty
	}
	return nil
}

// tend does the work for a running replica that needs no decision.
func (k *supervisor) tend(in arbiter.Input) {
	r := k.replica
	if r == nil {
		return
	}
	if err := r.Index.Err(); err != nil {
		r.Engine.Abandon(err) // reads already fail, but the engine would notice only at its next commit
	}
	if !slices.Equal(in.Wanted, k.wanted) && !r.hidden {
		k.wanted = in.Wanted
		r.Engine.Arbitration().Want(k.host.peers(in.Wanted))
	}
	if in.Standing.Phase != arbiter.Confirmed {
		if why := k.awaited(in); why != nil && in.Now-k.started > emptyTimeout {
			k.log.Warn("the group waits for a replica that has its data", "err", why)
			k.setFailure(why)
		}
		return
	}
	k.setFailure(nil)
	k.dir.NoteDurable(r.Engine.Progress().Durable)
	if in.Now-k.started > stableAfter {
		k.backoff = 0
		k.repairs.rebuilds = 0
	}
}

// wait blocks until the input may have changed.
func (k *supervisor) wait(ctx context.Context, in arbiter.Input, registryChanged <-chan struct{}) error {
	var stopped <-chan struct{}
	var timeout time.Duration
	switch {
	case k.replica != nil && in.Standing.Phase != arbiter.Confirmed:
		stopped = k.replica.done
		timeout = arbiter.Poll
	case k.replica != nil:
		stopped = k.replica.done
		timeout = k.scheduler.Aligned(healthPeriod)
	case in.Damaged:
		timeout = k.damagedUntil - in.Now
	}
	k.scheduler.Select(ctx, timeout, stopped, registryChanged, k.changed)
	if tasks.Closed(stopped) {
		return k.reap()
	}
	return nil
}

func (k *supervisor) execute(ctx context.Context, in arbiter.Input, a arbiter.Action) error {
	if err := k.prepareRewind(in, a); err != nil {
		return err
	}
	switch a.Kind {
	case arbiter.Refresh, arbiter.Put:
		return k.useRegistry(ctx, in, a)
	case arbiter.Confirm:
		k.replica.Engine.Arbitration().Confirm(a.Record.View)
		return k.wait(ctx, in, nil)
	case arbiter.ConfirmTrim:
		k.replica.Engine.Arbitration().ConfirmTrim(in.Standing.View.ID)
		return k.wait(ctx, in, nil)
	case arbiter.Start:
		return k.start(a)
	case arbiter.Stop:
		k.replica.stop()
		return k.reap()
	case arbiter.Salvage:
		k.replica.Engine.Salvage(a.Record.Trim)
		return k.reap()
	case arbiter.Adopt:
		k.log.Info("entering an epoch", "epoch", a.Record.Epoch, "nodes", a.Record.Nodes)
		k.state = nil
		return k.dir.Adopt(a.Record.Epoch, func(s views.PersistentState) views.PersistentState {
			return a.Record.Adopt(k.core.Self, s)
		})
	case arbiter.Rebuild:
		k.log.Warn("rebuilding the replica from its peers")
		k.damagedUntil = 0
		k.repairs = Repairs{}
		return k.dir.Discard()
	case arbiter.Distrust:
		k.replica.stop()
		if err := k.reap(); err != nil {
			return err
		}
		return k.dir.Distrust(k.log)
	case arbiter.Delete:
		k.log.Info("deleting the replica")
		k.state = nil
		k.damagedUntil = 0
		k.setFailure(nil)
		return k.dir.Delete()
	}
	return nil
}

// useRegistry executes Refresh or Put. Their failure is normal while the root group has no view.
func (k *supervisor) useRegistry(ctx context.Context, in arbiter.Input, a arbiter.Action) (err error) {
	limited, cancel := k.scheduler.WithTimeout(ctx, registryTimeout)
	defer cancel()
	if a.Kind == arbiter.Refresh {
		_, err = k.host.cfg.Registry.Refresh(limited)
		k.fresh = err == nil
	} else {
		err = registry.Update(limited, k.host.cfg.Registry, arbiter.Key(k.id),
			func(old *arbiter.Record) (*arbiter.Record, error) {
				if old == nil && in.Record.Epoch == 0 || old != nil && old.Equal(in.Record) {
					return &a.Record, nil
				}
				return old, nil
			})
	}
	if err != nil {
		k.log.Debug("the registry is unavailable", "err", err)
		return k.wait(limited, in, nil)
	}
	return nil
}

func (k *supervisor) start(a arbiter.Action) error {
	r := &Replica{Storage: &datadir.Storage{}, Logger: k.log, hidden: k.mustRewind(), dir: k.dir}
	r.changed = func() {
		tasks.Poke(k.changed)
		tasks.Poke(k.woken)
	}
	r.tasks.Scheduler = k.scheduler
	r.sole = k.sole()
	r.tolerated = k.repairs.Tolerated
	err := r.open(k.host, k.id, k.state.Epoch, a)
	if err == nil && r.hidden {
		err = k.noteLastChange(r)
	}
	if err == nil {
		err = r.start(k.host, &k.link, k.state.Epoch)
	}
	if err != nil {
		return k.repair(r, err)
	}
	k.replica = r
	k.started = k.scheduler.Now()
	k.wanted = nil
	k.state.RolledBack = k.state.RolledBack || r.rolledBack
	return nil
}

// reap waits for the engine to stop, and closes the replica.
func (k *supervisor) reap() error {
	r := k.replica
	_ = k.scheduler.Wait(context.Background(), r.done) // cannot fail
	k.replica = nil
	if r.err == nil && r.served.Load() { // what was synced since the last look counts too
		k.dir.NoteDurable(r.Engine.Progress().Durable)
	}
	return k.repair(r, r.err)
}

// repair closes a replica that has ended with cause, and prepares its directory for the next start.
// It returns nil if that may happen at once.
func (k *supervisor) repair(r *Replica, cause error) error {
	if r.Replica != nil && r.Dir != nil && r.Storage.Log.Detached() != nil && len(r.Engine.Members()) > 1 {
		cause = errors.Join(cause, r.Dir.DistrustLog()) // an older copy may have taken the place of the log
	}
	closeErr := r.close()
	k.state = nil
	if cause == nil || errors.Is(cause, shards.ErrSalvaged) || errors.Is(cause, shards.ErrLeft) {
		return closeErr
	}
	if errors.Is(cause, errs.RolledBack) && errors.As(cause, &k.diverged) {
		return nil
	}
	if k.dir.Blame(nil) { // the files may be intact, and must stay as they are
		return cause
	}
	failure := Failure{Cause: cause, IndexDamaged: r.Storage.IndexDamaged(cause), Sole: k.sole(), Served: r.served.Load()}
	if failure.Served && (r.tolerated != nil && failure.IndexDamaged || errors.As(cause, new(*compare.StateError))) {
		k.host.cfg.OnUnreliable(cause)
	}
	// The peers may belong to another history of the cluster, if some node was started on an old copy of its
	// data. The root group then stops this node, and only the operator may give up what it has synced.
	if failure.adoptsPeer() && !k.registered.input.Known {
		k.postponed = &failure
		return nil
	}
	err := k.repairs.Repair(k.dir, failure, k.log)
	if errors.Is(err, errs.Corrupt) {
		k.damagedUntil = k.scheduler.Now() + k.backoff + damageTimeout
	}
	return err
}

// sole reports whether no other node has a replica of the group.
func (k *supervisor) sole() bool {
	return k.host.cfg.Alone() || slices.Equal(k.registered.input.Record.Holders(), []ids.NodeID{k.core.Self})
}
