package router

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// fencePatience is how long Fence waits before it skips the groups that have not answered.
const fencePatience = time.Second

// Fence makes the groups of the current routes reject all further operations of origin, a node or a
// client, whose mount incarnation is at most mount. It waits until the fence is durable.
//
// The caller must have recorded the fence in Config.Fences. Only the root group and the owner of
// subgroup 0 have to be available. Any other group may be skipped, and then gets the fence before a
// router that relies on the fence uses that group (RT10).
func (r *Router) Fence(ctx context.Context, origin ids.NodeID, mount uint32) error {
	op := group.Fence{Origin: origin, Mount: mount}.Encode()
	fence := func(ctx context.Context, g ids.Group) error {
		err := r.Direct(g).Durably(ctx, func() (*wire.Response, error) {
			return r.Direct(g).Control(ctx, 0, op, nil, true)
		})
		if err == nil || errs.KindOf(err) == errs.Moved { // a deleted group needs no fence
			return nil
		}
		return errs.Wrap(errs.KindOf(err), err, "fence node %d in group %d", origin, g)
	}
	groups, _ := r.Owners()
	groups = slices.Concat(groups, slices.Collect(maps.Keys(r.Routes().Nodes)))
	slices.Sort(groups)
	if r.succeedsInTime(ctx, slices.Compact(groups), fence) {
		return nil
	}
	skipped, err := r.cfg.Fences.Skip(ctx)
	if err != nil {
		return err
	}
	r.mu.Lock()
	r.expectFencesLocked(skipped)
	r.unlock()
	// This request carries the new count, so the gateway first applies the fences and the count.
	return r.SyncOwner(ctx, ids.Namespace, 0)
}

// succeedsInTime calls do for all groups at once, and reports whether each call succeeded within
// fencePatience.
func (r *Router) succeedsInTime(
	ctx context.Context, groups []ids.Group, do func(context.Context, ids.Group) error,
) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var succeeded atomic.Int32
	for _, g := range groups {
		r.cfg.Scheduler.Go(func() {
			if do(ctx, g) == nil {
				succeeded.Add(1)
			}
		})
	}
	for began := r.cfg.Monotonic(); int(succeeded.Load()) < len(groups); {
		if r.cfg.Monotonic()-began > fencePatience || r.pause(ctx) != nil {
			return false
		}
	}
	return true
}

// expectFencesLocked adopts a value of group.SkipCounter. A group with a lower count may lack a
// fence, so the router ends its session there. The next session brings the group up to date.
func (r *Router) expectFencesLocked(skipped uint32) {
	if skipped <= r.skipped {
		return
	}
	r.skipped = skipped
	for _, c := range r.conns {
		if c.skipped < skipped && c.sessionID != 0 && tasks.Closed(c.opened) {
			c.endLocked()
			r.poke()
		}
	}
}
