package router

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
)

// A Call is a submitted operation.
type Call struct {
	router *Router
	bare   *shards.Call // set if the operation went directly to the root engine
	done   chan struct{}

	// These are guarded by Router.mu until done is closed, and constant afterwards.
	result    shards.Result
	err       error
	callbacks []func()

	// These are guarded by Router.mu.
	sub      ids.Subgroup
	op, data []byte
	admitted bool
	optional bool // see SubmitOptional
	state    callState
	counter  uint64
	cleared  bool // the stream has collected the dependencies since the call was submitted

	// The latest response, guarded by Router.mu. It may arrive after the call has failed.
	answer    shards.Result
	answerErr error
}

type callState byte

const (
	callQueued callState = iota
	callSent
	callAnswered
	callRejected // with errs.Moved; it will be sent again
)

// bareDone reports whether the root engine has finished the call for good.
func (c *Call) bareDone() bool {
	if c.bare == nil || !c.bare.Ready() {
		return false
	}
	return !c.bare.Moved()
}

// Ready reports whether Wait would return without blocking.
func (c *Call) Ready() bool { return c.bareDone() || isClosed(c.done) }

// Wait blocks until every replica has received the operation, and fails like shards.Call.Wait.
func (c *Call) Wait(ctx context.Context) (shards.Result, error) {
	if c.bare != nil {
		c.router.await(ctx, c.bare.Ready)
		if result, err := c.bare.Wait(ctx); err != nil || result.Kind != errs.Moved {
			return result, err
		}
	}
	if err := c.router.wait(ctx, c.done); err != nil {
		return shards.Result{}, err
	}
	return c.result, c.err
}

// Then calls fn when the call is done. fn may read through the router, but must not block otherwise:
// while Router.Direct holds, it runs on the event loop.
func (c *Call) Then(fn func()) {
	if c.bare == nil {
		c.thenRouted(fn)
		return
	}
	c.bare.Then(func() {
		switch {
		case c.bare.Moved():
			c.thenRouted(fn)
		case c.router.table.Load().inRoot:
			fn()
		default:
			c.router.cfg.Go(fn)
		}
	})
}

func (c *Call) thenRouted(fn func()) {
	r := c.router
	r.mu.Lock()
	defer r.unlock()
	if isClosed(c.done) {
		r.deferLocked(func() { r.cfg.Go(fn) })
	} else {
		c.callbacks = append(c.callbacks, fn)
	}
}

// finishLocked completes the call, unless it has already failed.
func (c *Call) finishLocked(result shards.Result, err error) {
	if isClosed(c.done) {
		return
	}
	c.result, c.err = result, err
	close(c.done)
	for _, fn := range c.callbacks {
		c.router.deferLocked(func() { c.router.cfg.Go(fn) })
	}
	c.callbacks = nil
}

// bareCalls tracks the operations that went directly to the root engine. Once a subgroup leaves the
// root group, the engine rejects them, and their streams send them again before any other.
type bareCalls struct {
	inFlight atomic.Int64
	// over is set when the root group ends this router's session, as it does if the router's clock is far
	// ahead. The streams take over then, and would not resend a later bare call.
	over     atomic.Bool
	rejected [numStreams][]*Call // guarded by Router.mu
}

// direct returns the local replica of the root group if it has never given up a subgroup.
func (r *Router) direct() *group.Replica {
	t := r.table.Load()
	if root := t.conns[ids.Namespace].local.Load(); t.inRoot && root != nil && root.AcceptsBare() &&
		!r.bare.over.Load() {
		return root
	}
	return nil
}

// Direct reports whether this node has all subgroups in the root group, so that no read waits for
// the network. Once it is false, it stays false.
func (r *Router) Direct() bool { return r.direct() != nil }

// Publish sends the operations that Stream.TrySubmit has corked.
func (r *Router) Publish() {
	if root := r.direct(); root != nil {
		root.Engine.Publish()
	}
}

// beginBare returns the root engine if the caller may submit to it directly, and must then call
// endBare.
func (r *Router) beginBare() *shards.Node {
	if r.direct() == nil {
		return nil
	}
	r.bare.inFlight.Add(1)
	if root := r.direct(); root != nil && r.Err() == nil {
		return root.Engine
	}
	r.settleBare()
	return nil
}

// endBare wraps the call that the root engine returned, which may be nil.
func (r *Router) endBare(stream byte, sub ids.Subgroup, bare *shards.Call) *Call {
	if bare == nil {
		r.settleBare()
		return nil
	}
	c := &Call{router: r, bare: bare, done: make(chan struct{}), sub: sub, admitted: true}
	bare.Then(func() {
		if bare.Moved() {
			c.op, c.data = bare.Rejected()
			r.mu.Lock()
			c.answer, _ = bare.Wait(context.Background())
			r.bare.rejected[stream] = append(r.bare.rejected[stream], c)
			r.mu.Unlock()
		}
		r.settleBare()
	})
	return c
}

func (r *Router) settleBare() {
	if r.bare.inFlight.Add(-1) == 0 && r.direct() == nil {
		r.mu.Lock()
		defer r.unlock()
		r.advanceLocked()
	}
}

// takeRejectedLocked returns a stream's rejected bare calls in the order of their submission.
func (b *bareCalls) takeRejectedLocked(stream byte) []*Call {
	calls := b.rejected[stream]
	b.rejected[stream] = nil
	slices.SortFunc(calls, func(a, b *Call) int { return cmp.Compare(a.answer.Version, b.answer.Version) })
	return calls
}
