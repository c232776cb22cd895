package object

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// load gives the replica a state to continue from, unless it has one. It returns the entries after
// that state which it has read meanwhile.
func (r *replica) load(s session.Session, joined *streams.Result) ([]streams.Entry, error) {
	ready := joined.Members.Ready()
	founder := joined.Members[len(joined.Members)-1].Ready
	if r.donors != nil { // OB10
		r.donors = slices.DeleteFunc(r.donors, func(id streams.MemberID) bool { return !slices.Contains(ready, id) })
		if len(r.donors) > 0 {
			return r.transfer(s, joined, verbCheckedState, r.donors)
		}
		r.donors = nil
		if !founder { // a state that has differed is better than none
			r.setLive(nil)
		}
	}
	if !r.object.spec.Volatile {
		if r.live != nil {
			return nil, nil
		}
		r.avoidNewInit(s, joined.Members)
		m, err := r.base(r.ctx, s, nil, unlimited)
		if err == nil {
			r.setLive(m)
		}
		return nil, err
	}
	previous := r.epoch
	r.epoch = joined.Epoch
	switch {
	case r.live != nil && (previous == joined.Epoch || founder && previous+1 == joined.Epoch):
		return nil, nil // if it has missed an entry, Read says so
	case founder:
		if joined.Epoch > 1 {
			r.log.Warn("no replica of the volatile shard is left; it starts empty")
		}
		r.setLive(r.initial(joined.Position))
		r.remember(checkpoint{at: joined.Position, initial: true, beginning: joined.Epoch == 1})
		return nil, nil
	}
	r.setLive(nil)
	return r.transfer(s, joined, verbState, newest(joined.Members, ready))
}

// avoidNewInit has a member store the shard's first snapshot if all run earlier releases. Type.New may
// have changed since, so a replay from the beginning could end in another state than theirs. After a
// failure, the next check finds that.
func (r *replica) avoidNewInit(s session.Session, members streams.Members) {
	isSelf := func(id streams.MemberID) bool { return id == s.Self() }
	others := newest(members, slices.DeleteFunc(members.Ready(), isSelf))
	if len(others) == 0 || infoOf(members, others[0]).release >= r.object.typ.Release {
		return
	}
	for _, member := range others {
		if state, err := s.State(r.ctx, r.shard.id); err != nil || len(state.Snapshots) > 0 {
			return
		}
		if _, err := r.shard.call(r.ctx, s, member, &request{verb: verbSnapshot}, slowTimeout); err != nil {
			r.log.Warn("a host of an earlier release has not stored a snapshot", "member", member, "err", err)
		}
	}
}

func (r *replica) initial(at streams.Position) *machine {
	return newMachine(r.object.typ, r.shard.index, r.object.typ.New(), at)
}

// transfer loads the state from one of the donors. It reads the stream meanwhile, because the nodes
// keep only the tail of a volatile one.
func (r *replica) transfer(
	s session.Session, joined *streams.Result, v verb, donors []streams.MemberID,
) (entries []streams.Entry, err error) {
	ctx, cancel := context.WithCancel(r.ctx)
	reader := tasks.Group{Scheduler: r.sched}
	reader.Go(func() {
		for at := joined.Position; ; at = entries[len(entries)-1].Position {
			next, err := s.Read(ctx, r.shard.id, at, false)
			if err != nil {
				return
			}
			entries = append(entries, next...)
		}
	})
	err = errNotServing
	for _, member := range donors {
		err = r.transferFrom(s, member, &request{verb: v, at: joined.Position})
		if kind := errs.KindOf(err); kind == errs.OK || kind == errs.Invalid || kind == errs.NotSupported {
			break
		}
		r.log.Debug("cannot load the state", "member", member, "err", err)
		err = errNotServing
	}
	cancel()
	reader.Wait()
	if err == nil {
		r.donors = nil
		r.epoch = joined.Epoch
	}
	for err == nil && len(entries) > 0 && entries[0].Time <= r.live.at.Time {
		entries = entries[1:]
	}
	if err == nil && len(entries) > 0 && entries[0].Prev != r.live.at {
		err = errs.New(errs.Stale, "the stream does not continue the state of another member")
	}
	return entries, err
}

// transferFrom loads a member's state at or after q.at. If the epoch has changed meanwhile, the
// stream refuses to list this replica as ready.
func (r *replica) transferFrom(s session.Session, member streams.MemberID, q *request) error {
	response, err := r.shard.call(r.ctx, s, member, q, slowTimeout)
	if errs.KindOf(err) == errs.Invalid { // the member cannot encode its state, which an update may correct
		r.log.Error("waiting for a state that can be transferred", "member", member, "err", err)
		r.object.warn("shard %d waits for its state: %v", r.shard.index, err)
		return cmp.Or(r.sched.Sleep(r.ctx, time.Second), error(errNotServing))
	} else if err != nil {
		return err
	}
	d := codec.NewDecoder(response)
	c := checkpoint{at: streams.ReadPosition(&d), data: d.Take(d.Len())}
	if !d.Done() || c.at.Time < q.at.Time {
		return errs.New(errs.Corrupt, "malformed state from member %v", member)
	}
	m, err := restore(r.object.typ, r.shard.index, bytes.NewReader(c.data), c.at)
	if err == nil {
		r.setLive(m)
		r.remember(c)
	}
	return err
}

// remember adds a checkpoint to the history of a volatile shard.
func (r *replica) remember(c checkpoint) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.object.spec.Volatile {
		r.memory.checkpoint(c, r.object.options.HistoryBytes)
	}
}
