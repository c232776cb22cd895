package shards

import (
	"sync/atomic"
	"time"
)

// A round costs each member a wakeup, a system call and a TLS record, however many operations it
// carries. A corked operation is in the ring, but has not triggered a step of the event loop. The
// next step publishes it together with any that follow (G18).

const (
	// MaxCorkDelay is the longest that SubmitOptions.Corked delays an operation.
	MaxCorkDelay = 2 * time.Millisecond
	// busyInFlight is the number of operations in flight from which a small one waits for the step
	// that completes one of them, as in Nagle's algorithm (RFC 896).
	busyInFlight = 4
)

// Publish sends the corked operations, if there are any.
func (n *Node) Publish() {
	if n.callers.cork.count.Load() > 0 {
		n.tryStep()
	}
}

// cork tracks the corked operations.
type cork struct {
	count atomic.Int32 // operations corked since the last step; changed under callers.mu
	armed bool         // the timer is running for the corked operations; guarded by callers.mu
	timer *time.Timer  // nil unless Run drives the node; guarded by callers.mu
}

// holdLocked decides whether one of o's calls, with size bytes of data, is corked.
func (c *cork) holdLocked(o *order, call *Call, size int) bool {
	inFlight := o.calls.len() - 1 - int(c.count.Load())
	// Each batch restarts the timer. Under load it then never fires, which would wake up a thread and cut a
	// later batch short.
	c.armed = c.armed && c.count.Load() > 0
	switch {
	case size >= bulkBytes:
		return false
	case call.counter != o.counter: // later calls are not in flight, but wait for this one in the ring
		return false
	case inFlight >= busyInFlight:
	case call.corkedBy == nil || c.timer == nil:
		return false
	case !c.armed:
		c.armed = true
		c.timer.Reset(MaxCorkDelay)
	}
	c.count.Add(1)
	return true
}

// startCorkTimer enables SubmitOptions.Corked to delay operations, until stop is called.
func (c *callers) startCorkTimer() (stop func() bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cork.timer = time.AfterFunc(MaxCorkDelay, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.cork.armed = false
		if c.cork.count.Load() > 0 {
			c.loop.Bell.Ring()
		}
	})
	return c.cork.timer.Stop
}
