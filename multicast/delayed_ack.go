package multicast

import (
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/sst"
)

// This file decides which peers get an immediate acknowledgement and when stable messages are
// delivered (M15). See "Delayed acknowledgement and delivery" in doc.go.

// MaxDeliveryDelay is how long acknowledgement and delivery may be deferred while no caller waits
// for them. At 5 ms, the timers of three nodes on two CPUs accounted for a tenth of mkdir latency.
const MaxDeliveryDelay = 20 * time.Millisecond

const (
	// These divisors bound deferred work, because a larger backlog indicates a streaming sender
	// that will need the ring space. The backlog is flushed every MaxInFlight/flushMessagesDiv
	// messages. It is urgent above MaxInFlight/urgentMessagesDiv messages or 1/urgentBytesDiv of a
	// ring.
	urgentBytesDiv, flushMessagesDiv, urgentMessagesDiv = 256, 1024, 256
	// flushBatch is the number of deferred messages delivered per step. Delivering the entire
	// backlog would delay the next incoming message by about a millisecond.
	flushBatch = 4
	// eagerSlots is how many slots per member WantDelivered requests beyond its argument. A node
	// that reads a peer's writes is likely to do so again.
	eagerSlots = 64
)

// backlog tracks messages that are received but not yet delivered.
type backlog struct {
	in, out   uint64 // total messages received and delivered, including local ones
	bytes     int    // size of the undelivered messages
	due       uint64 // value of in at the last flush; messages up to it are no longer deferred
	lastFlush hlc.Timestamp
}

func (b *backlog) add(e *entry) {
	b.in++
	b.bytes += int(e.size)
}

func (b *backlog) remove(e *entry) {
	b.out++
	b.bytes -= int(e.size)
}

// HasDeferredWork reports whether a peer's message is undelivered or an acknowledgement is unsent.
// If so, the caller must Step again after MaxDeliveryDelay.
func (g *Group) HasDeferredWork() bool {
	for i := range g.members {
		if i != g.self && g.members[i].lastAck < g.receipts {
			return true
		}
	}
	own := &g.members[g.self].q
	b := &g.backlog
	// Local messages need no timer, because peers acknowledge them to this node immediately.
	return b.in-b.out > own.complete-own.next
}

// maybeFlush marks the entire backlog as due if enough time or messages have passed since the last
// flush, and reports whether it did. Infrequent messages are therefore never deferred. now is the
// physical time, which may jump backwards.
func (g *Group) maybeFlush(now hlc.Timestamp) (due bool) {
	b := &g.backlog
	expired := now < b.lastFlush || now-b.lastFlush >= hlc.Timestamp(MaxDeliveryDelay) ||
		b.in-b.due > uint64(g.cfg.MaxInFlight/flushMessagesDiv)
	if !expired || !g.HasDeferredWork() {
		return false
	}
	b.lastFlush = now
	b.due = b.in
	return true
}

// backlogUrgent reports whether the backlog must be delivered even without a local waiter, because
// it is large or a member wants it persisted.
func (g *Group) backlogUrgent() bool {
	b := &g.backlog
	return b.in-b.out > uint64(g.cfg.MaxInFlight/urgentMessagesDiv) ||
		b.bytes > len(g.cfg.Rings[g.self])/urgentBytesDiv ||
		max(g.wantedSeq, Seq(g.table.Get(g.col.wantPersisted))) > g.seq
}

// deliveryBudget returns the maximum number of messages to deliver in this step.
func (g *Group) deliveryBudget() int {
	own := &g.members[g.self]
	switch {
	case own.q.next < own.q.complete || g.table.Get(g.col.wantDelivered) > g.table.Get(g.col.delivered) ||
		g.backlogUrgent():
		return g.cfg.MaxBatch
	case g.backlog.out < g.backlog.due:
		return min(flushBatch, g.cfg.MaxBatch)
	}
	return 0
}

// sendAcks requests a push to each peer that may be waiting for an outstanding acknowledgement, or
// to every peer owed one if all is set. If the local backlog is urgent, it also asks for the peers'
// acknowledgements, since their backlogs may not be.
func (g *Group) sendAcks(s *sst.Snapshot, all bool) {
	if b := &g.backlog; b.in > b.out && g.backlogUrgent() {
		all = true
		g.requestDelivery(uint64(g.acked))
	}
	for i := range g.members {
		m := &g.members[i]
		if i == g.self || m.lastAck == g.receipts {
			continue
		}
		waitsFor := max(m.used, s.Get(m.rank, g.col.wantDelivered))
		if all || waitsFor > s.Get(m.rank, g.col.delivered) {
			m.lastAck = g.receipts
			g.table.TouchFor(m.rank)
		}
	}
}

// WantDelivered requests immediate delivery of all messages before position until, on behalf of a
// local waiter. It reports whether this extends the previous request, in which case the caller
// should Step.
func (g *Group) WantDelivered(until Slot) bool {
	if g.wedged || uint64(until) <= g.table.Get(g.col.wantDelivered) {
		return false
	}
	g.requestDelivery(uint64(until) + eagerSlots*uint64(len(g.members)))
	return true
}

func (g *Group) requestDelivery(until uint64) {
	if until > g.table.Get(g.col.wantDelivered) {
		g.table.Set(g.col.wantDelivered, until)
	}
}
