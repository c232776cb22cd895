package router

import (
	"cmp"
	"context"
	"slices"

	"dfs/internal/leaf/ids"
)

// parallelLanes is the number of groups to which submitParallel can write at the same time.
const parallelLanes = 12

// submitParallel implements SubmitOptions.Parallel.
//
// If the wait is interrupted or times out, submitParallel returns a call that is not durable yet, a
// straggler. The caller's next operation could overtake the straggler, which is on another lane. So
// the foreground lane and Sync wait until no straggler is left.
func (r *Router) submitParallel(ctx context.Context, sub ids.Subgroup, op, data []byte) (*Call, error) {
	if err := r.Sync(ctx); err != nil {
		return nil, err
	}
	groups, _ := r.Owners()
	s := &r.lanes[parallel+max(slices.Index(groups, r.table.Load().conns[sub].group), 0)%parallelLanes]
	call, err := s.Submit(ctx, sub, op, data, SubmitOptions{})
	if err != nil {
		return nil, err
	}
	if _, err = call.Wait(ctx); err == nil {
		err = r.syncCall(ctx, call, false)
	}
	if err != nil {
		r.mu.Lock()
		defer r.unlock()
		r.stragglers = append(r.stragglers, call)
		r.deferLocked(func() { r.cfg.Scheduler.Go(func() { s.settle(call) }) })
	}
	return call, nil
}

// syncCall waits until a call that has been answered is durable.
func (r *Router) syncCall(ctx context.Context, call *Call, patient bool) error {
	r.mu.Lock()
	var synced *reply
	if c := call.answeredBy; call.answer.Version > c.durable {
		synced = c.requestLocked(request{verb: verbSync}, patient)
	}
	r.unlock()
	if synced == nil {
		return nil
	}
	_, err := synced.wait(ctx)
	return err
}

// settle waits until a straggler is durable or has failed for good, and then lets the foreground lane go on.
func (s *Lane) settle(call *Call) {
	r := s.router
	ctx := context.Background()
	answered := func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return call.state == callAnswered
	}
	for !answered() || r.syncCall(ctx, call, true) != nil {
		if r.pause(ctx) != nil || r.Err() != nil {
			return
		}
	}
	r.mu.Lock()
	defer r.unlock()
	r.stragglers = slices.DeleteFunc(r.stragglers, func(c *Call) bool { return c == call })
	r.Foreground().advanceLocked()
}

// stragglersTimedOutLocked fails if the group of a straggler has exceeded Config.Timeout.
func (r *Router) stragglersTimedOutLocked() error {
	for _, call := range r.stragglers {
		if err := r.table.Load().conns[call.sub].timeoutLocked(); err != nil {
			return err
		}
	}
	return nil
}

// awaitStragglers waits until the router has no stragglers.
func (r *Router) awaitStragglers(ctx context.Context) error {
	for {
		r.mu.Lock()
		waits := len(r.stragglers) > 0
		err := r.stragglersTimedOutLocked()
		r.mu.Unlock()
		if waits && err == nil {
			err = cmp.Or(r.pause(ctx), r.Err())
		}
		if !waits || err != nil {
			return err
		}
	}
}
