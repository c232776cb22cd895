package repair

import (
	"context"
	"sync/atomic"

	"dfs/internal/leaf/errs"
	"dfs/shards/internal/loop"
)

// A future is the outcome of a request for data from other nodes.
type future struct {
	done      chan struct{}
	err       error       // set before done is closed
	abandoned atomic.Bool // the caller has stopped waiting
}

func newFuture() future { return future{done: make(chan struct{})} }

func (f *future) finish(err error) {
	f.err = err
	close(f.done)
}

func (f *future) isDone() bool { return loop.IsClosed(f.done) }

// wait returns the outcome. It fails with errs.Interrupted if ctx ends first, and with
// errs.Unavailable if stopped is closed first.
func (f *future) wait(ctx context.Context, stopped <-chan struct{}) error {
	select {
	case <-f.done:
		return f.err
	case <-ctx.Done():
		f.abandoned.Store(true)
		return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for data from another node")
	case <-stopped:
		return errs.Wrap(errs.Unavailable, loop.ErrStopped, "waiting for data from another node")
	}
}
