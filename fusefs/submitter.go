package fusefs

import (
	"context"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// submitter submits operations on behalf of requests, after any coalesced writes (U17). It waits
// with waitKillable.
type submitter struct {
	ctx       context.Context // ends with the mount
	store     Writer
	coalescer *writeCoalescer
	notifier  *notifier // nil without Config.Cache
	tasks     *backgroundTasks
	walks     *pathWalks
}

// submit submits an operation without waiting for its delivery.
func (s *submitter) submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (call Call, err error) {
	if !IsBackground(ctx) {
		if err := s.coalescer.flush(ctx); err != nil {
			return nil, err
		}
	}
	op = withCaller(ctx, sub, op)
	err = waitKillable(ctx, func(ctx context.Context) error {
		call, err = s.store.Submit(ctx, sub, op, data...)
		return err
	})
	if c, ok := ctx.(*caller); ok && err == nil {
		c.interruptible.Store(false) // U34
	}
	return call, err
}

// do submits an operation and waits for its result.
func (s *submitter) do(ctx context.Context, sub ids.Subgroup, op []byte) (Result, error) {
	call, err := s.submit(ctx, sub, op)
	if err != nil {
		return Result{}, err
	}
	res, err := await(ctx, call)
	s.completed(sub)
	if errs.KindOf(err) == errs.Interrupted && s.notifier != nil {
		s.tasks.start(func() { s.notifier.awaitAbandoned(s.ctx, call, sub, op) })
	}
	if err == nil && res.Kind != errs.OK {
		err = res.Kind
	}
	return res, err
}

// completed must be called before the kernel learns the result of an operation.
func (s *submitter) completed(sub ids.Subgroup) {
	if sub == ids.Namespace {
		s.walks.changes.Add(1)
	}
}

// sync waits until all submitted operations, and all completed operations on subs, are durable on
// every replica.
func (s *submitter) sync(ctx context.Context, subs ...ids.Subgroup) error {
	return waitKillable(ctx, func(ctx context.Context) error { return s.store.Sync(ctx, subs...) })
}

// await is a killable call.Wait.
func await(ctx context.Context, call Call) (res Result, err error) {
	err = waitKillable(ctx, func(ctx context.Context) error { res, err = call.Wait(ctx); return err })
	return res, err
}
