package router

import (
	"context"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/wire"
)

// A Call is a submitted operation.
type Call struct {
	router *Router
	done   chan struct{}
	corked bool // see SubmitOptions

	// These are guarded by Router.mu until done is closed, and constant afterwards.
	result    shards.Result
	err       error
	callbacks []func()

	// These are guarded by Router.mu.
	sub      ids.Subgroup
	op       []byte
	data     *buffers.Ref // nil if there is none
	admitted bool
	optional bool    // see SubmitOptions
	deferred bool    // see SubmitOptions
	after    []*Call // see SubmitOptions
	state    callState
	counter  uint64
	cleared  bool // the lane has collected the dependencies since the call was submitted

	// See amend.go. These are guarded by Router.mu, except that amend is constant.
	amend      func([]byte, hlc.Timestamp) []byte
	amendments int
	guarded    bool // the latest attempt has named a guard

	// The latest response, guarded by Router.mu. It may arrive after the call has failed.
	answer     shards.Result
	answerErr  error
	answeredBy *conn
	view       ids.ViewID // conn.view of the session that has answered
}

type callState byte

const (
	callQueued callState = iota
	callSent
	callAnswered
	callRejected // with errs.Moved, or see mayRepeatLocked; the lane is to send the call again
)

// Ready reports whether Wait would return without blocking.
func (c *Call) Ready() bool { return tasks.Closed(c.done) }

// Done returns a channel that is closed once Ready is true. Unlike Wait, a receive does not send a
// corked operation.
func (c *Call) Done() <-chan struct{} { return c.done }

// Wait blocks until every replica has received the operation, and fails like shards.Call.Wait.
func (c *Call) Wait(ctx context.Context) (shards.Result, error) {
	if c.corked && !c.Ready() {
		c.router.Publish()
	}
	if err := c.router.wait(ctx, c.done); err != nil {
		return shards.Result{}, err
	}
	return c.result, c.err
}

// Then calls fn when the call is done. fn may read through the router, but must not block otherwise,
// because it may run on the event loop of a replica.
func (c *Call) Then(fn func()) {
	r := c.router
	r.mu.Lock()
	defer r.unlock()
	if c.Ready() {
		r.deferLocked(func() { r.runCallback(fn) })
	} else {
		c.callbacks = append(c.callbacks, fn)
	}
}

// Continues reports whether the group can have lost no operation between its answers to an earlier
// call and to c. Both calls must have their results.
func (c *Call) Continues(earlier *Call) bool {
	c.router.mu.Lock()
	defer c.router.mu.Unlock()
	return c.answeredBy == earlier.answeredBy && c.view == earlier.view
}

// Sync blocks until an optional operation is durable. Wait must have succeeded. Sync fails with
// errs.Fenced if a crash has undone the operation, but the router does not stop. Like the operation,
// Sync fails with errs.Unavailable if the group is down for a second.
//
// Sync asks the group that has applied the operation, even if the subgroup has moved since. Another
// group would know nothing of the operation's version.
func (c *Call) Sync(ctx context.Context) error {
	r := c.router
	r.mu.Lock()
	synced := c.answeredBy.requestLocked(wire.Request{Verb: wire.VerbSync, Version: c.result.Version}, false)
	synced.pending.optional = true
	r.unlock()
	_, err := synced.wait(ctx)
	return err
}

// hasFailedLocked reports whether the group has not confirmed the operation, and never will.
func (c *Call) hasFailedLocked() bool {
	return c.state == callAnswered && (c.answerErr != nil || c.answer.Kind != errs.OK)
}

// finishLocked completes the call, unless it has already failed.
func (c *Call) finishLocked(result shards.Result, err error) {
	if c.Ready() {
		return
	}
	c.result = result
	c.err = err
	close(c.done)
	for _, fn := range c.callbacks {
		c.router.deferLocked(func() { c.router.runCallback(fn) })
	}
	c.callbacks = nil
}

// durableLocked reports whether the call has succeeded and is known to be durable.
func (c *Call) durableLocked() bool {
	return c.Ready() && c.result.Version != 0 && c.result.Version <= c.answeredBy.durable
}

// runCallback runs fn on the calling goroutine if one local replica owns all subgroups, which saves
// two thread switches. Otherwise fn gets its own goroutine. The caller is usually an event loop,
// which must not stand still while a read of fn waits for another node.
func (r *Router) runCallback(fn func()) {
	t := r.table.Load()
	c := t.conns[ids.Namespace]
	if local := c.local.Load(); local == nil || len(t.owners) > 1 || !local.OwnsAll() {
		r.cfg.Scheduler.Go(fn)
		return
	}
	c.callbacks.Add(1)
	defer c.callbacks.Add(-1)
	fn()
}

// Publish sends the operations that SubmitOptions.Corked has delayed.
func (r *Router) Publish() {
	for _, c := range r.table.Load().owners {
		if local := c.local.Load(); local != nil {
			local.Engine.Publish()
		}
	}
}
