package router

import (
	"context"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/wire"
)

// A Direct sends requests to one group, whichever subgroups the group owns. The requests belong to no lane.
// They wait and fail like the reads of the Router.
type Direct struct {
	router *Router
	group  ids.Group
}

// Direct returns the Direct for a group.
func (r *Router) Direct(g ids.Group) Direct { return Direct{r, g} }

// Ask sends a request, and waits for the response.
func (d Direct) Ask(ctx context.Context, q wire.Request) (*wire.Response, error) {
	d.router.mu.Lock()
	f := d.router.connLocked(d.group).requestLocked(q, false)
	d.router.unlock()
	return f.wait(ctx)
}

// AskAll sends requests at once, and returns the responses that precede the first failure.
func (d Direct) AskAll(ctx context.Context, requests []wire.Request) (responses []*wire.Response, _ error) {
	var replies []*reply
	d.router.mu.Lock()
	for _, q := range requests {
		replies = append(replies, d.router.connLocked(d.group).requestLocked(q, false))
	}
	d.router.unlock()
	for _, reply := range replies {
		p, err := reply.wait(ctx)
		if err != nil {
			return responses, err
		}
		responses = append(responses, p)
	}
	return responses, nil
}

// Control submits an operation of package group, and waits for its result. The group may apply the
// operation more than once. admitted skips the check for disk space.
func (d Direct) Control(ctx context.Context, sub ids.Subgroup, op, data []byte, admitted bool) (*wire.Response, error) {
	q := wire.Request{Verb: wire.VerbControl, Sub: sub, Key: op, Data: data}
	if admitted {
		q.Flags = wire.FlagAdmitted
	}
	return d.Ask(ctx, q)
}

// Sync waits until a version is durable. It fails with errs.Fenced if a crash has undone the version, but
// the router does not stop.
func (d Direct) Sync(ctx context.Context, v ids.Version) error {
	_, err := d.Ask(ctx, wire.Request{Verb: wire.VerbSync, Version: v})
	return err
}

// Durably calls submit, and waits until the operation whose response submit returns is durable. If a
// crash undoes the operation, Durably calls submit again.
func (d Direct) Durably(ctx context.Context, submit func() (*wire.Response, error)) error {
	for {
		p, err := submit()
		if err != nil {
			return err
		}
		if err := d.Sync(ctx, p.Version); errs.KindOf(err) != errs.Fenced || d.router.Err() != nil {
			return err
		}
	}
}
