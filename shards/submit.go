package shards

import (
	"context"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/versionlog/record"
)

// MaxData is the most data that one operation may carry, in bytes. It lets the record fit into a
// control message when a node that missed it fetches it.
const MaxData = 2 << 20

// Submit copies an operation and its data into this node's ring, from which it is multicast. A
// node's operations are delivered in submission order across all subgroups of a group. Submit
// blocks only for ring space, a throttle or an open view. On error nothing was submitted; the kind
// is errs.Interrupted, errs.NoSpace, errs.TooLarge, errs.Unavailable, errs.Invalid or errs.IO.
func (n *Node) Submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (*Call, error) {
	for {
		// Check on every attempt: a disk may fill up during the wait.
		if err := n.disks.Admit(sub, op, data...); err != nil {
			return nil, err
		}
		call, retry, err := n.trySubmit(sub, op, data, false)
		if retry == nil {
			return call, err
		}
		select {
		case <-retry:
		case <-ctx.Done():
			return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "waiting to submit an operation")
		}
	}
}

// TrySubmit is the non-blocking form of Submit. If retry is not nil, nothing was submitted, and the
// caller should try again when it is closed.
func (n *Node) TrySubmit(sub ids.Subgroup, op []byte, data ...[]byte) (call *Call, retry <-chan struct{}, err error) {
	if err := n.disks.Admit(sub, op, data...); err != nil {
		return nil, nil, err
	}
	return n.trySubmit(sub, op, data, false)
}

// TrySubmitAdmitted is like TrySubmit but never fails with errs.NoSpace. It is for an operation
// that Disks has admitted already, or for buffered data that the caller accepted while there was
// space.
func (n *Node) TrySubmitAdmitted(sub ids.Subgroup, op []byte, data ...[]byte) (*Call, <-chan struct{}, error) {
	return n.trySubmit(sub, op, data, false)
}

// Observe makes the timestamps of operations that are submitted here afterwards exceed t, a
// timestamp from another group. It fails with errs.Future if t is too far ahead of the wall clock.
func (n *Node) Observe(t hlc.Timestamp) error {
	for {
		seen := n.callers.observed.Load()
		if int64(t) <= seen {
			return nil
		}
		if now := n.cfg.Physical(); t-now > hlc.Timestamp(maxClockJump) {
			return futureError(t, now)
		}
		if n.callers.observed.CompareAndSwap(seen, int64(t)) {
			return nil
		}
	}
}

func dataSize(data [][]byte) (size int) {
	for _, d := range data {
		size += len(d)
	}
	return size
}

func (n *Node) trySubmit(
	sub ids.Subgroup, op []byte, data [][]byte, corked bool,
) (call *Call, retry <-chan struct{}, err error) {
	size := dataSize(data)
	if size > MaxData || len(op) > record.MaxOp || !n.cfg.fitsRing(len(op), size) {
		return nil, nil, errs.New(errs.TooLarge, "operation of %d bytes with %d bytes of data", len(op), size)
	}
	if err := n.cfg.checkSubgroup(sub); err != nil {
		return nil, nil, err
	}

	c, o := &n.callers, n.order
	c.mu.Lock()
	if err := c.usableLocked(); err != nil {
		c.mu.Unlock()
		return nil, nil, err
	}
	if substitute := c.fenceLocked(sub, op); substitute != nil {
		op = substitute
	}
	var slot multicast.Reservation
	out, ok := o.outbox, false
	c.ring.note(&n.cfg, record.Size(len(op), size))
	if out != nil && out.Fits(len(op), size) && !n.throttledLocked(o, size) {
		slot, ok = out.Reserve(len(op), size)
	}
	if !ok {
		retry = c.ringAvailable
		c.mu.Unlock()
		return nil, retry, nil
	}
	o.counter++
	call = &Call{counter: o.counter, latch: newLatch()}
	if corked {
		call.corkedBy = n
	}
	o.calls.push(call)
	c.building++
	c.mu.Unlock()

	// Copy and checksum without the mutex, so that submitters work in parallel.
	record.Build(slot.Buf, record.Header{
		Origin: n.cfg.Self.Node, Incarnation: n.cfg.Self.Incarnation, Counter: call.counter,
		Subgroup: sub, Kind: record.Op,
	}, op, data...)

	c.mu.Lock()
	held := c.cork.holdLocked(o, call, size)
	if held && corked {
		slot.At = n.cfg.Physical() // the caller returns to its application before the next step
	}
	out.Commit(slot)
	c.building--
	if c.building == 0 {
		c.built.Broadcast()
	}
	c.mu.Unlock()
	if !held {
		n.tryStep()
	}
	return call, nil, nil
}

// throttledLocked reports whether an operation with size bytes of data must wait.
func (n *Node) throttledLocked(o *order, size int) bool {
	inFlight := o.outbox.Used()
	if size > 0 && (o.bulk.blocksLocked(&n.cfg, inFlight) || n.disks.MayOverfill(inFlight)) {
		return true
	}
	return n.callers.catchUp.blocks(&n.cfg, size)
}

// failOnQuorumLoss fails all pending calls once no view has been open for Config.QuorumTimeout.
func (n *Node) failOnQuorumLoss(now time.Duration) {
	if n.view == nil || n.view.open {
		n.timers.lastOpen = now
	}
	if n.cfg.QuorumTimeout == 0 || now-n.timers.lastOpen < n.cfg.QuorumTimeout {
		return
	}
	c := &n.callers
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.quorumLost {
		return
	}
	c.quorumLost = true
	n.logger.Warn("quorum lost; failing calls", "for", now-n.timers.lastOpen)
	err := c.usableLocked()
	c.failCallsLocked(n.order, err)
	for _, h := range c.held {
		c.finishCallLocked(h.call, Result{}, err)
	}
	c.held = nil
	n.waiting.failLocked(err)
	c.wakeSubmittersLocked()
}
