package shards

import (
	"runtime"
	"sync"
	"sync/atomic"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// callers is the state that the event loop shares with goroutines that submit or wait. Methods in
// this package whose names end in Locked require its mutex.
type callers struct {
	*env

	woken  atomic.Bool  // a blocked goroutine was woken since the last yieldToWoken
	eager  atomic.Int32 // number of active DeliverEagerly calls
	urgent atomic.Bool  // see Node.DeliverNow

	observed atomic.Int64  // highest timestamp passed to Observe
	serving  atomic.Bool   // a view is open
	lastView atomic.Uint64 // see Node.LastView

	// mu guards the fields below and the submission state of the order.
	mu         sync.Mutex
	closed     bool
	quorumLost bool         // no view has been open for Config.QuorumTimeout
	members    []ids.NodeID // members of the last open view

	building      int           // ring reservations that submitters are still filling
	built         sync.Cond     // signaled when building drops to 0
	ringAvailable chan struct{} // closed and replaced when blocked submitters should retry
	cork          cork
	catchUp       catchUpThrottle
	ring          ringDemand

	held      []heldResult
	callbacks []func() // completion callbacks, to be run without mu
}

// heldResult is the result of an operation that was delivered between two views. It is withheld
// until the next view is open on all members, because an excluded node may serve reads without the
// operation until then, under a lease from any of them (G2).
type heldResult struct {
	call   *Call
	result Result
}

func (c *callers) init(e *env) {
	c.env = e
	c.built.L = &c.mu
	c.ringAvailable = make(chan struct{})
}

func (c *callers) wakeSubmittersLocked() {
	if !c.closed {
		close(c.ringAvailable)
		c.ringAvailable = make(chan struct{})
	}
}

// finishCallLocked completes a call, unless it has already failed.
func (c *callers) finishCallLocked(call *Call, r Result, err error) {
	if !call.Ready() {
		call.result = r
		call.err = err
		c.completeLocked(&call.latch)
	}
}

func (c *callers) failCallsLocked(o *order, err error) {
	for call := range o.calls.all() {
		c.finishCallLocked(call, Result{}, err)
	}
}

func (c *callers) releaseHeldLocked() {
	for _, h := range c.held {
		c.finishCallLocked(h.call, h.result, nil)
	}
}

// releaseHeld completes the held calls if v is open on all members. Only the event loop changes
// held, so it may look without the mutex.
func (c *callers) releaseHeld(v *activeView) {
	if len(c.held) == 0 || !v.openEverywhere() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.releaseHeldLocked()
	c.held = nil
}

// completeLocked completes l and queues its callbacks for runCallbacks.
func (c *callers) completeLocked(l *latch) {
	close(l.done)
	for cb := l.callbacks.Swap(completed); cb != nil; cb = cb.next {
		c.callbacks = append(c.callbacks, cb.fn)
	}
	if l.hasWaiter.Load() {
		c.woken.Store(true)
	}
}

func (c *callers) runCallbacks() {
	c.mu.Lock()
	due := c.callbacks
	c.callbacks = nil
	c.mu.Unlock()
	for _, fn := range due {
		fn()
	}
}

// yieldToWoken lets woken goroutines run. They are queued on this thread, which may be about to
// block in the kernel, and the scheduler would take a while to move them.
func (c *callers) yieldToWoken() {
	if c.woken.Load() && c.woken.Swap(false) {
		runtime.Gosched()
	}
}

// backlog returns the bytes of this node's operations that it has yet to send, or to resend.
func (c *callers) backlog(o *order) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if o.calls.len() == 0 {
		return 0
	}
	return uint64(o.mc.Outbox().Used())
}

// fenceLocked returns the operation to send instead of op if the state machine forbids op in the
// open view (G14), or nil.
func (c *callers) fenceLocked(sub ids.Subgroup, op []byte) []byte {
	return c.cfg.Machine.Fence(sub, op, c.cfg.Self.Node, c.members)
}

// usableLocked returns the error with which new calls must fail, or nil.
func (c *callers) usableLocked() error {
	if c.closed {
		return c.loop.StoppedError()
	}
	if err := c.loop.Err(); err != nil {
		return errs.Wrap(errs.IO, err, "this replica has stopped")
	}
	if c.quorumLost {
		return errs.New(errs.IO, "no quorum for more than %v", c.cfg.QuorumTimeout)
	}
	return nil
}
