package shards

import (
	"context"
	"errors"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/multicast"
	"dfs/versionlog/record"
)

// MaxData is the most data that one operation may carry, in bytes. It lets the record fit into a
// control message when a node that missed it fetches it.
const MaxData = 2 << 20

// SubmitOptions modify Node.Submit. The zero value checks for disk space, waits for room in the
// ring, and sends the operation at once.
type SubmitOptions struct {
	// Admitted skips the check for disk space. It is for an operation that Disks has admitted
	// already, or for buffered data that the caller accepted while there was space.
	Admitted bool
	// Corked lets the operation share a round with later operations. The node sends a corked
	// operation with the next uncorked operation, on Publish, Call.Wait or Sync, and at the latest
	// after MaxCorkDelay. Until then, reads do not wait for the operation. Its timestamp is the time
	// of the submission, unless an earlier operation in the order has a later timestamp.
	Corked bool
	// NoWait makes Submit fail instead of blocking. RetryAfter recognizes that failure.
	NoWait bool
	// Scheduler is told when Submit blocks, so that a simulator can run the caller. It may be nil.
	Scheduler *tasks.Scheduler
}

// Submit copies an operation and its data into this node's ring, from which it is multicast. A
// node's operations are delivered in submission order across all subgroups of a group. Submit
// blocks only for ring space, a throttle or an open view. On error nothing was submitted; the kind
// is errs.Interrupted, errs.NoSpace, errs.TooLarge, errs.Unavailable, errs.Invalid or errs.IO, or
// with NoWait errs.Busy.
func (n *Node) Submit(ctx context.Context, sub ids.Subgroup, op, data []byte, opts SubmitOptions) (*Call, error) {
	if err := n.cfg.validate(sub, op, len(data)); err != nil { // G22
		return nil, errs.Wrap(errs.Invalid, undecodable(err), "refuse an operation")
	}
	for {
		call, retry, err := n.trySubmit(sub, op, data, opts)
		if retry == nil {
			return call, err
		}
		if opts.NoWait {
			return nil, mustWaitError(retry)
		}
		if err := opts.Scheduler.Wait(ctx, retry); err != nil {
			return nil, err
		}
	}
}

// mustWaitError is the error of a Submit that NoWait has kept from waiting for this channel.
type mustWaitError <-chan struct{}

func (mustWaitError) Error() string { return "the operation cannot be submitted without waiting" }
func (mustWaitError) Unwrap() error { return errs.Busy }

// RetryAfter takes the error of Node.Submit. If Submit has failed only because of NoWait, RetryAfter
// returns a channel that is closed when the caller should try again. Otherwise it returns nil.
func RetryAfter(err error) <-chan struct{} {
	if err == nil {
		return nil
	}
	var retry mustWaitError
	errors.As(err, &retry)
	return retry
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

// trySubmit makes one attempt. If retry is not nil, nothing was submitted, and the caller should try
// again when retry is closed.
func (n *Node) trySubmit(
	sub ids.Subgroup, op, data []byte, opts SubmitOptions,
) (call *Call, retry <-chan struct{}, err error) {
	if !opts.Admitted { // on every attempt, because a disk may fill up while Submit waits
		if err := n.disks.Admit(sub, op, data); err != nil {
			return nil, nil, err
		}
	}
	size := len(data)
	if size > MaxData || len(op) > record.MaxOp || !n.cfg.fitsRing(len(op), size) {
		return nil, nil, errs.New(errs.TooLarge, "operation of %d bytes with %d bytes of data", len(op), size)
	}
	if err := n.cfg.checkSubgroup(sub); err != nil {
		return nil, nil, err
	}

	c := &n.callers
	o := n.order
	c.mu.Lock()
	if err := c.usableLocked(); err != nil {
		c.mu.Unlock()
		return nil, nil, err
	}
	if substitute := c.fenceLocked(sub, op); substitute != nil {
		op = substitute
	}
	var slot multicast.Reservation
	out := o.outbox
	ok := false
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
	if opts.Corked {
		call.corkedBy = n
	}
	o.calls.push(call)
	c.building++
	c.mu.Unlock()

	// Copy and checksum without the mutex, so that submitters work in parallel.
	record.Build(slot.Buf, record.Header{
		Origin: n.cfg.Self.Node, Incarnation: n.cfg.Self.Incarnation, Counter: call.counter,
		Subgroup: sub, Kind: record.Op,
	}, op, data)

	c.mu.Lock()
	held := c.cork.holdLocked(o, call, size)
	if held && opts.Corked {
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
