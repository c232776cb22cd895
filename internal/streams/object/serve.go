package object

import (
	"context"
	"math"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// serve answers a request from this program or another. r may be nil. It fails with errs.Busy if the
// caller should try again or elsewhere, and with errs.Stale if this replica lacks the history.
func (r *replica) serve(ctx context.Context, q *request) (response []byte, err error) {
	if r == nil {
		return nil, errNotServing
	}
	r.mu.Lock()
	s := r.session
	r.mu.Unlock()
	if s == nil {
		return nil, errNotServing
	}
	switch q.verb {
	case verbReplies:
		response, err = r.serveReplies(ctx, s, q)
	case verbState:
		response, err = r.serveState(ctx, s)
	case verbSnapshot:
		err = r.serveSnapshot(ctx, s)
	default:
		response, err = r.serveQuery(ctx, s, q)
	}
	if errs.KindOf(err) == errs.Unavailable {
		err = errNotServing
	}
	return response, err
}

// await waits until the replica has executed the entries up to a time. It fails if the replica leaves
// the session s first, because a crash may have lost some of what it has executed.
func (r *replica) await(ctx context.Context, s session.Session, t hlc.Timestamp) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.sched.Until(ctx, &r.mu, &r.progress, func() bool { return r.session != s || r.applied.Time >= t })
	if err == nil && r.session != s {
		return errNotServing
	}
	return err
}

// catchUp waits until the replica has executed every entry that was complete at the call (OB3).
func (r *replica) catchUp(ctx context.Context, s session.Session) (streams.Position, error) {
	head, err := s.Head(ctx, r.shard.id, 0)
	if err == nil {
		err = r.await(ctx, s, head.Time)
	}
	return head, err
}

func (r *replica) serveReplies(ctx context.Context, s session.Session, q *request) (_ []byte, err error) {
	if q.own { // the node has delivered the batch already
		err = r.await(ctx, s, q.at.Time)
	} else if replies, ok := r.cachedReplies(q.at); ok {
		return replies, nil
	} else {
		_, err = r.catchUp(ctx, s)
	}
	if err != nil {
		return nil, err
	}
	if replies, ok := r.cachedReplies(q.at); ok {
		return replies, nil
	}
	return nil, errs.New(errs.Stale, "the reply to version %d of shard %d is not available", q.at.Version, r.shard.index)
}

func (r *replica) cachedReplies(at streams.Position) ([]byte, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.replies.get(at)
}

func (r *replica) serveState(ctx context.Context, s session.Session) ([]byte, error) {
	if _, err := r.catchUp(ctx, s); err != nil {
		return nil, err
	}
	data, at, err := r.encodeLive(0)
	return append(streams.AppendPosition(nil, at), data...), err
}

func (r *replica) serveSnapshot(ctx context.Context, s session.Session) error {
	head, err := r.catchUp(ctx, s)
	if err != nil {
		return err
	}
	if err = r.storeSnapshot(ctx, s, 0); errs.KindOf(err) != errs.Stale {
		return err
	}
	state, err := s.State(ctx, r.shard.id)
	if n := len(state.Snapshots); err == nil && (n == 0 || state.Snapshots[n-1].Time < head.Time) {
		return errNotServing // another member is storing one
	}
	return err
}

func (r *replica) serveQuery(ctx context.Context, s session.Session, q *request) ([]byte, error) {
	l := unlimited
	switch q.verb {
	case verbQueryTime:
		l = limit{math.MaxUint64, q.at.Time}
	case verbQueryVersion:
		l = limit{q.at.Version, hlc.Latest}
	}
	head, err := r.catchUp(ctx, s)
	if err != nil {
		return nil, err
	}
	if q.verb == verbQueryVersion && q.at.Version > head.Version {
		return nil, errs.New(errs.Future, "shard %d has only reached version %d", r.shard.index, head.Version)
	}
	reply, ok, err := r.queryLive(q, l)
	if !ok {
		reply, err = r.queryPast(ctx, s, q, l, head)
	}
	return appendReply(nil, reply), err
}

// queryLive runs a query on the live state, unless that is beyond the limit.
func (r *replica) queryLive(q *request, l limit) (_ Reply, ok bool, err error) {
	r.state.RLock()
	defer r.state.RUnlock()
	if r.live == nil {
		return Reply{}, true, errNotServing
	}
	if !l.includes(r.live.at) {
		return Reply{}, false, nil
	}
	reply, err := r.live.query(q.method, q.arg)
	return reply, true, err
}

func (r *replica) queryPast(
	ctx context.Context, s session.Session, q *request, l limit, head streams.Position,
) (Reply, error) {
	m, err := r.past.acquire(ctx, r.sched)
	if err != nil {
		return Reply{}, err
	}
	defer func() { r.past.release(m, r.sched.Now()) }()
	if m, err = r.rebuild(ctx, s, m, l, head); err != nil {
		return Reply{}, err
	}
	return m.query(q.method, q.arg)
}
