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
// A member that did not contribute to the trim may lack slots below it. pending is the result of
// PendingSlots on a member that did contribute, and tells which of those slots hold messages. The
// member stops at the first message that it lacks. So it delivers a prefix of the survivors' sequence,
// and that prefix has all that any member delivered before the wedge (M16).
//
// Repeating a trim delivers nothing. Trim returns errs.Corrupt if an argument is malformed, or if trim
// differs from an earlier one or excludes a delivered message (M12). It panics if the group is not
// wedged.
func (g *Group) Trim(trim []uint64, pending [][][2]uint64) ([]Delivery, error) {
	switch {
	case !g.wedged:
		panic("multicast: M4: trim of a group that is not wedged")
	case g.trimmed != nil && !slices.Equal(g.trimmed, trim):
		return nil, errs.New(errs.Corrupt, "trim %v after trim %v", trim, g.trimmed)
	case len(trim) != len(g.members):
		return nil, errs.New(errs.Corrupt, "trim %v for %d members", trim, len(g.members))
	case len(pending) != len(g.members):
		return nil, errs.New(errs.Corrupt, "pending slots of %d senders for %d members", len(pending), len(g.members))
	}
	for i := range g.members {
		if !isAscending(pending[i]) {
			return nil, errs.New(errs.Corrupt, "the pending slots of member %d are malformed", i)
		}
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
		if missing := firstPending(pending[i], m.received); missing < trim[i] {
			known = min(known, missing*n+uint64(i))
		}
	}
	g.deliver(known, math.MaxInt, math.MaxInt)
	return g.effects.Deliveries, nil
}

// MaxPendingRanges bounds the ranges of all senders in a result of PendingSlots. The bound is low because
// a node persists up to four trims with its view state.
const MaxPendingRanges = 1024

// PendingSlots returns, by rank, the received slots that hold a message which some member may lack, as
// ascending ranges [from, to). Every other slot below ReceivedVector holds a null, or a message that
// all members have received. The group must not have been trimmed, and no member may push its row once
// it has delivered a trim: a trim delivers messages that some members lack.
//
// Nothing waits for a null to be acknowledged (M6). Suppose that A sends a message. B acknowledges the
// message and skips a slot of its own that precedes the message, but B's push reaches only C. B and C
// then deliver the message. A has the message too, but must learn from B or C that B's slot is a null.
//
// The senders keep the ranges within MaxPendingRanges (M17). Only a sender of a release before 0.3.0 can
// exceed its share. The last range of each sender then also covers the nulls between its newest
// messages, and a member that has missed such a null may stop there, as if it had crashed.
func (g *Group) PendingSlots() [][][2]uint64 {
	n := uint64(len(g.members))
	pending := make([][][2]uint64, n)
	for i := range g.members {
		m := &g.members[i]
		for j := m.q.next; j < m.q.complete; j++ {
			slot := m.q.at(j).index
			last := len(pending[i]) - 1
			switch {
			case slot < m.stable, slot*n+uint64(i) < g.maxPeerDelivered: // all members have the message (M3)
			case last >= 0 && pending[i][last][1] == slot:
				pending[i][last][1] = slot + 1
			default:
				pending[i] = append(pending[i], [2]uint64{slot, slot + 1})
			}
		}
	}
	mergeNewest(pending)
	return pending
}

// mergeNewest reduces the ranges to at most MaxPendingRanges, or to one for each sender if there are more
// senders. It keeps the oldest ranges exact, because members deliver those messages first.
func mergeNewest(pending [][][2]uint64) {
	var starts []uint64
	for _, ranges := range pending {
		for _, r := range ranges {
			starts = append(starts, r[0])
		}
	}
	if len(starts) <= MaxPendingRanges {
		return
	}
	slices.Sort(starts)
	cutoff := starts[max(0, MaxPendingRanges-len(pending))] // leaves one merged range for each sender
	for i, ranges := range pending {
		if first := slices.IndexFunc(ranges, func(r [2]uint64) bool { return r[0] >= cutoff }); first >= 0 {
			ranges[first][1] = ranges[len(ranges)-1][1]
			pending[i] = ranges[:first+1]
		}
	}
}

// isAscending reports whether each range has slots, and follows the one before it.
func isAscending(ranges [][2]uint64) bool {
	end := uint64(0)
	for _, r := range ranges {
		if r[0] < end || r[1] <= r[0] {
			return false
		}
		end = r[1]
	}
	return true
}

// firstPending returns the first slot from start on that is in one of the ranges, or none.
func firstPending(ranges [][2]uint64, start uint64) uint64 {
	for _, r := range ranges {
		if r[1] > start {
			return max(r[0], start)
		}
	}
	return none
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
