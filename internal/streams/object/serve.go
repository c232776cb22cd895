package object

import (
	"context"
	"math"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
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
	running := r.running[q.handle] > 0
	r.mu.Unlock()
	if q.verb == verbRunning && running {
		return nil, nil
	}
	if s == nil || r.isPaused() || q.verb == verbRunning {
		return nil, errNotServing
	}
	switch q.verb {
	case verbReplies:
		response, err = r.serveReplies(ctx, s, q)
	case verbState, verbCheckedState, verbExport:
		response, err = r.serveState(ctx, s, q)
	case verbWatch:
		response, err = r.serveWatch(ctx, s, q)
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
// the session s first, because a crash may have lost some of what it has executed, or if it pauses.
func (r *replica) await(ctx context.Context, s session.Session, t hlc.Timestamp) error {
	r.waiters.Add(1)
	defer r.waiters.Add(-1)
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.sched.Until(ctx, &r.mu, &r.progress, func() bool {
		return r.session != s || r.applied.Time >= t || r.isPaused()
	})
	if err == nil && (r.session != s || r.applied.Time < t) {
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

func (r *replica) serveState(ctx context.Context, s session.Session, q *request) ([]byte, error) {
	if _, err := r.catchUp(ctx, s); err != nil {
		return nil, err
	}
	if q.verb == verbExport {
		if !r.isNewest() {
			return nil, errNotServing
		}
		data, _, err := r.snapshot(ctx, s, limit{math.MaxUint64, q.at.Time}, false)
		return data, err
	}
	data, at, err := r.snapshot(ctx, s, unlimited, q.verb == verbCheckedState)
	return append(streams.AppendPosition(nil, at), data...), err
}

// isNewest reports whether no ready member runs a later release, whose state may have more (OB11).
func (r *replica) isNewest() bool {
	members := r.currentMembers()
	latest := newest(members, members.Ready())
	return len(latest) == 0 || infoOf(members, latest[0]).release <= r.object.typ.Release
}

func (r *replica) serveSnapshot(ctx context.Context, s session.Session) error {
	head, err := r.catchUp(ctx, s)
	if err != nil {
		return err
	}
	if !r.isNewest() {
		return errNotServing
	}
	return r.ensureSnapshot(ctx, s, head.Time, false)
}

func (r *replica) serveQuery(ctx context.Context, s session.Session, q *request) ([]byte, error) {
	l := unlimited
	now := hlc.Timestamp(0)
	switch q.verb {
	case verbQuery:
		if r.object.typ.Timed[q.method] {
			var err error
			if now, err = r.now(ctx, s); err != nil {
				return nil, err
			}
		}
	case verbQueryTime:
		l = limit{math.MaxUint64, q.at.Time}
		now = q.at.Time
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
	reply, ok, err := r.queryLive(q, l, now)
	if !ok {
		err = r.withPast(ctx, s, l, head, func(m *machine) (err error) {
			reply, err = r.query(m, q, now)
			return err
		})
	}
	return appendReply(nil, reply), err
}

// now reads the clock that stamps the shard's updates, and waits until no crash can turn it back. The
// clocks of the hosts would not do, because each query may go to another.
func (r *replica) now(ctx context.Context, s session.Session) (hlc.Timestamp, error) {
	result, err := client.Submit(ctx, r.sched, s, &streams.Op{Code: streams.Now, Stream: r.shard.id}, nil)
	if err == nil {
		_, err = s.Head(ctx, r.shard.id, result.Time)
	}
	if errs.KindOf(err) == errs.Future { // a crash has lost the operation
		err = errNotServing
	}
	return result.Time, err
}

// queryLive runs a query on the live state, unless that is beyond the limit.
func (r *replica) queryLive(q *request, l limit, now hlc.Timestamp) (_ Reply, ok bool, err error) {
	r.state.RLock()
	defer r.state.RUnlock()
	if r.live == nil {
		return Reply{}, true, errNotServing
	}
	if !l.includes(r.live.at) {
		return Reply{}, false, nil
	}
	reply, err := r.query(r.live, q, now)
	return reply, true, err
}

// query runs a query on m, and meanwhile lets its caller find out that it is running.
func (r *replica) query(m *machine, q *request, now hlc.Timestamp) (Reply, error) {
	count := func(n int) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.running[q.handle] += n
		if r.running[q.handle] == 0 {
			delete(r.running, q.handle)
		}
	}
	count(1)
	defer count(-1)
	return m.query(q.method, now, q.arg)
}

// withPast calls fn with the second copy of the state, which it first brings to a limit.
func (r *replica) withPast(
	ctx context.Context, s session.Session, l limit, head streams.Position, fn func(*machine) error,
) error {
	m, err := r.past.acquire(ctx, r.sched)
	if err != nil {
		return err
	}
	defer func() { r.past.release(m, r.sched.Now()) }()
	if m, err = r.rebuild(ctx, s, m, l, head); err != nil {
		return err
	}
	return fn(m)
}
