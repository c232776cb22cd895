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
	"dfs/shards/arbiter"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// The pause after a move or a cleanup has failed doubles each time, because either may read the whole replica.
const (
	choreBackoff    = 10 * time.Second
	maxChoreBackoff = time.Hour
)

// A placer decides on which disk this node has its replica of one group, and runs a supervisor while that
// disk works. The placer itself never waits for a disk that hangs: it leaves the supervisor behind.
type placer struct {
	host      *Host
	id        ids.Group
	store     Store
	scheduler *tasks.Scheduler
	log       *slog.Logger
	woken     chan struct{} // a supervisor or a chore has ended, or the replica's standing has changed

	registered registered
	supervisor *supervisor   // nil unless one runs
	chore      *chore        // nil unless one runs, or its result has not been used
	restUntil  time.Duration // no action is taken before this time
	choresFrom time.Duration // nor does a chore start before this one
	backoff    time.Duration // see choreBackoff
}

// A chore is slow work beside the running replica: its move to another disk, or the deletion of leftovers.
type chore struct {
	to     ids.Disk // of a move
	moves  bool
	cancel context.CancelFunc
	done   chan struct{}

	// These are valid after done.
	finish func(commit bool) error // see Store.Copy
	err    error
}

func newPlacer(h *Host, g ids.Group) *placer {
	return &placer{
		host: h, id: g, store: h.cfg.Store, scheduler: h.cfg.Scheduler, log: h.cfg.Logger.With("group", g),
		woken: make(chan struct{}, 1), registered: registered{host: h, id: g},
	}
}

// run keeps the replica until ctx ends, or until the group is gone and the node has no copy of it.
func (k *placer) run(ctx context.Context) {
	defer k.host.setMoveFailure(k.id, nil)
	defer k.stop()
	for ctx.Err() == nil {
		disksChanged := k.store.Changed()
		in, registryChanged := k.input()
		if in.Gone && !in.Place.Exists && !in.Place.Leftover {
			k.host.setFailure(k.id, nil)
			return
		}
		acted, err := k.step(ctx, in)
		if err != nil && ctx.Err() == nil {
			k.log.Warn("cannot place the replica on a disk; retrying", "err", err)
			k.restUntil = max(k.restUntil, k.scheduler.Now()+time.Second)
		}
		if !acted || err != nil {
			k.scheduler.Select(ctx, k.untilRetry(), disksChanged, registryChanged, k.woken)
		}
	}
}

// untilRetry returns the time until a pause ends, or 0 if there is none.
func (k *placer) untilRetry() time.Duration {
	now := k.scheduler.Now()
	if k.restUntil > now {
		return k.restUntil - now
	}
	return max(k.choresFrom-now, 0)
}

func (k *placer) input() (in arbiter.DiskInput, registryChanged <-chan struct{}) {
	in.Input, registryChanged = k.registered.read()
	in.Place = k.store.Place(k.id)
	in.Target = k.registered.disk
	if !slices.Contains(in.Wanted, k.host.cfg.Self) && !in.Place.Exists { // the planner has no opinion
		in.Target = k.store.Emptiest()
		in.Receives = true
	} else {
		in.Receives = k.store.Receives(in.Target)
	}
	return in, registryChanged
}

// step takes at most one action, and reports whether it did.
func (k *placer) step(ctx context.Context, in arbiter.DiskInput) (acted bool, _ error) {
	if s := k.supervisor; s != nil && (s.usable.Err() != nil || tasks.Closed(s.done)) {
		k.stop()
		return true, nil
	}
	action := arbiter.NextDiskAction(k.host.cfg.Self, in)
	if c := k.chore; c != nil && c.moves && (action != arbiter.Move || c.to != in.Target) {
		k.endChore()
	}
	switch {
	case k.chore != nil && tasks.Closed(k.chore.done):
		return true, k.finishChore(ctx)
	case action == arbiter.Create && k.scheduler.Now() >= k.restUntil:
		return true, k.store.Assign(k.id, in.Target)
	case action >= arbiter.Replace && k.scheduler.Now() >= k.restUntil:
		return true, k.giveUp(ctx, action)
	case k.supervisor == nil:
		k.supervisor = startSupervisor(k.host, k.id, k.woken)
		return k.supervisor != nil, nil
	case k.scheduler.Now() < k.restUntil:
	case in.Place.Replacing && k.isCurrent(in) != nil:
		k.log.Info("the replica has been rebuilt on another disk")
		return true, k.store.Replaced(k.id)
	case action != arbiter.Move && !in.Place.Leftover:
		k.backoff = 0
		k.choresFrom = 0
		k.host.setMoveFailure(k.id, nil)
	case k.chore != nil || k.scheduler.Now() < k.choresFrom:
	case action == arbiter.Move:
		k.log.Info("moving the replica to another disk", "from", in.Place.Disk, "to", in.Target)
		k.startChore(&chore{moves: true, to: in.Target}, func(ctx context.Context, c *chore) {
			c.finish, c.err = k.store.Copy(ctx, k.id, c.to)
		})
	default:
		if r := k.isCurrent(in); r != nil {
			k.startChore(&chore{}, func(ctx context.Context, c *chore) { c.err = k.verify(ctx, r) })
		}
	}
	return false, nil
}

// isCurrent returns the running replica if it is a member of the registered view, and otherwise nil.
func (k *placer) isCurrent(in arbiter.DiskInput) *Replica {
	r := k.supervisor.link.current()
	if r == nil {
		return nil
	}
	member := slices.Contains(in.Record.Members, k.host.cfg.Self)
	if s := r.Standing(); s.Phase != arbiter.Confirmed || !s.Intact || !member {
		return nil
	}
	return r
}

