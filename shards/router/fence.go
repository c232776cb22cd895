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
	"dfs/shards"
	"dfs/shards/group"
)

// A FenceRegistry has the fences of the cluster.
type FenceRegistry interface {
	// List returns the fences. The entry for group.SkipCounter comes last, so that a group gets the
	// new count only after the fences that the count stands for. If current is set, List waits
	// until it has all fences that were recorded before the call.
	List(ctx context.Context, current bool) ([]group.Fence, error)
	// Skip raises the value of group.SkipCounter, and returns it.
	Skip(ctx context.Context) (uint32, error)
}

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
		err := r.durably(ctx, g, func() (*response, error) { return r.control(ctx, g, 0, op, nil, true) })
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

// mayLackFences reports whether the group's fences must be compared with the registry before q is
// served. Every new session compares them, even if its router knows of no skip. A fenced mount is
// thus stopped as soon as a skipped group is back.
func (s *session) mayLackFences(q *request) bool {
	return q.verb == verbOpen || q.verb == verbSync && q.skipped > s.replica.SkippedFences()
}

// syncFenced submits the fences that the group lacks, and then calls sync.
func (s *session) syncFenced(q *request) {
	if err := s.applyFences(q.skipped > s.replica.SkippedFences()); err != nil {
		s.fail(q, err)
	} else {
		s.sync(q)
	}
}

func (s *session) applyFences(current bool) error {
	ctx := s.context()
	fences, err := s.router.cfg.Fences.List(ctx, current)
	if err != nil {
		return errs.Wrap(errs.Unavailable, err, "list the fences")
	}
	if !s.replica.Acquire() {
		return errClosed
	}
	fences = slices.DeleteFunc(fences, s.replica.HasFence)
	s.replica.Release()
	opts := shards.SubmitOptions{Admitted: true, Scheduler: s.router.cfg.Scheduler}
	for _, fence := range fences { // sync waits until they are applied
		if _, err := s.replica.Engine.Submit(ctx, 0, fence.Encode(), nil, opts); err != nil {
			return err
		}
	}
	return nil
}
