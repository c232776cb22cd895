package router

import (
	"context"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Sync blocks until everything that the foreground stream was given or the router has read is
// durable on all of its replicas, and so is every operation on subs that has completed anywhere
// (RT5). It fails like Stream.Submit.
func (r *Router) Sync(ctx context.Context, subs ...ids.Subgroup) error {
	if root := r.direct(); root != nil {
		p, err := root.Engine.SyncAsync()
		if err == nil {
			r.await(ctx, p.Ready)
			_, err = p.Wait(ctx)
		}
		if err != nil || r.Direct() { // otherwise some operations may have been rejected
			return err
		}
	}
	if err := r.awaitSubmitted(ctx); err != nil {
		return err
	}
	for {
		err := r.syncGroups(ctx, subs)
		if errs.KindOf(err) != errs.Moved {
			return err
		}
		if err := r.pause(ctx); err != nil {
			return err
		}
	}
}

// SyncOwner blocks until every operation on sub that has completed anywhere is durable. Unlike Sync, it
// needs no other group. If v is not 0, it is the version of an optional operation on sub, and SyncOwner
// fails with errs.Fenced if a crash has undone that. The router continues all the same.
func (r *Router) SyncOwner(ctx context.Context, sub ids.Subgroup, v ids.Version) error {
	_, err := r.ask(ctx, request{verb: verbSync, sub: sub, limit: 1, version: v}, false)
	return err
}

// SyncThen is the non-blocking form of Sync. It calls fn with the result, as Call.Then does, and
// returns false instead if Sync would fail at once.
func (r *Router) SyncThen(fn func(error), subs ...ids.Subgroup) bool {
	routed := func() { r.cfg.Go(func() { fn(r.Sync(context.Background(), subs...)) }) }
	root := r.direct()
	if root == nil {
		routed()
		return true
	}
	p, err := root.Engine.SyncAsync()
	if err != nil {
		return false
	}
	p.Then(func(err error) {
		if r.Direct() {
			fn(err)
		} else {
			routed()
		}
	})
	return true
}

// awaitSubmitted waits for the calls that the foreground stream has now.
func (r *Router) awaitSubmitted(ctx context.Context) error {
	s := r.Foreground()
	for {
		r.mu.Lock()
		s.advanceLocked()
		settled, last := s.started || r.bare.inFlight.Load() == 0, (*Call)(nil)
		if len(s.queue) > 0 {
			last = s.queue[len(s.queue)-1]
		}
		r.unlock()
		switch {
		case !settled:
			if err := r.pause(ctx); err != nil {
				return err
			}
		case last == nil:
			return r.Err()
		default:
			if err := r.wait(ctx, last.done); err != nil {
				return err
			}
			return last.err
		}
	}
}

// syncGroups syncs the owners of subs and the groups on which the foreground stream depends, all at
// once. It fails with errs.Moved if the routes of subs are out of date.
func (r *Router) syncGroups(ctx context.Context, subs []ids.Subgroup) error {
	var replies []*reply
	r.mu.Lock()
	t, conns := r.table.Load(), r.Foreground().undurableLocked()
	for _, sub := range subs {
		c := t.conns[sub]
		conns = slices.DeleteFunc(conns, func(o *conn) bool { return o == c })
		replies = append(replies, c.requestLocked(request{verb: verbSync, sub: sub, limit: 1}, false))
	}
	for _, c := range conns {
		replies = append(replies, c.requestLocked(request{verb: verbSync}, false))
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
	response *response
}

func (c *conn) requestLocked(q request, patient bool) *reply {
	f := &reply{conn: c, arrived: make(chan struct{})}
	f.pending = pending{request: q, patient: patient, done: func(p *response) {
		f.response = p
		close(f.arrived)
	}}
	c.enqueueLocked(&f.pending)
	return f
}

// wait returns the response, which is nil if there is none, and its error.
func (f *reply) wait(ctx context.Context) (*response, error) {
	r := f.conn.router
	if err := r.wait(ctx, f.arrived); err != nil {
		r.mu.Lock()
		defer r.unlock()
		f.conn.cancelLocked(&f.pending)
		return nil, err
	}
	return f.response, f.response.err()
}

// roundTrip sends a request to a group and waits for the response.
func (r *Router) roundTrip(ctx context.Context, g ids.Group, q request) (*response, error) {
	r.mu.Lock()
	f := r.connLocked(g).requestLocked(q, false)
	r.unlock()
	return f.wait(ctx)
}

// ask sends a request to the owner of q.sub, wherever it moves, and waits for the response.
func (r *Router) ask(ctx context.Context, q request, patient bool) (*response, error) {
	for began := r.cfg.Monotonic(); ; {
		r.mu.Lock()
		f := r.table.Load().conns[q.sub].requestLocked(q, patient)
		r.unlock()
		p, err := f.wait(ctx)
		if errs.KindOf(err) != errs.Moved {
			return p, err
		}
		if timeout := r.cfg.Timeout; !patient && timeout > 0 && r.cfg.Monotonic()-began > timeout {
			return nil, errs.New(errs.IO, "subgroup %d has been moving for more than %v", q.sub, timeout)
		}
		if err := r.pause(ctx); err != nil {
			return nil, err
		}
	}
}
