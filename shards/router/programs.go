package router

import (
	"context"

	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// Programs returns the lane for the programs that use the node. The lane's operations also follow
// what Visit and Ask have read, and what the other end of a CallNode had written or read.
func (r *Router) Programs() *Lane { return &r.lanes[wire.ProgramsLane] }

// Visit runs fn on the local replica of the group that owns sub. The replica stays open meanwhile,
// so fn must return soon after ended is closed. What fn has read becomes a dependency of the
// programs' lane.
//
// Visit returns false if the router has no session at such a replica, or if the session has ended
// during fn. The caller must then discard what fn has read, and use Ask.
func (r *Router) Visit(sub ids.Subgroup, fn func(replica *group.Replica, ended <-chan struct{})) bool {
	r.mu.Lock()
	c, local := r.localOwner(sub)
	s := c.session
	r.mu.Unlock()
	if local == nil || !local.Acquire() {
		return false
	}
	defer local.Release()
	fn(local, s.Context().Done())
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.session != s || r.Err() != nil {
		return false
	}
	p := local.Engine.Progress()
	r.Observe(p.Time)
	r.Programs().dependLocked(c, p.Visible)
	c.durable = max(c.durable, p.Durable)
	return true
}

// Ask is like Call, for the group that owns sub. It repeats the request while the handler fails
// with errs.Moved, and waits beyond Config.Timeout.
//
// The replica's Progress at the end of the handler becomes a dependency of the programs' lane, so
// the handler must reveal no later operation. An empty response reveals nothing, and adds no
// dependency. The errors errs.NotFound and errs.Stale do add a dependency.
func (r *Router) Ask(ctx context.Context, sub ids.Subgroup, method string, req []byte) ([]byte, error) {
	p, err := r.ask(ctx, wire.Request{Verb: wire.VerbCall, Flags: wire.FlagTracked, Sub: sub, Key: []byte(method), Data: req}, true)
	if err != nil {
		return nil, err
	}
	return p.Body, nil
}
