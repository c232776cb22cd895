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
		}
		if s != nil && err == nil {
			err = r.maintainStream(s, urgent, periodic)
		}
		switch errs.KindOf(err) {
		case errs.OK, errs.Interrupted, errs.Unavailable, errs.Busy, errs.Stale:
		default:
			r.log.Error("cannot take a snapshot or trim the history", "err", err)
			_ = r.sched.Sleep(r.ctx, time.Second) // the loop checks the context
		}
	}
}

// awaitChore waits until maintenance is due, or else until ctx ends, which makes it periodic.
func (r *replica) awaitChore(ctx context.Context) (s session.Session, urgent, periodic bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	periodic = r.sched.Until(ctx, &r.mu, &r.chore, func() bool { return r.due }) != nil
	urgent, r.due, r.urgent = r.urgent, false, false
	r.replies.expire(r.sched.Now())
	return r.session, urgent, periodic
}

// maintainMemory takes a checkpoint of a volatile shard when that costs less than the entries since
// the last one.
func (r *replica) maintainMemory(urgent bool) error {
	r.mu.Lock()
	all, recent := r.memory.checkpoints, r.memory.recent
	r.mu.Unlock()
	size := 0
	if len(all) > 0 {
		size = len(all[len(all)-1].data)
		if !urgent && recent < max(r.object.options.SnapshotBytes, int64(size)) {
			return nil
		}
	}
	r.state.RLock()
	defer r.state.RUnlock()
	if r.live == nil {
		return errNotServing
	}
	data, err := r.live.snapshot(size)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.memory = memoryHistory{} // it would grow without bound
	} else {
		r.memory.checkpoint(checkpoint{at: r.live.at, data: data}, r.object.options.HistoryBytes)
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
	cutoff, reached := max(0, now-hlc.Timestamp(r.object.options.History)), now-hlc.Timestamp(maxClockLead)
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
	ready := r.members.Ready()
	r.mu.Unlock()
	slices.Reverse(ready)
	rank, options := slices.Index(ready, s.Self()), &r.object.options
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
	grown, threshold := int64(state.Appended-last.Appended), max(options.SnapshotBytes, last.Size)
	due := grown >= deputyFactor*threshold
	if rank == 0 {
		due = grown >= threshold || urgent || last.Time < cutoff && last.Position != state.Head
	}
	yielding := !periodic && r.lost.after == last.Position && grown < 2*r.lost.grown
	if due = due && !state.Volatile && !yielding; due {
		err := r.storeSnapshot(r.ctx, s, int(last.Size))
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

// encodeLive returns a snapshot of the live state. Updates wait meanwhile.
func (r *replica) encodeLive(sizeHint int) ([]byte, streams.Position, error) {
	r.state.RLock()
	defer r.state.RUnlock()
	if r.live == nil {
		return nil, streams.Position{}, errNotServing
	}
	data, err := r.live.snapshot(sizeHint)
	return data, r.live.at, err
}

// storeSnapshot stores a snapshot of the live state. Calls take turns, because the stream cannot tell
// apart two uploads of one session at one position, and their encodings may differ (OB8).
func (r *replica) storeSnapshot(ctx context.Context, s session.Session, sizeHint int) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.sched.Until(ctx, &r.mu, &r.stored, func() bool { return !r.storing }); err != nil {
		return err
	}
	var err error
	r.storing = true
	tasks.Unlocked(&r.mu, func() { err = r.upload(ctx, s, sizeHint) })
	r.storing = false
	r.stored.Broadcast()
	return err
}

func (r *replica) upload(ctx context.Context, s session.Session, sizeHint int) error {
	data, at, err := r.encodeLive(sizeHint)
	if err != nil {
		return err
	}
	return client.WriteSnapshot(ctx, r.sched, s, r.shard.id, at, bytes.NewReader(data))
}
