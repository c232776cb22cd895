package remote

import (
	"context"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
	"dfs/shards/group"
	"dfs/shards/router"
)

// retryDelay is the pause before a call is repeated because a subgroup has moved.
const retryDelay = 20 * time.Millisecond

// A Method is an rpc.Method that a replica serves. Its request is limited to shards.MaxData bytes.
type Method[Req, Reply any] string

// A Handler serves a call on a replica, which stays open meanwhile. It may block until ctx ends,
// and may run more than once for a call.
type Handler[Req, Reply any] func(context.Context, *group.Replica, Req) (Reply, error)

// A request is answered with a page of the rpc.Reply. The router carries the name of the method.
type request[T any] struct {
	Subs []ids.Subgroup // those that the replica must own
	Next *cursor        `cbor:",omitempty"` // continues a long reply
	Body T
}

// Handle registers the method's handler. Every node must do the same.
func (m Method[Req, Reply]) Handle(r *router.Router, fn Handler[Req, Reply]) {
	var long pager
	r.Gateway().Handle(string(m), func(ctx context.Context, replica *group.Replica, b []byte) ([]byte, error) {
		q, err := rpc.UnmarshalStrict[request[Req]](b)
		if err != nil {
			return nil, err
		}
		if q.Next != nil {
			return rpc.Marshal(long.next(*q.Next)), nil
		}
		if !Owns(replica, q.Subs...) {
			return nil, errs.Moved
		}
		body, err := fn(ctx, replica, q.Body)
		switch {
		case !Owns(replica, q.Subs...):
			return nil, errs.Moved
		case err != nil && !replica.Engine.Serving():
			return nil, errs.Wrap(errs.Unavailable, err, "serve a call") // the router tries another replica
		}
		return rpc.Marshal(long.first(rpc.Reply(body, err))), nil
	})
}

// Encode returns the request that Call sends.
func (m Method[Req, Reply]) Encode(body Req, subs ...ids.Subgroup) []byte {
	return rpc.Marshal(request[Req]{Subs: subs, Body: body})
}

// Decode returns the arguments of Encode as the handler gets them. It fails with errs.Invalid.
func (m Method[Req, Reply]) Decode(b []byte) (Req, []ids.Subgroup, error) {
	q, err := rpc.UnmarshalStrict[request[Req]](b)
	return q.Body, q.Subs, err
}

// Owns reports whether a replica's group owns all of subs.
func Owns(replica *group.Replica, subs ...ids.Subgroup) bool {
	return !slices.ContainsFunc(subs, func(sub ids.Subgroup) bool { return replica.State(sub) != group.Owned })
}

// Call calls a replica of a group, and waits while there is none. It fails with errs.Moved if the
// group does not own all of subs or was deleted, and with errs.Interrupted if ctx ends.
func (m Method[Req, Reply]) Call(
	ctx context.Context, r *router.Router, g ids.Group, body Req, subs ...ids.Subgroup,
) (none Reply, _ error) {
	var reply []byte
	for q := (request[Req]{Subs: subs, Body: body}); ; {
		b, err := r.Call(ctx, g, string(m), rpc.Marshal(q))
		if errs.KindOf(err) == errs.Interrupted {
			err = errs.New(errs.Interrupted, "group %d did not answer", g)
		}
		if err != nil {
			return none, err
		}
		switch p, err := rpc.Unmarshal[page](b); {
		case err != nil:
			return none, err
		case p.Data == nil && q.Next != nil: // another replica has taken over
			q.Next = nil
			reply = nil
		case p.Token == "":
			return rpc.ParseReply[Reply](append(reply, p.Data...))
		default:
			reply = append(reply, p.Data...)
			q.Next = &cursor{p.Token, len(reply)}
		}
	}
}

// CallNamespace calls a replica of the group that owns the namespace, wherever that moves.
func (m Method[Req, Reply]) CallNamespace(
	ctx context.Context, r *router.Router, body Req,
) (p Reply, err error) {
	err = Retry(ctx, r, func() (err error) {
		g, _ := r.Locate(ids.Namespace)
		p, err = m.Call(ctx, r, g, body, ids.Namespace)
		return err
	})
	return p, err
}

// Retry repeats fn for as long as it fails with errs.Moved. It fails with errs.Interrupted if ctx
// ends first.
func Retry(ctx context.Context, r *router.Router, fn func() error) error {
	for {
		if err := fn(); errs.KindOf(err) != errs.Moved {
			return err
		}
		if r.Scheduler().Sleep(ctx, retryDelay) != nil {
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for a shard to move")
		}
	}
}

// Each calls fn concurrently for each group, and returns the results in the same order. The first
// error cancels the other calls.
func Each[T any](
	ctx context.Context, r *router.Router, groups []ids.Group, fn func(context.Context, ids.Group) (T, error),
) (_ []T, first error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var failed sync.Once
	calls := tasks.Group{Scheduler: r.Scheduler()}
	results := make([]T, len(groups))
	for i, g := range groups {
		calls.Go(func() {
			var err error
			results[i], err = fn(ctx, g)
			if err != nil {
				failed.Do(func() { first = err })
				cancel()
			}
		})
	}
	calls.Wait()
	return results, first
}
