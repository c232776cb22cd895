package multicast

import (
	"fmt"
	"math"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/versionlog/record"
)

// Wedge permanently stops receiving, publishing, delivering and promising (M4), and closes the
// Outbox. Delivered messages may still be logged and persisted. The caller must hold the outbox
// lock.
func (g *Group) Wedge() {
	g.wedged = true
	g.outbox.closed = true
}

// Wedged reports whether the group is wedged.
func (g *Group) Wedged() bool { return g.wedged }

// ReceivedVector appends to dst the number of slots received from each member, by rank.
func (g *Group) ReceivedVector(dst []uint64) []uint64 {
	for i := range g.members {
		dst = append(dst, g.members[i].received)
	}
	return dst
}

// Trim delivers, in one batch, the remaining messages of a wedged group: those of rank i in
// slots below trim[i]. trim is the minimum of ReceivedVector over the survivors. Trim does not
// check stability, so the caller must first have agreed on the trim and persisted it. The
// deliveries are valid until the next Step or Trim.
//
// A member that did not contribute to the trim may lack slots below it. It stops at the first
// missing slot, and so delivers a prefix of the survivors' sequence.
//
// Repeating a trim delivers nothing. Trim returns errs.Corrupt if trim has the wrong length,
// differs from an earlier one, or excludes a delivered message (M12). It panics if the group is not
// wedged.
func (g *Group) Trim(trim []uint64) ([]Delivery, error) {
	switch {
	case !g.wedged:
		panic("multicast: M4: trim of a group that is not wedged")
	case g.trimmed != nil && !slices.Equal(g.trimmed, trim):
		return nil, errs.New(errs.Corrupt, "trim %v after trim %v", trim, g.trimmed)
	case len(trim) != len(g.members):
		return nil, errs.New(errs.Corrupt, "trim %v for %d members", trim, len(g.members))
	}
	for i := range g.members {
		if m := &g.members[i]; trim[i] < m.done {
			return nil, errs.New(errs.Corrupt, "trim %v has %d slots of member %d, but %d are already delivered",
				trim, trim[i], m.rank, m.done)
		}
	}
	if g.trimmed != nil {
		return nil, nil
	}
	g.trimmed = slices.Clone(trim)
	g.effects.Deliveries = g.effects.Deliveries[:0]
	n := uint64(len(g.members))
	known := uint64(none)
	for i := range g.members {
		m := &g.members[i]
		m.preTrimStable = m.stable
		m.stable = trim[i]
		m.limit = trim[i]
		if m.received < trim[i] {
			known = min(known, m.received*n+uint64(i)) // first missing position
		}
	}
	g.deliver(known, math.MaxInt, math.MaxInt)
	return g.effects.Deliveries, nil
}

// PendingSlots returns, by rank, the slots below trim that hold an undelivered message or that
// this member has not received, as ascending ranges [from, to). Every other slot below trim holds a
// null, or a message that all members have received (M3).
func (g *Group) PendingSlots(trim []uint64) [][][2]uint64 {
	pending := make([][][2]uint64, len(g.members))
	for i := range min(len(g.members), len(trim)) {
		m := &g.members[i]
		add := func(from, to uint64) {
			if n := len(pending[i]); n > 0 && pending[i][n-1][1] == from {
				pending[i][n-1][1] = to
			} else if from < to {
				pending[i] = append(pending[i], [2]uint64{from, to})
			}
		}
		known := min(m.received, trim[i])
		for j := m.q.next; j < m.q.last && m.q.at(j).index < known; j++ {
			add(m.q.at(j).index, m.q.at(j).index+1)
		}
		add(known, trim[i])
	}
	return pending
}

// SkipNulls lets the next Trim of a wedged group pass the nulls that this member has missed. pending is
// the result of PendingSlots on any member. Nothing waits for a null to be acknowledged (M6), so a
// peer may have delivered messages that follow a slot which is missing here.
func (g *Group) SkipNulls(trim []uint64, pending [][][2]uint64) {
	if len(trim) != len(g.members) || len(pending) != len(g.members) {
		return
	}
	for i := range g.members {
		m := &g.members[i]
		next := trim[i]
		if j := slices.IndexFunc(pending[i], func(r [2]uint64) bool { return r[1] > m.received }); j >= 0 {
			next = pending[i][j][0]
		}
		m.received = max(m.received, next)
	}
	g.trimmed = nil
}

// Unsent returns the undelivered local messages in reservation order. They point into the ring, and
// together fit in an empty ring of the same size. After Trim, no member will deliver them and the
// caller should resend them. Without a Trim, as when this node was excluded, peers may or may not
// have delivered the published ones.
//
// The group must be wedged and all reservations committed. The caller must hold the outbox lock.
func (g *Group) Unsent() []record.Record {
	o := &g.outbox
	own := &g.members[g.self]
	if !g.wedged || o.open != 0 {
		panic(fmt.Sprintf("multicast: M9: Unsent called with %d open reservations, wedged %v", o.open, g.wedged))
	}
	g.ready = o.take(g.ready)
	unsent := make([]record.Record, 0, int(own.q.last-own.q.next)+len(g.ready))
	for i := own.q.next; i < own.q.last; i++ {
		unsent = append(unsent, own.record(own.q.at(i)))
	}
	for _, p := range g.ready {
		off := p.start & uint64(len(own.ring)-1)
		unsent = append(unsent, own.ring[off:off+uint64(p.size)])
	}
	return unsent
}
