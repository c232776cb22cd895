package shards

import (
	"context"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
)

// A waiter is a read or a Sync that waits for the event loop to reach a condition.
type waiter struct {
	sub      ids.Subgroup // the subgroup of a current read
	kind     waitKind
	until    uint64 // a slot position, timestamp or version, depending on kind
	lastCall uint64 // counter of the last local operation that a Sync covers

	latch latch
	now   hlc.Timestamp // the order's applied time when the wait ended
	err   error
}

type waitKind int

const (
	waitLease       waitKind = iota // for a read lease; then becomes waitApplied
	waitApplied                     // for the slots before until to be applied
	waitFinal                       // for the state at timestamp until to be final
	waitSyncApplied                 // like waitApplied, and for lastCall; then becomes waitPersisted
	waitPersisted                   // for all members to persist version until
)

// Sync blocks until all members have persisted every operation that was submitted on this node, or
// completed on any node, before the call. It fails like Pending.Wait.
func (n *Node) Sync(ctx context.Context) error {
	p, err := n.SyncAsync()
	if err != nil {
		return err
	}
	_, err = p.Wait(ctx)
	return err
}

// SyncAsync is the non-blocking form of Sync.
func (n *Node) SyncAsync() (Pending, error) {
	p := Pending{n: n}
	err := p.await(&waiter{kind: waitSyncApplied})
	return p, err
}

// register hands w to the event loop.
func (n *Node) register(w *waiter) error {
	w.latch = newLatch()
	c := &n.callers
	c.mu.Lock()
	if err := n.usableLocked(); err != nil {
		c.mu.Unlock()
		return err
	}
	if w.kind == waitSyncApplied {
		w.lastCall, w.until = n.order.counter, n.order.acked.Load()
	}
	c.waiters = append(c.waiters, w)
	c.mu.Unlock()
	n.tryStep()
	return nil
}

// serveWaiters finishes the satisfied waiters and asks the peers for what the others need. It
// reports whether another step can make progress now.
func (n *Node) serveWaiters() (again bool) {
	c := &n.callers
	c.mu.Lock()
	defer c.mu.Unlock()
	waiting := c.waiters[:0]
	for _, w := range c.waiters {
		if err := n.checkNotFuture(w); err != nil {
			c.finishWaiterLocked(w, err)
		} else if n.advanceLocked(w) {
			w.now = n.order.appliedTime()
			c.finishWaiterLocked(w, nil)
		} else {
			needsDelivery := w.kind != waitLease && w.kind != waitPersisted
			again = needsDelivery && n.order.expediteDelivery(n.view) || again
			waiting = append(waiting, w)
		}
	}
	clear(c.waiters[len(waiting):])
	c.waiters = waiting
	return again
}

// checkNotFuture fails a historical read that was accepted while the clock was far ahead. Serving
// it would move the frontier of all members, and hence their timestamps, to that wrong time.
func (n *Node) checkNotFuture(w *waiter) error {
	t, now := hlc.Timestamp(w.until), n.wall.now()
	if w.kind != waitFinal || t <= n.order.appliedTime() || t-now <= hlc.Timestamp(maxClockJump) {
		return nil
	}
	return futureError(t, now)
}

// advanceLocked moves w through its stages and reports whether it is satisfied.
func (n *Node) advanceLocked(w *waiter) bool {
	o := n.order
	switch w.kind {
	case waitLease:
		if !n.lease.valid() {
			n.requestLease()
			return false
		}
		w.kind, w.until = waitApplied, n.acked[w.sub].Load()
		fallthrough
	case waitApplied:
		return o.applied.Load() >= w.until
	case waitFinal:
		t := hlc.Timestamp(w.until)
		if !o.isFinal(t) && n.view.isOpen() {
			n.requestFinal(o, t)
		}
		return o.isFinal(t)
	case waitSyncApplied:
		n.advanceSyncLocked(w)
	}
	return w.kind == waitPersisted && o.durable.Load() >= w.until
}

// requestFinal asks the members to advance the time frontier to t, and then to persist their logs
// and, if those end before t, their floors.
func (n *Node) requestFinal(o *order, t hlc.Timestamp) {
	if o.frontier.Load() < int64(t) {
		o.mc.WantFrontier(t)
		// The peers' earlier promises may suffice, in which case no reply will wake this node.
		o.advanceFrontier(o.mc.TimeFrontier())
	}
	if o.frontier.Load() < int64(t) {
		return
	}
	if seq := o.seqIn(n.view); seq > 0 {
		o.mc.WantPersisted(seq)
	}
	if t > o.appliedTime() {
		n.floor.ask(t)
	}
}

// advanceSyncLocked asks the members to persist. Once all operations that the Sync covers are
// applied here, their last version is known, and w goes on to wait for it.
func (n *Node) advanceSyncLocked(w *waiter) {
	o := n.order
	var pending multicast.Seq
	for c := range o.calls.all() {
		if c.counter > w.lastCall {
			break
		}
		pending++
	}
	if pending == 0 && o.applied.Load() >= w.until {
		w.kind, w.until = waitPersisted, uint64(o.last)
	}
	if !n.view.isOpen() {
		return
	}
	// Estimating the last operation's sequence number now saves a round trip.
	if seq := o.seqIn(n.view) + pending; seq > 0 {
		o.mc.WantPersisted(seq)
		n.syncer.onSyncCall()
	}
}
