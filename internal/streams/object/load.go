package object

import (
	"bytes"
	"context"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// load gives the replica a state to continue from, unless it has one. It returns the entries after
// that state which it has read meanwhile.
func (r *replica) load(s session.Session, joined *streams.Result) ([]streams.Entry, error) {
	if !r.object.spec.Volatile {
		if r.live != nil {
			return nil, nil
		}
		m, err := r.base(r.ctx, s, nil, unlimited)
		if err == nil {
			r.setLive(m)
		}
		return nil, err
	}
	founder, previous := joined.Members[len(joined.Members)-1].Ready, r.epoch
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
	return r.transfer(s, joined)
}

func (r *replica) initial(at streams.Position) *machine {
	return newMachine(r.object.typ, r.shard.index, r.object.typ.New(), at)
}

// transfer loads the state of a volatile shard from a ready member. It reads the stream meanwhile,
// because the nodes keep only its tail.
func (r *replica) transfer(s session.Session, joined *streams.Result) (entries []streams.Entry, err error) {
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
	for _, member := range joined.Members.Ready() {
		if err = r.transferFrom(s, member, joined.Position); err == nil || errs.KindOf(err) == errs.Invalid {
			break
		}
		r.log.Debug("cannot load the state", "member", member, "err", err)
		err = errNotServing
	}
	cancel()
	reader.Wait()
	for err == nil && len(entries) > 0 && entries[0].Time <= r.live.at.Time {
		entries = entries[1:]
	}
	if err == nil && len(entries) > 0 && entries[0].Prev != r.live.at {
		err = errs.New(errs.Stale, "the stream does not continue the state of another member")
	}
	return entries, err
}

// transferFrom loads a member's state at or after a position. If the epoch has changed meanwhile, the
// stream refuses to list this replica as ready.
func (r *replica) transferFrom(s session.Session, member streams.MemberID, from streams.Position) error {
	response, err := r.shard.call(r.ctx, s, member, &request{verb: verbState, at: from}, slowTimeout)
	if err != nil {
		return err
	}
	d := codec.NewDecoder(response)
	c := checkpoint{at: streams.ReadPosition(&d), data: d.Take(d.Len())}
	if !d.Done() || c.at.Time < from.Time {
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
	r.memory.checkpoint(c, r.object.options.HistoryBytes)
}
