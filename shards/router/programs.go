package router

import (
	"context"

	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

// Programs returns a third lane, for the programs that use the node. Its operations also follow
// what Visit and Ask have read, and what the other end of a CallNode had written or read.
func (r *Router) Programs() *Lane { return &r.lanes[programs] }

// Visit runs fn on the local replica of the group that owns sub, which stays open meanwhile. fn
// must return soon after ended is closed. Visit returns false if the router uses no such replica,
// or has stopped using it. The caller must then discard what fn has read, and use Ask.
func (r *Router) Visit(sub ids.Subgroup, fn func(replica *group.Replica, ended <-chan struct{})) bool {
	r.mu.Lock()
	c, local := r.localOwner(sub)
	s := c.session
	r.mu.Unlock()
	if local == nil || !local.Acquire() {
		return false
	}
	defer local.Release()
	fn(local, s.context().Done())
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.session != s || r.Err() != nil {
		return false
	}
	p := local.Engine.Progress()
	r.observe(p.Time)
	r.Programs().dependLocked(c, p.Visible)
	c.durable = max(c.durable, p.Durable)
	return true
}

// Ask is like Call, for the group that owns sub. It repeats the request while the handler fails
// with errs.Moved, and waits beyond Config.Timeout. The handler must show nothing that the
// replica's Progress does not cover. An empty response counts as no read.
func (r *Router) Ask(ctx context.Context, sub ids.Subgroup, method string, req []byte) ([]byte, error) {
	p, err := r.ask(ctx, request{verb: verbCall, flags: flagTracked, sub: sub, key: []byte(method), data: req}, true)
	if err != nil {
		return nil, err
	}
	return p.body, nil
}
