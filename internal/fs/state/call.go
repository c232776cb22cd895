package state

import (
	"context"

	"dfs/internal/fs/losses"
	"dfs/internal/leaf/errs"
	"dfs/shards"
)

// SubmitOptions modify the submission of an operation; see vfs.Writer.
type SubmitOptions struct {
	Maker
	// NoWait makes Submit fail with errs.Busy instead of blocking, and ignore its context. The Store
	// may cork the operation for a few milliseconds, so that it shares a round with later
	// operations. Publish, Sync, Call.Wait and a Submit without NoWait send a corked operation at
	// once; Call.Then does not.
	NoWait bool
}

// A Maker says who makes a change. The zero value stands for the mount itself.
type Maker struct {
	// Job is nil if the change does not depend on the success of any job's writes.
	Job             *losses.Job
	Process, Thread uint32 // 0 if they are not known
	// Removes says that the change is a losses.Removal, which depends on the writes of all jobs.
	Removes bool
	// Ask, unless it is nil, fails if the caller has to learn of an earlier write's failure. It must
	// not wait for the cluster. Package outbox calls Ask only if some write has failed.
	Ask func() error
}

// Follows reports whether a change must not take effect if a write of another Maker fails.
func (m *Maker) Follows(earlier *Maker) bool {
	return m.Job != nil && earlier.Job != nil && (m.Removes || m.Job.Follows(earlier.Job))
}

// MakerOf returns the Maker of the request that ctx belongs to, or the zero Maker.
func MakerOf(ctx context.Context) Maker {
	if c, ok := ctx.(*Caller); ok {
		return c.maker
	}
	return Maker{}
}

// Call is the future result of a submitted operation.
type Call interface {
	// Ready reports whether Wait would return immediately.
	Ready() bool
	// Wait returns the operation's result once every member has received it. If ctx ends first the
	// error is of kind Interrupted and the operation may still happen.
	Wait(ctx context.Context) (Result, error)
	// Then calls fn once the call is ready: immediately, or later on the engine's event loop. fn
	// must not block, but may read state: if a read could block, fn runs on its own goroutine.
	Then(fn func())
}

// Result is the outcome of applying an operation.
type Result = shards.Result

// FailureOf returns why an operation failed, or nil.
func FailureOf(res Result, err error) error {
	if err == nil && res.Kind != errs.OK {
		return res.Kind
	}
	return err
}

// Await is a killable call.Wait.
func Await(ctx context.Context, call Call) (Result, error) {
	if call.Ready() {
		return call.Wait(context.Background())
	}
	return awaitLater(ctx, call)
}

// awaitLater is the slow path of Await. It is a separate function so that the results of the fast
// path do not escape to the heap.
func awaitLater(ctx context.Context, call Call) (res Result, err error) {
	err = WaitKillable(ctx, func(ctx context.Context) error {
		res, err = call.Wait(ctx)
		return err
	})
	return res, err
}
