package rpc

import (
	"context"
	"maps"
	"slices"
)

// Calls numbers, matches and cancels the calls that are in progress between two peers, in both
// directions. Each transport that carries several calls at once has one Calls at each end. W is what
// the transport keeps for an outgoing call until the reply arrives, such as a channel or a callback.
//
//	caller                                 callee
//	Begin    ------- request, ID ------>   Accept, and start the handler
//	         ---- cancellation, ID ---->   Cancel
//	Finish   <------- reply, ID --------   Answer, once the handler has returned
//	Reset            (link breaks)         Reset
//
// Calls does no I/O, never blocks and has no lock. The transport guards it with the mutex of its
// output, so a call costs no further synchronization, and a simulator can run it. The zero value is
// ready to use.
type Calls[W any] struct {
	lastID   uint64
	outgoing map[uint64]W
	incoming map[uint64]*Incoming
}

// An Incoming is a call of the peer. Its context is for the handler.
type Incoming struct {
	ID      uint64
	Context context.Context

	cancel context.CancelFunc
}

// Begin records an outgoing call and returns its ID. IDs start at 1 and never repeat, even after
// Reset, so a late reply cannot be taken for the reply to a newer call.
func (c *Calls[W]) Begin(waiter W) (id uint64) {
	if c.outgoing == nil {
		c.outgoing = map[uint64]W{}
	}
	c.lastID++
	c.outgoing[c.lastID] = waiter
	return c.lastID
}

// Finish ends an outgoing call, because its reply has arrived or its caller has given up. It returns
// false if the call has ended before, or has never begun.
func (c *Calls[W]) Finish(id uint64) (waiter W, ok bool) {
	waiter, ok = c.outgoing[id]
	delete(c.outgoing, id)
	return waiter, ok
}

// Accept records a call of the peer. The call's context ends with ctx, Cancel, Answer or Reset.
//
// Accept returns false if an unanswered call has the same ID. The transport must not serve the second
// call, because a cancellation could reach only one of the two handlers.
func (c *Calls[W]) Accept(ctx context.Context, id uint64) (_ *Incoming, ok bool) {
	if c.IsServing(id) {
		return nil, false
	}
	if c.incoming == nil {
		c.incoming = map[uint64]*Incoming{}
	}
	call := &Incoming{ID: id}
	call.Context, call.cancel = context.WithCancel(ctx)
	c.incoming[id] = call
	return call, true
}

// IsServing reports whether a call of the peer has been accepted and not answered.
func (c *Calls[W]) IsServing(id uint64) bool { return c.incoming[id] != nil }

// Cancel ends the context of a call of the peer. It ignores an unknown ID, because a cancellation may
// cross the reply. The transport must still call Answer.
func (c *Calls[W]) Cancel(id uint64) {
	if call := c.incoming[id]; call != nil {
		call.cancel()
	}
}

// Answer ends a call of the peer, and reports whether the transport may send the reply.
//
// Answer returns false if Reset has run since Accept. Suppose that a peer restarts while a slow
// handler serves its call 1. The new process numbers its calls from 1 again, and would take the old
// handler's reply for the answer to another question.
func (c *Calls[W]) Answer(call *Incoming) bool {
	call.cancel()
	if c.incoming[call.ID] != call {
		return false
	}
	delete(c.incoming, call.ID)
	return true
}

// Reset ends all calls, because the link has broken. It cancels the handlers, and returns the waiters
// of the outgoing calls, oldest first. The transport must fail those calls.
func (c *Calls[W]) Reset() (waiters []W) {
	for _, id := range slices.Sorted(maps.Keys(c.incoming)) {
		c.Cancel(id)
	}
	for _, id := range slices.Sorted(maps.Keys(c.outgoing)) {
		waiters = append(waiters, c.outgoing[id])
	}
	c.incoming = nil
	c.outgoing = nil
	return waiters
}
