package shards

import (
	"errors"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/sst"
)

// Step runs one iteration of the event loop and reports whether it should be called again at once.
// It handles queued events, reads the table once, receives, acknowledges and publishes, and then
// logs and applies the stable messages. Calls must not overlap.
//
// Acknowledgements go out before the deliveries are processed, because the peers need them to
// deliver. ReadLatest waits for operations that are acknowledged but not yet applied (G2).
func (n *Node) Step() (again bool) {
	if n.Err() != nil {
		return false
	}
	n.loop.RunEvents()
	if n.Err() == nil {
		n.tick()
		n.leaveWhenDue()
	}
	if n.Err() == nil {
		n.openWhenDue()
		n.resumeCatchUp()
	}
	if n.view.isOpen() && n.Err() == nil {
		again = n.stepView(n.view)
	}
	if n.Err() != nil {
		return false // a failed replica answers neither callers nor peers
	}
	again = n.waiting.serve(n.view) || again
	n.callers.runCallbacks()
	if n.view.isOpen() {
		n.view.pushRow(n.loop.Fabric)
		n.syncer.requestIfDue(n.order)
	}
	n.loop.Fabric.Flush()
	return again
}

// Woken reports whether Step has got work since the last call. It is for owners that call Step
// themselves instead of Run.
func (n *Node) Woken() bool { return n.loop.Bell.Rung() }

// Due returns the time after which an owner that calls Step itself must do so even if the node is
// not woken. It must not run concurrently with Step.
func (n *Node) Due() time.Duration {
	if n.timers.deliveryDeferred && n.view.isOpen() {
		return multicast.MaxDeliveryDelay
	}
	return n.tickInterval()
}

// maxInlineSteps bounds the steps that a borrowed goroutine takes before it hands off to Run.
const maxInlineSteps = 2

// tryStep runs the event loop on the calling goroutine if it is idle. It is for goroutines that
// would only wait for the loop: waking another goroutine costs more than a step.
func (n *Node) tryStep() {
	if n.cfg.Isolated {
		n.loop.Bell.Ring()
		return
	}
	n.loop.Bell.RingAndRun(n.Step, maxInlineSteps)
	n.callers.yieldToWoken()
}

// stepView is the part of Step that needs an open view.
func (n *Node) stepView(v *activeView) (again bool) {
	now := n.wall.now()
	n.wall.reportAhead(n.applier.clock.Last(), now)
	n.collectSubmissions(v)
	if err := v.table.Snapshot(v.snap); err != nil {
		n.onCorruptMember(err)
		return true
	}
	interval := hlc.Timestamp(n.cfg.Heartbeat) * 7 / 8 // the tick may fire slightly early
	if v.snap.Changed() && n.heartbeats.receive(v) {
		interval = hlc.Timestamp(n.cfg.Heartbeat) / 2 // aligning with the peers saves wakeups
	}
	n.updateCatchUpThrottle(v)
	n.callers.releaseHeld(v)
	if now < v.lastHeartbeat || now-v.lastHeartbeat >= interval {
		n.heartbeats.send(v, now, n.lease.servedRead.Swap(false))
	}
	o := n.order
	eff, err := o.mc.Step(v.snap, now)
	if err != nil {
		n.onCorruptMember(err)
		return true
	}
	o.acked.Store(uint64(ids.MakeVersion(v.ID, o.received(len(v.Members)))))
	n.announce()
	o.writeRings(v, n.loop.Fabric)
	v.pushRow(n.loop.Fabric)
	n.deliver(eff.Deliveries)
	n.disks.Poll(false)
	n.view.setDiskFull(n.disks.Full())
	again = eff.More && len(o.stalled) == 0 // a full log is retried on the next tick
	o.publishProgress(v)
	o.floor.Store(max(o.floor.Load(), int64(n.floor.reachedByAll(v))))
	n.callers.runCallbacks() // after publishing, so that the callers' next reads need not wait
	eager := n.callers.urgent.Swap(false) || n.callers.eager.Load() > 0
	again = eager && o.expediteDelivery(v) || again
	n.floor.saveIfWanted()
	n.timers.setDeliveryDeferred(o.mc.HasDeferredWork())
	return again
}

// collectSubmissions hands committed operations to the multicast, and wakes blocked submitters if
// ring space was freed.
func (n *Node) collectSubmissions(v *activeView) {
	expectSync := n.cfg.Monotonic() < n.syncer.expectCallUntil
	n.callers.mu.Lock()
	defer n.callers.mu.Unlock()
	n.callers.cork.count.Store(0)
	o := n.order
	freed := o.mc.Collect()
	o.bulk.updateLocked(&n.cfg, o.outbox)
	if calls := o.calls.len(); expectSync && calls > 0 { // the request travels with a message
		o.mc.WillWantPersisted(o.seqIn(v) + multicast.Seq(calls))
	}
	n.applier.clock.Observe(hlc.Timestamp(n.callers.observed.Load()))
	if freed {
		n.callers.wakeSubmittersLocked()
	}
}

// onCorruptMember ends the view and disconnects a member that wrote invalid data, which forces a
// clock comparison on reconnection. A member with a runaway clock would otherwise break every view.
func (n *Node) onCorruptMember(err error) {
	var row *sst.RowError
	var member *multicast.MemberError
	what := ""
	rank := ids.Rank(0)
	switch {
	case errors.As(err, &row):
		what = "a member's row is corrupt"
		rank = row.Rank
	case errors.As(err, &member):
		what = "a member's message is corrupt"
		rank = member.Rank
	}
	peer := n.view.Members[rank].Node
	n.logger.Error(what, "peer", peer, "err", err)
	n.loop.Fabric.Disconnect(peer, err)
	n.applyEffects(n.core.Break())
}
