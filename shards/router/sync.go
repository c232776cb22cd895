package router

import (
	"context"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/wire"
)

// Sync blocks until these operations are durable (RT5): all that the foreground lane was given, all
// that the router has read, and every operation on subs that has completed through any router. Sync
// fails like Lane.Submit.
func (r *Router) Sync(ctx context.Context, subs ...ids.Subgroup) error {
	var complete bool
	if done := make(chan struct{}); r.Foreground().trySync(subs, func(ok bool) {
		complete = ok
		close(done)
	}) {
		if err := r.wait(ctx, done); err != nil || complete {
			return err
		}
	}
	return r.Foreground().syncInTurn(ctx, subs)
}

// trySync starts a Sync that needs just one request to one group, and reports whether it could. The
// request follows the calls in flight without waiting for their results, so a write and its fsync
// share a round trip.
//
// done learns whether the request has covered all those calls. For example, the group may have
// rejected a call, which the lane then sends again after the sync. The caller must then fall back
// on syncInTurn.
func (s *Lane) trySync(subs []ids.Subgroup, done func(complete bool)) bool {
	r := s.router
	r.mu.Lock()
	defer r.unlock()
	q := wire.Request{Verb: wire.VerbSync}
	conns := s.undurableLocked()
	last := (*Call)(nil)
	if len(s.queue) > 0 {
		conns = append(conns, s.conn)
		last = s.queue[len(s.queue)-1]
	}
	if len(subs) > 0 {
		conns = append(conns, r.table.Load().conns[subs[0]])
		q.Sub = subs[0]
		q.Limit = 1
	}
	conns = slices.Compact(conns)
	if len(conns) != 1 || len(subs) > 1 || s.sent < len(s.queue) ||
		!tasks.Closed(conns[0].opened) || last != nil && last.optional {
		return false
	}
	conns[0].enqueueLocked(&pending{Request: q, done: func(p *wire.Response) {
		r.mu.Lock()
		complete := p.Kind == errs.OK && (last == nil || last.durableLocked())
		r.mu.Unlock()
		done(complete)
	}})
	return true
}

// syncInTurn is Sync for all cases: it waits for the calls in flight, and then syncs the groups.
func (s *Lane) syncInTurn(ctx context.Context, subs []ids.Subgroup) error {
	r := s.router
	if err := s.awaitSubmitted(ctx); err != nil {
		return err
	}
	for {
		err := s.syncGroups(ctx, subs)
		if errs.KindOf(err) != errs.Moved {
			return err
		}
		if err := r.pause(ctx); err != nil {
			return err
		}
	}
}

// SyncOwner blocks until every operation on sub that has completed anywhere is durable. Unlike
// Sync, it needs only the group that owns sub.
//
// v is 0, or the version of an optional operation on sub. If a crash has undone that operation,
// SyncOwner fails with errs.Fenced, but the router does not stop.
func (r *Router) SyncOwner(ctx context.Context, sub ids.Subgroup, v ids.Version) error {
	_, err := r.ask(ctx, wire.Request{Verb: wire.VerbSync, Sub: sub, Limit: 1, Version: v}, false)
	return err
}

// Stalled probes all groups at once, and returns one subgroup of each group that has not passed
// when ctx ends. A probe has two parts. A linearizable read stops working soon after a member has
// fallen silent. A sync needs the disk of every member, and so reveals a disk that hangs. The reads
// do not become dependencies of later operations.
func (r *Router) Stalled(ctx context.Context) (stalled []ids.Subgroup) {
	var replies []*reply
	groups, subs := r.Owners()
	r.mu.Lock()
	for _, g := range groups {
		c := r.table.Load().conns[subs[g][0]]
		read := c.requestLocked(wire.Request{Verb: wire.VerbReadLatest, Sub: subs[g][0]}, false)
		read.pending.optional = true
		replies = append(replies, read, c.requestLocked(wire.Request{Verb: wire.VerbSync, Sub: subs[g][0], Limit: 1}, false))
	}
	r.unlock()
	for _, reply := range replies {
		if _, err := reply.wait(ctx); err != nil { // a move counts too, because it seals the subgroup
			stalled = append(stalled, reply.pending.Sub)
		}
	}
	return slices.Compact(stalled)
}

