package vfs

import (
	"context"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
)

// A change has three steps. The method that makes it checks the request and submits the operation,
// usually without blocking. The cluster then delivers the operation. Finally the result is turned into
// the outcome for the application, again without blocking. Whoever serves the request chooses between
// waiting for the last step and running it in a callback, which saves two thread switches.

// Pending is a change that has been started, with an outcome of type T. Call Wait or Then once.
type Pending[T any] struct {
	call   state.Call // nil if the outcome is known
	finish func(state.Result, error) (T, error)

	// ops, sub and op are set if call is an operation.
	ops *operations
	sub ids.Subgroup
	op  []byte
	// handle is set instead if call waits for a file's writes. If the application does not get the
	// error of those writes, Then puts the error back into the handle (U7).
	handle *Handle

	value T
	err   error
}

// finished returns a Pending whose outcome is known.
func finished[T any](value T, err error) Pending[T] { return Pending[T]{value: value, err: err} }

// Failed returns a Pending that has failed with err.
func Failed[T any](err error) Pending[T] { return Pending[T]{err: err} }

// start submits an operation. finish gets the operation's result or error, and must not block.
func start[T any](
	ctx context.Context, fs *FS, sub ids.Subgroup, op []byte, finish func(state.Result, error) (T, error),
) Pending[T] {
	waited := fs.bursts.waiting(ctx)
	call, err := fs.ops.sendCorked(ctx, sub, op)
	if err != nil {
		return finished(finish(state.Result{}, err))
	}
	return Pending[T]{call: call, ops: fs.ops, sub: sub, op: op, finish: func(res state.Result, err error) (T, error) {
		waited()
		return finish(res, err)
	}}
}

// Done reports whether the outcome was known from the start, so that Wait returns at once.
func (p *Pending[T]) Done() bool { return p.call == nil }

// Wait returns the outcome. It waits killably; after errs.Interrupted, the change may still take effect.
func (p *Pending[T]) Wait(ctx context.Context) (T, error) {
	switch {
	case p.call == nil:
		return p.value, p.err
	case p.op == nil:
		return p.finish(state.Await(ctx, p.call))
	}
	return p.finish(p.ops.await(ctx, p.call, p.sub, p.op))
}

// Then calls fn with the outcome, as Call.Then does. fn must not block, and returns false if the
// application has not learned the outcome, for example because it was killed. The operation may be corked:
// call Writer.Publish soon.
func (p *Pending[T]) Then(fn func(T, error) (reported bool)) {
	call := p.call
	finish := p.finish
	ops := p.ops
	sub := p.sub
	op := p.op
	h := p.handle
	if call == nil {
		fn(p.value, p.err)
		return
	}
	call.Then(func() {
		res, err := call.Wait(context.Background()) // already complete
		if op != nil {
			err = state.FailureOf(res, err)
		}
		value, failure := finish(res, err)
		switch {
		case fn(value, failure) || err != nil:
		case op != nil: // the operation has succeeded, but the kernel assumes a failure
			ops.bypassed(sub, res.Timestamp, op)
		case failure != nil: // U7
			h.fail(state.KindOf(failure))
		}
	})
}
