package state

import (
	"context"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// SubmitOptions modify the submission of an operation; see vfs.Writer.
type SubmitOptions struct {
	// NoWait makes Submit fail with errs.Busy instead of blocking, and ignore its context. The Store
	// may cork the operation for a few milliseconds, so that it shares a round with later
	// operations. Publish, Sync, Call.Wait and a Submit without NoWait send a corked operation at
	// once; Call.Then does not.
	NoWait bool
	// Admitted skips the check for disk space. It is for data that the mount accepted while
	// HasDiskSpace was true.
	Admitted bool
	// Off is where a write begins in its file. For an append, an estimate will do. The Store decides by
	// Off and Buffered whether the data goes to another group than the file's; see package stripe.
	Off int64
	// Buffered says that write(2) returns before the write is delivered.
	Buffered bool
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
type Result struct {
	Kind      errs.Kind // OK, or why the operation changed nothing
	Body      []byte    // the state machine's encoded result
	Timestamp hlc.Timestamp
	Version   ids.Version
}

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
