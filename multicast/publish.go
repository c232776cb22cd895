package multicast

import (
	"cmp"
	"fmt"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/versionlog/record"
)

// Collect takes the committed messages from the Outbox for the next Step to publish, and returns
// released ring space to it. It reports whether any space was released. The caller must hold the
// outbox lock.
func (g *Group) Collect() (released bool) {
	g.ready = g.outbox.take(g.ready)
	o := &g.outbox
	own := &g.members[g.self]
	released = o.releasedMessages != g.releasedMessages
	o.releasedBytes = own.released
	o.releasedMessages = g.releasedMessages
	return released
}

// canFree reports whether logging all delivered messages would release space in the local ring.
func (g *Group) canFree() bool {
	own := &g.members[g.self]
	return own.q.first < own.q.next &&
		own.q.at(own.q.first).index*uint64(len(g.members))+uint64(g.self) < g.minPeerDelivered
}

// free releases the local messages that every member has delivered and logged (M1).
func (g *Group) free() {
	own := &g.members[g.self]
	n := uint64(len(g.members))
	for own.q.first < own.q.logged {
		e := own.q.at(own.q.first)
		if e.index*n+uint64(g.self) >= g.minPeerDelivered {
			return
		}
		own.released = e.end
		own.q.first++
		g.releasedMessages++
	}
}

// requiredSlots returns the number of slots that the null rule requires this member to have used
// (M5). A member with nothing to send skips its slots, so that it does not delay later messages.
func (g *Group) requiredSlots() uint64 {
	want := uint64(0)
	for i := range g.members {
		switch sent := g.members[i].received; {
		case i > g.self:
			want = max(want, sent)
		case i < g.self && sent > 0:
			want = max(want, sent-1)
		}
	}
	return want
}

// mayPublish reports whether the collected messages may take the next slots (M17).
//
// A run is a sequence of one sender's messages without a null between them. A trim lists each run that some
// member may lack, and has room for MaxPendingRanges. A slow sender beside a fast one begins a run with each
// message, so the rings alone would allow far more. A sender that has used its share therefore waits until it has
// logged its oldest run. The messages that collect meanwhile form a single run, so the wait costs no throughput.
//
// A peer knows that a run is stable from the sender's column Delivered. A snapshot may show that column of one
// push with the column Sent of a later push, and so the runs of both. The share is half as large for that reason.
func (g *Group) mayPublish() bool {
	n := len(g.members)
	share := max(MaxPendingRanges/(2*n), 1)
	if len(g.runEnds) < share || g.runEnds[len(g.runEnds)-1] == g.members[g.self].received {
		return true
	}
	logged := func(end uint64) bool { return Slot((end-1)*uint64(n)+uint64(g.self)) < g.Applied() }
	g.runEnds = slices.DeleteFunc(g.runEnds, logged)
	return len(g.runEnds) < share
}

// publish publishes the collected messages if it may, and then adds the nulls that the null rule requires.
func (g *Group) publish(now hlc.Timestamp) {
	own := &g.members[g.self]
	sent := own.received
	if len(g.ready) > 0 && g.mayPublish() {
		sent = g.publishMessages(now)
	}
	g.willWant = 0
	own.seen = max(sent, g.requiredSlots())
	own.received = own.seen
	g.table.SetQuiet(g.col.sent, own.received) // nulls piggyback on the acknowledgement
	g.table.SetQuiet(g.col.received[g.self], own.received)
}

// publishMessages assigns slots and timestamps to all collected messages, and returns the next slot.
func (g *Group) publishMessages(now hlc.Timestamp) (sent uint64) {
	own := &g.members[g.self]
	n := uint64(len(g.members))
	ring := uint64(len(own.ring))
	sent = own.received
	if last := len(g.runEnds) - 1; last >= 0 && g.runEnds[last] == sent { // the run goes on
		g.runEnds = g.runEnds[:last]
	}
	for _, p := range g.ready {
		off := p.start & (ring - 1)
		if p.pad > 0 {
			at := ring - uint64(p.pad)
			record.BuildPad(own.ring[at:], record.Header{})
			g.write(ringWrite{off: int(at), end: int(at) + record.HeaderSize, to: toAll})
		}
		stamp := g.clock.Now(min(now, cmp.Or(p.at, now)))
		if stamp <= own.stamp || stamp <= own.frontier {
			panic(fmt.Sprintf("multicast: M8: stamp %d after stamp %d and frontier %d", stamp, own.stamp, own.frontier))
		}
		own.stamp = stamp
		r := record.Record(own.ring[off : off+uint64(p.size)])
		relayed := g.shouldRelay(r, sent)
		r.Stamp(stamp, sent*n+uint64(g.self), relayed)
		g.writeMessage(int(off), r, relayed)
		g.tail = p.start + uint64(p.size)
		own.q.push(entry{index: sent, end: g.tail, time: stamp, size: p.size})
		own.q.complete = own.q.last
		g.backlog.add(own.q.at(own.q.last - 1))
		sent++
	}
	g.runEnds = append(g.runEnds, sent)
	g.acked = max(g.acked, Slot((sent-1)*n+uint64(g.self)+1))
	g.ready = g.ready[:0]
	g.table.Set(g.col.tail, g.tail) // triggers a push to all peers
	g.promise(own.stamp)
	g.WantPersisted(g.willWant)
	return sent
}
