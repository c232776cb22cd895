package shards

import (
	"context"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/multicast"
	"dfs/versionlog/record"
)

// MaxData is the most data that one operation may carry, in bytes. It leaves room in a control message
// when the operation is fetched by a node that missed it.
const MaxData = 2 << 20

// Submit copies an operation and its data into this node's ring and returns; the operation is on its way
// to every replica. Operations of one node are delivered in the order in which Submit returned them,
// over all subgroups of a group. It waits only for room in the ring or for a view. An error means
// that nothing was submitted: errs.Interrupted, errs.NoSpace, errs.TooLarge, errs.Unavailable.
func (n *Node) Submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (*Call, error) {
	return n.submit(ctx, sub, op, data, false)
}

// SubmitOwed is Submit of data that somebody was promised while HasRoom said so: it does not fail with errs.NoSpace, though the disk of a node
// may have filled up since. As much may be on its way in any case.
func (n *Node) SubmitOwed(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (*Call, error) {
	return n.submit(ctx, sub, op, data, true)
}

func (n *Node) submit(ctx context.Context, sub ids.Subgroup, op []byte, data [][]byte, owed bool) (*Call, error) {
	for {
		if err := n.refuse(sub, op, data); err != nil && !owed { // a disk may fill up during the wait
			return nil, err
		}
		call, room, err := n.trySubmit(sub, op, data)
		if room == nil {
			return call, err
		}
		select {
		case <-room:
		case <-ctx.Done():
			return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "waiting to submit an operation")
		}
	}
}

// TrySubmit is Submit that does not wait: if room is not nil, nothing was submitted, and trying again makes
// sense once room is closed.
func (n *Node) TrySubmit(sub ids.Subgroup, op []byte, data ...[]byte) (call *Call, room <-chan struct{}, err error) {
	if err := n.refuse(sub, op, data); err != nil {
		return nil, nil, err
	}
	return n.trySubmit(sub, op, data)
}

func dataSize(data [][]byte) (size int) {
	for _, d := range data {
		size += len(d)
	}
	return size
}

func (n *Node) trySubmit(sub ids.Subgroup, op []byte, data [][]byte) (call *Call, room <-chan struct{}, err error) {
	size := dataSize(data)
	if size > MaxData || len(op) > record.MaxOp {
		return nil, nil, errs.New(errs.TooLarge, "operation of %d bytes with %d bytes of data", len(op), size)
	}
	o, err := n.orderOf(sub)
	if err != nil {
		return nil, nil, err
	}
	n.mu.Lock()
	if err := n.usableLocked(); err != nil {
		n.mu.Unlock()
		return nil, nil, err
	}
	var slot multicast.Reservation
	out, ok := o.outbox, false
	if substitute := n.fenceLocked(sub, op); substitute != nil {
		op = substitute
	}
	if out != nil && (size == 0 || !n.crowdsLocked(o) && !n.overfillsLocked(o)) && !n.outrunsLocked(size) {
		slot, ok = out.Reserve(len(op), size)
	}
	if !ok {
		room := n.room
		n.mu.Unlock()
		return nil, room, nil
	}
	o.counter++
	call = &Call{counter: o.counter, end: newLatch()}
	o.calls.push(call)
	n.building++
	n.mu.Unlock()

	record.Build(slot.Buf, record.Header{
		Origin: n.cfg.Self.Node, Incarnation: n.cfg.Self.Incarnation, Counter: call.counter, Subgroup: sub, Kind: record.Op,
	}, op, data...)

	n.mu.Lock()
	out.Commit(slot)
	if n.building--; n.building == 0 {
		n.built.Broadcast()
	}
	n.mu.Unlock()
	n.attend()
	return call, nil, nil
}

// fenceLocked returns a substitute if op must not be sent in the open view (G14), or nil.
func (n *Node) fenceLocked(sub ids.Subgroup, op []byte) []byte {
	return n.cfg.Machine.Fence(sub, op, n.cfg.Self.Node, n.members)
}

func (n *Node) usableLocked() error {
	if n.closed {
		return errs.New(errs.Unavailable, "the node was stopped")
	}
	if err := n.Err(); err != nil {
		return errs.Wrap(errs.IO, err, "this replica has stopped")
	}
	if n.hopeless {
		return errs.New(errs.IO, "no majority of the nodes for more than %v", n.cfg.Soft)
	}
	return nil
}

func (n *Node) orderOf(sub ids.Subgroup) (*order, error) {
	for _, o := range n.orders {
		if o.orders(sub) {
			return o, nil
		}
	}
	return nil, errs.New(errs.Invalid, "no subgroup %d", sub)
}

// openRoomLocked wakes everyone who waits to submit.
func (n *Node) openRoomLocked() {
	if !n.closed {
		close(n.room)
		n.room = make(chan struct{})
	}
}
