package multicast

import (
	"fmt"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/sst"
)

// deliverStable delivers the messages that all members have received (M3), limited by maxMessages
// and Config.MaxBatchBytes.
func (g *Group) deliverStable(s *sst.Snapshot, now hlc.Timestamp, maxMessages int) {
	n := uint64(len(g.members))
	known := uint64(none)
	for i := range g.members {
		m := &g.members[i]
		known = min(known, m.received*n+uint64(i))
		m.stable = m.received
		if m.q.next == m.q.complete {
			continue
		}
		for j := range g.members {
			if j != g.self {
				m.stable = min(m.stable, s.Get(g.members[j].rank, g.col.received[i]))
			}
		}
	}
	g.selector.onStable(g.members[g.self].stable, now)
	g.deliver(known, maxMessages, g.cfg.MaxBatchBytes)
}

// deliver delivers messages in position order (M2). It stops at the first that is neither delivered
// by a peer, nor stable and below position known. It visits only messages, so runs of nulls cost
// nothing (M6).
func (g *Group) deliver(known uint64, maxMessages, maxBytes int) {
	n := uint64(len(g.members))
	for i := range g.members {
		g.members[i].findHead(n)
	}
	for bytes := 0; ; {
		first := 0
		head := uint64(none)
		for i := range g.members {
			if h := g.members[i].head; h < head {
				first = i
				head = h
			}
		}
		m := &g.members[first]
		// A correct peer acknowledges a message and skips its earlier slots in the same push, so
		// stable should imply known. Check both rather than trust the peer.
		if head == none || head >= g.maxPeerDelivered && (head >= known || head/n >= m.stable) {
			return
		}
		e := m.q.at(m.q.next)
		bytes += int(e.size)
		if len(g.effects.Deliveries) >= maxMessages || bytes > maxBytes && bytes > int(e.size) {
			g.effects.More = true
			return
		}
		g.deliverOne(m, e)
		m.findHead(n)
	}
}

// findHead sets m.head to the position of m's first undelivered message, ignoring messages past the
// trim.
func (m *member) findHead(n uint64) {
	m.head = none
	if m.q.next < m.q.complete {
		if index := m.q.at(m.q.next).index; index < m.limit {
			m.head = index*n + uint64(m.rank)
		}
	}
}

// deliverOne assigns the message its version and final timestamp (M7, M10) and appends it to the
// effects.
func (g *Group) deliverOne(m *member, e *entry) {
	if e.index < m.done {
		panic(fmt.Sprintf("multicast: M2: slot %d of member %d after slot %d", e.index, m.rank, m.done))
	}
	t := max(e.time, g.timestamp+1)
	if t <= g.timeFrontier {
		panic(fmt.Sprintf("multicast: M8: timestamp %d at or before the time frontier %d", t, g.timeFrontier))
	}
	g.seq++
	g.timestamp = t
	g.clock.Observe(t)
	e.time = t
	e.seq = g.seq
	m.done = e.index + 1
	m.q.next++
	g.backlog.remove(e)
	r := m.record(e)
	if g.trimmed != nil && m == &g.members[g.self] && e.index >= m.preTrimStable {
		r = slices.Clone(r) // a link to an excluded member may still be reading it (M14)
	}
	r.Deliver(ids.MakeVersion(g.cfg.View, uint64(g.seq)), t)
	g.effects.Deliveries = append(g.effects.Deliveries, Delivery{Sender: m.rank, Seq: g.seq, Timestamp: t, Record: r})
}

// Logged records that all deliveries up to seq are logged and applied locally, and releases their
// ring space to the senders (M1). It panics if seq decreases or has not been delivered.
func (g *Group) Logged(seq Seq) {
	if seq < g.logged || seq > g.seq {
		panic(fmt.Sprintf("multicast: M10: logged up to %d after %d, delivered up to %d", seq, g.logged, g.seq))
	}
	n := uint64(len(g.members))
	position := uint64(0)
	for i := range g.members {
		m := &g.members[i]
		before := m.released
		for m.q.logged < m.q.next {
			e := m.q.at(m.q.logged)
			if e.seq > seq {
				break
			}
			position = max(position, e.index*n+uint64(i)+1)
			g.loggedTime = max(g.loggedTime, e.time)
			m.q.logged++
			if i != g.self {
				m.q.first = m.q.logged
				m.released = e.end
				g.unpushedMsgs++
			}
		}
		if i != g.self {
			g.unpushedBytes += int(m.released - before)
		}
	}
	g.logged = seq
	if position == 0 {
		return
	}
	g.table.SetQuiet(g.col.delivered, position)
	g.free()
	// Only a sender that is short of ring space needs this update, so force a push only once enough
	// space has been released.
	if g.unpushedBytes >= g.cfg.MaxQuiet || g.unpushedMsgs >= g.cfg.MaxInFlight/8 {
		g.table.Touch()
		g.unpushedBytes = 0
		g.unpushedMsgs = 0
	}
}

// Acknowledged returns the position just past the last message received locally. Once the row has
// been pushed, every message that any member can have delivered precedes it.
func (g *Group) Acknowledged() Slot { return g.acked }

// Applied returns the position just past the last message passed to Logged. When it reaches an
// earlier result of Acknowledged, every message acknowledged at that time is applied locally.
func (g *Group) Applied() Slot { return Slot(g.table.Get(g.col.delivered)) }

// LastLogged returns the sequence number and timestamp of the last message passed to Logged, or 0
// and Config.After if there is none.
func (g *Group) LastLogged() (Seq, hlc.Timestamp) { return g.logged, g.loggedTime }

// LastDelivered returns the sequence number and timestamp of the last delivered message, or 0 and
// Config.After if there is none.
func (g *Group) LastDelivered() (Seq, hlc.Timestamp) { return g.seq, g.timestamp }

// NeedsRollover reports whether half of the view's sequence space is used. The caller should then
// start a new view.
func (g *Group) NeedsRollover() bool { return g.Applied() > ids.MaxSeq/2 }
