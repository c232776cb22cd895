package router

import (
	"context"

	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/group"
)

// Claim makes the node's incarnation durable in the log of the root group, and then lets the lanes send (RT18).
// root is the node's replica of that group, with the incarnation of the router. Claim waits until root serves. It
// gives up only if root stops or ctx ends.
//
// A group takes an operation for a repetition if it knows the incarnation and the counter, and answers with the
// result that it remembers. A node that has lost its data directory may choose its predecessor's incarnation
// again, and would be told that writes have succeeded which no group has applied. The root group's engine
// refuses such an incarnation (shards.IncarnationError), but can know only those that have reached its log.
//
// The incarnations of a client need no claim, because the registry gives them out.
func (r *Router) Claim(ctx context.Context, root *group.Replica) {
	for logIncarnation(ctx, root, r.cfg.Scheduler) != nil {
		if root.Engine.Err() != nil || r.cfg.Scheduler.Sleep(ctx, TickInterval) != nil {
			return
		}
	}
	r.mu.Lock()
	defer r.unlock()
	r.unclaimed = false
	r.advanceLocked()
}

// logIncarnation durably logs an operation without effect. Its record names the engine's incarnation.
func logIncarnation(ctx context.Context, root *group.Replica, sched *tasks.Scheduler) error {
	opts := shards.SubmitOptions{Admitted: true, Scheduler: sched}
	call, err := root.Engine.Submit(ctx, 0, group.Fence{}.Encode(), nil, opts)
	if err != nil {
		return err
	}
	sched.Expect(ctx, call.Ready)
	if _, err := call.Wait(ctx); err != nil {
		return err
	}
	return root.Sync(ctx, sched)
}
