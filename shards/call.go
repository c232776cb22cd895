package shards

import (
	"context"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Result is the outcome of applying an operation. It is the same on every replica.
type Result struct {
	Kind      errs.Kind // errs.OK, or why the operation changed nothing
	Body      []byte    // the state machine's reply
	Timestamp hlc.Timestamp
	Version   ids.Version
}

// A Call is an operation that was submitted on this node.
type Call struct {
	counter uint64
	latch   latch
	result  Result
	err     error

	corkedBy *Node // set for SubmitOptions.Corked
}

// Done returns a channel that is closed when the call fails or the operation is applied here, which
// implies that every member has received it.
func (c *Call) Done() <-chan struct{} { return c.latch.wait() }

// Ready reports whether Wait would return without blocking.
func (c *Call) Ready() bool { return c.latch.isDone() }

// Then calls fn when the call is done: at once if it already is, and otherwise on the event loop.
// fn must not block.
func (c *Call) Then(fn func()) { c.latch.onDone(fn) }

// Wait blocks until the call is done. It fails with errs.Interrupted if ctx ends first, with
// errs.Unavailable if the node is closed, and with errs.IO after Config.QuorumTimeout without a
// quorum. The operation may still take effect after an error. A rejection by the state machine is
// not an error; Result.Kind reports it.
func (c *Call) Wait(ctx context.Context) (Result, error) {
	if c.corkedBy != nil && !c.Ready() {
		c.corkedBy.Publish()
	}
	select {
	case <-c.latch.wait():
	case <-ctx.Done():
		if !c.Ready() {
			return Result{}, errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for an operation")
		}
	}
	return c.result, c.err
}
