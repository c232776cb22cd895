package remote

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/router"
)

// retryDelay is the pause before a call is repeated because a subgroup has moved.
const retryDelay = 20 * time.Millisecond

// A Method names a call. Its request is limited to shards.MaxData bytes of JSON.
type Method[Request, Response any] string

// A Handler serves a call on a replica, which stays open meanwhile. It may block until ctx ends,
// and may run more than once for a call.
type Handler[Request, Response any] func(context.Context, *group.Replica, Request) (Response, error)

type request[T any] struct {
	Subs []ids.Subgroup // those that the replica must own
	Page *page          `json:",omitempty"` // continues a long response
	Body T
}

type response[T any] struct {
	Kind       errs.Kind
	Text, Hint string
	Page       *page `json:",omitempty"` // replaces the other fields
	Body       T
}

// Handle registers the method's handler. Every node must do the same.
func (m Method[Request, Response]) Handle(r *router.Router, fn Handler[Request, Response]) {
	var long pager
	r.Handle(string(m), func(ctx context.Context, replica *group.Replica, b []byte) ([]byte, error) {
		return fn.serve(ctx, replica, &long, b)
	})
}

// Decode returns the arguments of Call from an encoded request. It fails with errs.Invalid.
func (m Method[Request, Response]) Decode(b []byte) (Request, []ids.Subgroup, error) {
	q, err := decode[Request](b)
	return q.Body, q.Subs, err
}

func decode[T any](b []byte) (q request[T], _ error) {
	if err := json.Unmarshal(b, &q); err != nil {
		return q, errs.Wrap(errs.Invalid, err, "decode a call")
	}
	return q, nil
}

func (fn Handler[Request, Response]) serve(
	ctx context.Context, replica *group.Replica, long *pager, b []byte,
) ([]byte, error) {
	q, err := decode[Request](b)
	if err != nil {
		return nil, err
	}
	if q.Page != nil {
		return json.Marshal(response[Response]{Page: long.get(*q.Page)})
	}
	if !Owns(replica, q.Subs...) { // RM2
		return nil, errs.Moved
	}
	body, err := fn(ctx, replica, q.Body)
	switch {
	case !Owns(replica, q.Subs...):
		return nil, errs.Moved
	case err == nil:
		if b, err = json.Marshal(response[Response]{Body: body}); len(b) <= pageBytes {
			return b, err
		}
		return json.Marshal(response[Response]{Page: long.get(page{Token: long.add(b)})})
	case replica.ID != group.Root && !replica.Engine.Serving():
		return nil, errs.Wrap(errs.Unavailable, err, "serve a call") // the router tries another replica
	}
	return json.Marshal(response[Response]{Kind: errs.KindOf(err), Text: err.Error(), Hint: hint.Of(err)})
}

// Owns reports whether a replica's group owns all of subs.
func Owns(replica *group.Replica, subs ...ids.Subgroup) bool {
	return !slices.ContainsFunc(subs, func(sub ids.Subgroup) bool { return replica.State(sub) != group.Owned })
}

// Call calls a replica of a group, and waits while there is none. It fails with errs.Moved if the
// group does not own all of subs or was deleted, and with errs.Interrupted if ctx ends.
func (m Method[Request, Response]) Call(
	ctx context.Context, r *router.Router, g ids.Group, body Request, subs ...ids.Subgroup,
) (Response, error) {
	q := request[Request]{Subs: subs, Body: body}
	p, err := m.exchange(ctx, r, g, q)
	for long := []byte(nil); err == nil && p.Page != nil; {
		if long = append(long, p.Page.Data...); !p.Page.More {
			p = response[Response]{}
			err = json.Unmarshal(long, &p)
			break
		}
		q.Page = &page{Token: p.Page.Token, Offset: len(long)}
		if p, err = m.exchange(ctx, r, g, q); err == nil && p.Page == nil { // another replica has taken over
			q.Page, long = nil, nil
			p, err = m.exchange(ctx, r, g, q)
		}
	}
	if err == nil && p.Kind != errs.OK { // RM1
		if err = errs.New(p.Kind, "%s", p.Text); p.Hint != "" {
			err = hint.Add(err, "%s", p.Hint)
		}
	}
	return p.Body, err
}

func (m Method[Request, Response]) exchange(
	ctx context.Context, r *router.Router, g ids.Group, q request[Request],
) (p response[Response], _ error) {
	b, err := json.Marshal(q)
	if err == nil {
		b, err = r.Call(ctx, g, string(m), b)
	}
	if errs.KindOf(err) == errs.Interrupted {
		err = errs.New(errs.Interrupted, "group %d did not answer", g)
	}
	if err == nil {
		err = json.Unmarshal(b, &p)
	}
	return p, err
}

// CallNamespace calls a replica of the group that owns the namespace, wherever that moves.
func (m Method[Request, Response]) CallNamespace(
	ctx context.Context, r *router.Router, body Request,
) (p Response, err error) {
	err = Retry(ctx, func() (err error) {
		g, _ := r.Locate(ids.Namespace)
		p, err = m.Call(ctx, r, g, body, ids.Namespace)
		return err
	})
	return p, err
}

// Retry repeats fn for as long as it fails with errs.Moved. It fails with errs.Interrupted if ctx
// ends first.
func Retry(ctx context.Context, fn func() error) error {
	for {
		if err := fn(); errs.KindOf(err) != errs.Moved {
			return err
		}
		select {
		case <-ctx.Done():
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for a shard to move")
		case <-time.After(retryDelay):
		}
	}
}

// Each calls fn concurrently for each group, and returns the results in the same order. The first
// error cancels the other calls.
func Each[T any](ctx context.Context, groups []ids.Group, fn func(context.Context, ids.Group) (T, error)) ([]T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var (
		calls   sync.WaitGroup
		once    sync.Once
		first   error
		results = make([]T, len(groups))
	)
	for i, g := range groups {
		calls.Go(func() {
			var err error
			if results[i], err = fn(ctx, g); err != nil {
				once.Do(func() { first = err })
				cancel()
			}
		})
	}
	calls.Wait()
	return results, first
}