// giveUp takes an action that discards something, if it is still right after the replica has stopped (AR5).
func (k *placer) giveUp(ctx context.Context, action arbiter.DiskAction) error {
	k.stop()
	limited, cancel := k.scheduler.WithTimeout(ctx, registryTimeout)
	defer cancel()
	if _, err := k.host.cfg.Registry.Refresh(limited); err != nil { // normal while the root group has no view
		k.restUntil = k.scheduler.Now() + choreBackoff
		return nil
	}
	in, _ := k.input()
	switch {
	case arbiter.NextDiskAction(k.host.cfg.Self, in) != action:
		return nil
	case action == arbiter.Replace:
		k.log.Warn("rebuilding the replica on another disk", "from", in.Place.Disk, "to", in.Target)
		k.host.setFailure(k.id, nil) // that was the original's
		return k.store.Assign(k.id, in.Target)
	case action == arbiter.Restore:
		k.log.Info("the disk of the replica is back; continuing with its log")
		return k.store.Restore(k.id)
	}
	return k.store.Forget(k.id)
}

func (k *placer) startChore(c *chore, work func(context.Context, *chore)) {
	ctx, cancel := context.WithCancel(context.Background())
	k.chore = c
	c.cancel = cancel
	c.done = make(chan struct{})
	k.scheduler.Go(func() {
		work(ctx, c)
		close(c.done)
		tasks.Poke(k.woken)
	})
}

var errRestarted = errors.New("the replica has stopped meanwhile")

// verify checks all records of a replica. It leaves that running if ctx ends, since the disk may hang.
func (k *placer) verify(ctx context.Context, r *Replica) error {
	if !r.Acquire() {
		return errRestarted
	}
	var result error
	done := make(chan struct{})
	k.scheduler.Go(func() {
		defer close(done)
		defer r.Release()
		result = r.dir.Verify(r)
		if r.Engine.Err() != nil {
			result = errRestarted
		}
	})
	if err := k.scheduler.Wait(ctx, done); err != nil || result == nil {
		return err
	}
	return errs.Wrap(errs.KindOf(result), result, "keeping the original, because its copy fails verification")
}

// finishChore uses the result of the chore.
func (k *placer) finishChore(ctx context.Context) (err error) {
	c := k.chore
	k.chore = nil
	c.cancel()
	switch {
	case errors.Is(c.err, errRestarted):
		k.choresFrom = k.scheduler.Now() + minBackoff
		return nil
	case c.err != nil:
		err = c.err
	case c.moves:
		k.leave(ctx)
		err = c.finish(ctx.Err() == nil)
	default:
		err = k.store.DropLeftovers(k.id)
	}
	k.host.setMoveFailure(k.id, err)
	if err != nil {
		k.backoff = min(max(2*k.backoff, choreBackoff), maxChoreBackoff)
		k.choresFrom = k.scheduler.Now() + k.backoff
	}
	return err
}

// endChore cancels the chore, if there is one.
func (k *placer) endChore() {
	c := k.chore
	if c == nil {
		return
	}
	k.chore = nil
	c.cancel()
	_ = k.scheduler.Wait(context.Background(), c.done)
	if c.finish != nil { // cannot fail
		_ = c.finish(false) // nor can this
	}
}

// leave is like stop, but first lets the replica leave its group (RH5), unless ctx ends.
func (k *placer) leave(ctx context.Context) {
	if s := k.supervisor; s != nil {
		s.leave()
		k.scheduler.Select(ctx, 0, s.done, s.usable.Done(), nil)
	}
	k.stop()
}

// stop ends the chore and the supervisor. It waits until the replica is closed, unless its disk stops working.
func (k *placer) stop() {
	k.endChore()
	s := k.supervisor
	if s == nil {
		return
	}
	k.supervisor = nil
	if s.usable.Err() == nil {
		s.cancel()
		_ = k.scheduler.Wait(s.usable, s.done)
	}
	if s.usable.Err() != nil {
		k.log.Warn("the disk of the replica does not work; stopping the replica")
		s.link.sever()
		s.cancel()
		k.host.setFailure(k.id, nil) // the status reports the disk
	}
}

// registered decodes what the registry says about one group.
type registered struct {
	host *Host
	id   ids.Group

	input     arbiter.Input
	disk      ids.Disk        // on which this node should have its replica
	groups    int             // of the cluster
	abandoned []ids.NodeID    // whose replica the operator has given up with its disk
	decoded   <-chan struct{} // identifies the snapshot from which those came
}

// read returns the fields of an input that come from the registry, with Lost, and a channel that is closed when
// the registry changes.
func (r *registered) read() (arbiter.Input, <-chan struct{}) {
	snapshot, changed := r.host.cfg.Registry.Snapshot()
	if changed != r.decoded {
		layout, _ := registry.Get[placement.Layout](snapshot, placement.LayoutKey)
		record, _ := registry.Get[arbiter.Record](snapshot, arbiter.Key(r.id))
		g, listed := layout.Group(r.id)
		r.decoded = changed
		r.disk = g.Disks[r.host.cfg.Self]
		r.groups = len(layout.Groups)
		r.input = arbiter.Input{
			Known: snapshot != nil, Record: record, Wanted: g.Nodes, Gone: !listed && r.id <= layout.LastGroup,
		}
		r.abandoned = slices.DeleteFunc(record.Holders(), func(n ids.NodeID) bool {
			return !r.host.cfg.Abandoned(snapshot, n, r.id)
		})
	}
	in := r.input
	in.Lost = slices.DeleteFunc(in.Record.Holders(), func(n ids.NodeID) bool { // given up by the operator
		return !r.host.cfg.Removed(n) && !slices.Contains(r.abandoned, n)
	})
	return in, changed
}