// SyncThen is the non-blocking form of Sync. It calls fn with the result, as Call.Then does, and
// returns false instead if Sync would fail at once.
func (r *Router) SyncThen(fn func(error), subs ...ids.Subgroup) bool {
	if r.Err() != nil {
		return false
	}
	finish := func(complete bool) {
		if complete {
			r.runCallback(func() { fn(nil) })
		} else {
			r.cfg.Scheduler.Go(func() { fn(r.Foreground().syncInTurn(context.Background(), subs)) })
		}
	}
	if !r.Foreground().trySync(subs, finish) {
		finish(false)
	}
	return true
}

// awaitSubmitted waits for the calls that the lane has now.
func (s *Lane) awaitSubmitted(ctx context.Context) error {
	r := s.router
	last := (*Call)(nil)
	r.mu.Lock()
	s.advanceLocked()
	if len(s.queue) > 0 {
		last = s.queue[len(s.queue)-1]
	}
	r.unlock()
	if last == nil {
		return r.Err()
	}
	r.Publish()
	_, err := last.Wait(ctx)
	// The lane has given up on the optional call. Calls finish in order, so the earlier calls have
	// finished too.
	if last.optional && errs.KindOf(err) == errs.Unavailable {
		return r.Err()
	}
	return err
}

// syncGroups syncs the owners of subs and the groups on which the lane depends, all at
// once. It fails with errs.Moved if the routes of subs are out of date.
func (s *Lane) syncGroups(ctx context.Context, subs []ids.Subgroup) error {
	r := s.router
	var replies []*reply
	r.mu.Lock()
	t := r.table.Load()
	conns := s.undurableLocked()
	for _, sub := range subs {
		c := t.conns[sub]
		conns = slices.DeleteFunc(conns, func(o *conn) bool { return o == c })
		replies = append(replies, c.requestLocked(wire.Request{Verb: wire.VerbSync, Sub: sub, Limit: 1}, false))
	}
	for _, c := range conns {
		replies = append(replies, c.requestLocked(wire.Request{Verb: wire.VerbSync}, false))
	}
	r.unlock()
	for _, reply := range replies {
		if _, err := reply.wait(ctx); err != nil {
			return err
		}
	}
	return nil
}

// A reply is the future of one request.
type reply struct {
	conn     *conn
	pending  pending
	arrived  chan struct{}
	response *wire.Response
}

func (c *conn) requestLocked(q wire.Request, patient bool) *reply {
	f := &reply{conn: c, arrived: make(chan struct{})}
	f.pending = pending{Request: q, patient: patient, done: f.complete}
	c.enqueueLocked(&f.pending)
	return f
}

func (f *reply) complete(p *wire.Response) {
	f.response = p
	close(f.arrived)
}

// wait returns the response, which is nil if there is none, and its error.
func (f *reply) wait(ctx context.Context) (*wire.Response, error) {
	r := f.conn.router
	if err := r.wait(ctx, f.arrived); err != nil {
		r.mu.Lock()
		defer r.unlock()
		f.conn.cancelLocked(&f.pending)
		return nil, err
	}
	return f.response, f.response.Err()
}

// ask sends a request to the owner of q.Sub, and waits for the response. While the subgroup is
// moving, ask repeats the request under the latest routes. A patient request ignores
// Config.Timeout.
func (r *Router) ask(ctx context.Context, q wire.Request, patient bool) (*wire.Response, error) {
	for began := r.cfg.Monotonic(); ; {
		r.mu.Lock()
		f := r.table.Load().conns[q.Sub].requestLocked(q, patient)
		r.unlock()
		p, err := f.wait(ctx)
		if errs.KindOf(err) != errs.Moved {
			return p, err
		}
		if timeout := r.cfg.Timeout; !patient && timeout > 0 && r.cfg.Monotonic()-began > timeout {
			return nil, errs.New(errs.IO, "subgroup %d has been moving for more than %v", q.Sub, timeout)
		}
		if err := r.pause(ctx); err != nil {
			return nil, err
		}
	}
}
