package object

import (
	"bytes"
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

const (
	// maintenanceInterval is the longest time between two checks for expired history.
	maintenanceInterval = time.Minute
	// deputyFactor is how much longer the second member in line waits with a snapshot, in case the
	// first is stuck.
	deputyFactor = 4
)

// maintain takes snapshots and discards history until the replica stops.
func (r *replica) maintain() {
	for r.ctx.Err() == nil {
		ctx, cancel := r.sched.WithTimeout(r.ctx, min(maintenanceInterval, max(r.object.options.History/2, time.Second)))
		s, urgent, periodic := r.awaitChore(ctx)
		cancel()
		r.past.expire(r.sched.Now() - maintenanceInterval)
		r.object.node.responses.expire()
		var err error
		if r.object.spec.Volatile {
			err = r.maintainMemory(urgent)
		} else if s != nil {
			err = r.endDispute(s)
		}
		if s != nil && err == nil {
			err = r.maintainStream(s, urgent, periodic)
		}
		switch errs.KindOf(err) {
		case errs.OK, errs.Interrupted, errs.Unavailable, errs.Busy, errs.Stale:
		default:
			r.log.Error("cannot take a snapshot or trim the history", "err", err)
			r.object.warn("shard %d has no new snapshot: %v", r.shard.index, err)
			_ = r.sched.Sleep(r.ctx, time.Second) // the loop checks the context
		}
	}
}

// awaitChore waits until maintenance is due, or else until ctx ends, which makes it periodic.
func (r *replica) awaitChore(ctx context.Context) (s session.Session, urgent, periodic bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	periodic = r.sched.Until(ctx, &r.mu, &r.chore, func() bool { return r.due }) != nil
	urgent = r.urgent
	r.due = false
	r.urgent = false
	r.replies.expire(r.sched.Now())
	return r.session, urgent, periodic
}

// maintainMemory takes a checkpoint of a volatile shard when that costs less than the entries since
// the last one.
func (r *replica) maintainMemory(urgent bool) error {
	r.mu.Lock()
	all := r.memory.checkpoints
	recent := r.memory.recent
	loads := r.loads
	disputed := r.disputed != 0 // the checkpoints may be wrong
	r.disputed = 0
	urgent = urgent || disputed
	r.mu.Unlock()
	if n := len(all); n > 0 && !urgent && recent < max(r.object.options.SnapshotBytes, int64(len(all[n-1].data))) {
		return nil
	}
	data, at, err := r.snapshot(r.ctx, nil, unlimited, disputed) // the history is in memory
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.loads != loads: // the state was replaced meanwhile
	case err == nil:
		r.memory.checkpoint(checkpoint{at: at, data: data}, r.object.options.HistoryBytes)
	case errs.KindOf(err) == errs.Invalid:
		r.memory = memoryHistory{} // it would grow without bound
	}
	return err
}

// endDispute stores the state that has won a check, so that no later replica loads one that has
// lost.
func (r *replica) endDispute(s session.Session) error {
	r.mu.Lock()
	verdict := r.disputed
	r.mu.Unlock()
	if verdict == 0 {
		return nil
	}
	err := r.ensureSnapshot(r.ctx, s, verdict+1, true)
	if err != nil {
		_ = r.sched.Sleep(r.ctx, client.RetryInterval) // maintain checks the context
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.due = true
	} else if r.disputed == verdict {
		r.disputed = 0
	}
	return err
}

// ensureSnapshot stores a snapshot at or after a time, unless another member has.
func (r *replica) ensureSnapshot(ctx context.Context, s session.Session, t hlc.Timestamp, forced bool) error {
	if err := r.storeSnapshot(ctx, s, forced); err != nil && errs.KindOf(err) != errs.Stale {
		return err
	}
	state, err := s.State(ctx, r.shard.id)
	if n := len(state.Snapshots); err == nil && (n == 0 || state.Snapshots[n-1].Time < t) {
		return errNotServing // another member is storing one
	}
	return err
}

// A lostUpload is a snapshot that another member's has interrupted. The replica does not interrupt that
// in turn until the stream has grown twice as much, so one of them completes (OB8).
type lostUpload struct {
	after streams.Position // of the last snapshot
	grown int64            // bytes since then
}

// maxClockLead is how far the program's clock may be ahead of the cluster's time.
const maxClockLead = 5 * time.Second

// historyCutoff returns the time before which the stream needs no history. It is 0 while the
// program's clock is ahead of the cluster's, so that a jump does not expire anything.
func (r *replica) historyCutoff(s session.Session, state streams.State) hlc.Timestamp {
	now := r.object.node.cfg.Physical()
	cutoff := max(0, now-hlc.Timestamp(r.object.options.History))
	reached := now - hlc.Timestamp(maxClockLead)
	if cutoff > state.Start.Time && reached > state.Head.Time {
		if _, err := s.Head(r.ctx, r.shard.id, reached); err != nil {
			return 0
		}
	}
	return cutoff
}

// maintainStream is the duty of the last ready member: it stores a snapshot if one is due, and trims.
func (r *replica) maintainStream(s session.Session, urgent, periodic bool) error {
	r.mu.Lock()
	ready := newest(r.members, r.members.Ready()) // OB11
	r.mu.Unlock()
	slices.Reverse(ready)
	rank := slices.Index(ready, s.Self())
	options := &r.object.options
	if rank < 0 || rank > 1 || r.object.spec.Volatile && !periodic {
		return nil
	}
	state, err := s.State(r.ctx, r.shard.id)
	if err != nil {
		return err
	}
	last := streams.Snapshot{Position: state.Start}
	if n := len(state.Snapshots); n > 0 {
		last = state.Snapshots[n-1]
	}
	cutoff := r.historyCutoff(s, state)
	grown := int64(state.Appended - last.Appended)
	threshold := max(options.SnapshotBytes, last.Size)
	due := grown >= deputyFactor*threshold
	if rank == 0 {
		due = grown >= threshold || urgent || last.Time < cutoff && last.Position != state.Head
	}
	yielding := !periodic && r.lost.after == last.Position && grown < 2*r.lost.grown
	due = due && !state.Volatile && !yielding
	if due {
		err := r.storeSnapshot(r.ctx, s, false)
		if errs.KindOf(err) == errs.Stale {
			r.lost = lostUpload{last.Position, grown}
		}
		if err != nil {
			return err
		}
	}
	if !due && (!periodic || rank > 0) {
		return nil
	}
	return r.object.node.client.Complete(r.ctx, &streams.Op{
		Code: streams.Trim, Stream: r.shard.id, At: streams.Position{Time: cutoff}, Keep: uint64(options.HistoryBytes),
	})
}

// storeSnapshot stores a snapshot of the present state. Calls take turns, because the stream cannot
// tell apart two uploads of one session at one position, and their encodings may differ (OB8).
func (r *replica) storeSnapshot(ctx context.Context, s session.Session, forced bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.sched.Until(ctx, &r.mu, &r.stored, func() bool { return !r.storing }); err != nil {
		return err
	}
	var err error
	r.storing = true
	tasks.Unlocked(&r.mu, func() { err = r.upload(ctx, s, forced) })
	r.storing = false
	r.stored.Broadcast()
	return err
}

func (r *replica) upload(ctx context.Context, s session.Session, forced bool) error {
	data, at, err := r.snapshot(ctx, s, unlimited, forced)
	if err != nil {
		return err
	}
	return client.WriteSnapshot(ctx, r.sched, s, r.shard.id, at, bytes.NewReader(data))
}
