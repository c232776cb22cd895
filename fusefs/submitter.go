package fusefs

import (
	"context"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// submitter submits operations on behalf of requests, after any coalesced writes (U17). It waits
// with vfs.WaitKillable.
type submitter struct {
	ctx       context.Context // ends with the mount
	store     vfs.Writer
	coalescer *writeCoalescer
	notifier  *notifier // nil without Config.Cache
	tasks     *vfs.Tasks
	walks     *pathWalks
}

// submit submits an operation without waiting for its delivery.
func (s *submitter) submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (call vfs.Call, err error) {
	if !vfs.IsBackground(ctx) {
		if err := s.coalescer.flush(ctx); err != nil {
			return nil, err
		}
	}
	op = withCaller(ctx, sub, op)
	err = vfs.WaitKillable(ctx, func(ctx context.Context) error {
		call, err = s.store.Submit(ctx, sub, op, data...)
		return err
	})
	if c, ok := ctx.(*vfs.Caller); ok && err == nil {
		c.SetInterruptible(false) // U34
	}
	return call, err
}

// do submits an operation and waits for its result.
func (s *submitter) do(ctx context.Context, sub ids.Subgroup, op []byte) (vfs.Result, error) {
	call, err := s.submit(ctx, sub, op)
	if err != nil {
		return vfs.Result{}, err
	}
	res, err := vfs.Await(ctx, call)
	s.completed(sub)
	if errs.KindOf(err) == errs.Interrupted && s.notifier != nil {
		s.tasks.Start(func() { s.notifier.awaitAbandoned(s.ctx, call, sub, op) })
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
	return vfs.WaitKillable(ctx, func(ctx context.Context) error { return s.store.Sync(ctx, subs...) })
}
