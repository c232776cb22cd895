package shards

import (
	"context"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
)

// Result is what applying an operation answered. It is the same at every replica.
type Result struct {
	Kind      errs.Kind // OK, or why the operation changed nothing
	Body      []byte    // the state machine's answer
	Timestamp hlc.Timestamp
	Version   ids.Version
}

// Call is an operation that was submitted on this node.
type Call struct {
	counter uint64
	end     latch
	result  Result
	err     error
}

// Done is closed when the operation was delivered here, which means that every member has received
// it, or when the node was closed.
func (c *Call) Done() <-chan struct{} { return c.end.wait() }

// Ready reports whether Done is closed.
func (c *Call) Ready() bool { return c.end.over() }

// Then has fn called once Wait would not wait: by the caller if that is so already, or else by the goroutine that steps, which it must not hold up.
func (c *Call) Then(fn func()) { c.end.leave(fn) }

// Wait waits for Done and returns the result. The error is errs.Interrupted when ctx ends first (the
// operation may still happen), errs.Unavailable when the node was closed, errs.IO when there was no majority for
// longer than Config.Soft (the operation may happen later). An operation that failed
// is no error here: its Result says so.
func (c *Call) Wait(ctx context.Context) (Result, error) {
	select {
	case <-c.end.wait():
		return c.result, c.err
	case <-ctx.Done():
		return Result{}, errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for an operation")
	}
}

// finishLocked ends the waiting for a call, unless it was given up before.
func (n *Node) finishLocked(c *Call, r Result, err error) {
	if !c.Ready() {
		c.result, c.err = r, err
		n.openLocked(&c.end)
	}
}
