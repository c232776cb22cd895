package multicast

import (
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/sst"
	"dfs/versionlog/record"
)

// checkRow validates m's columns for this group, beyond the checks in package sst (M11).
func (g *Group) checkRow(s *sst.Snapshot, m *member, now hlc.Timestamp) error {
	n := uint64(len(g.members))
	delivered := s.Get(m.rank, g.col.delivered)
	// A member can deliver a position only after every member has used its earlier slots.
	if own := g.members[g.self].received*n + uint64(g.self); delivered > own {
		return errs.New(errs.Corrupt, "delivered up to position %d, past this member's next position %d",
			delivered, own)
	}
	if peer := s.Get(m.rank, g.col.sent)*n + uint64(m.rank); delivered > peer {
		return errs.New(errs.Corrupt, "delivered up to position %d, past its own next position %d", delivered, peer)
	}
	for _, c := range [...]sst.Column{g.col.frontier, g.col.wantFrontier} {
		if t := hlc.Timestamp(s.Get(m.rank, c)); t > now+g.cfg.MaxAhead {
			return errs.New(errs.Corrupt, "frontier %v is too far ahead of %v", t, now)
		}
	}
	return nil
}

// scanRing parses the metadata of m's newly published records into its queue, and queues this
// node's shares of relayed records for forwarding.
//
// It stops at slot Sent even if Tail is fresher and covers more. A step thus receives exactly the
// messages that its push acknowledges, which Arrived relies on.
func (g *Group) scanRing(s *sst.Snapshot, m *member, now hlc.Timestamp) error {
	sent := s.Get(m.rank, g.col.sent)
	tail := s.Get(m.rank, g.col.tail)
	if sent == m.seen {
		return nil
	}
	if tail%record.Align != 0 || tail-m.released > uint64(len(m.ring)) {
		return errs.New(errs.Corrupt, "invalid tail %d for a ring of %d bytes with %d released (M1)",
			tail, len(m.ring), m.released)
	}
	next := m.seen
	for m.parsed < tail {
		r, err := g.parse(m, tail)
		if err != nil {
			return err
		}
		if r.Kind() == record.Pad {
			m.parsed += uint64(r.Size())
			continue
		}
		index, err := g.checkRecord(r, m, next, now)
		if err != nil {
			return err
		}
		if index >= sent {
			break
		}
		needsShares := false
		if r.Relayed() {
			if needsShares, err = g.forwardShare(m, r, index); err != nil {
				return err
			}
		}
		m.parsed += uint64(len(r))
		m.stamp = r.Timestamp()
		m.q.push(entry{index: index, end: m.parsed, time: m.stamp, size: uint32(len(r)), needsShares: needsShares})
		next = index + 1
	}
	m.seen = sent
	return nil
}

// receive acknowledges m's slots in the local row, up to the first incomplete message (M13).
func (g *Group) receive(s *sst.Snapshot, m *member) error {
	received := m.seen
	for ; m.q.complete < m.q.last; m.q.complete++ {
		e := m.q.at(m.q.complete)
		if !e.needsShares {
			g.backlog.add(e)
			continue
		}
		if complete, err := g.hasAllShares(s, m, e); err != nil {
			return err
		} else if !complete {
			received = e.index
			break
		}
		g.backlog.add(e)
	}
	if received == m.received {
		return nil
	}
	m.received = received
	g.table.SetQuiet(g.col.received[m.rank], received)
	if m.arrived == m.q.complete {
		return nil // only nulls, which need no acknowledgement (M6)
	}
	g.receipts += m.q.complete - m.arrived
	m.used = m.q.at(m.q.complete-1).index*uint64(len(g.members)) + uint64(m.rank) + 1
	g.acked = max(g.acked, Slot(m.used))
	return nil
}

// parse validates and returns the next record in m's ring.
func (g *Group) parse(m *member, tail uint64) (record.Record, error) {
	ring := uint64(len(m.ring))
	off := m.parsed & (ring - 1)
	r, err := record.Parse(m.ring[off:min(off+tail-m.parsed, ring)])
	if err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "ring at byte %d", m.parsed)
	}
	size := uint64(r.Size())
	switch kind := r.Kind(); {
	case kind == record.Pad && (off+size != ring || m.parsed+size > tail):
		return nil, errs.New(errs.Corrupt, "ring at byte %d: pad of %d bytes does not end the ring of %d",
			m.parsed, size, ring)
	case kind != record.Pad && kind != record.Op || r.MetadataOnly():
		return nil, errs.New(errs.Corrupt, "ring at byte %d: unexpected record of kind %d", m.parsed, kind)
	case kind == record.Op && size > ring/MaxShare:
		return nil, errs.New(errs.Corrupt, "ring at byte %d: message of %d bytes is too large for a ring of %d",
			m.parsed, size, ring)
	}
	return r, nil
}

// checkRecord validates a record from m and returns its slot index, which must be at least next.
// Its stamp must be later than m's previous stamp and frontier (M8).
func (g *Group) checkRecord(r record.Record, m *member, next uint64, now hlc.Timestamp) (index uint64, err error) {
	n := uint64(len(g.members))
	pos := r.Position()
	t := r.Timestamp()
	index = pos / n
	switch {
	case pos%n != uint64(m.rank) || index < next || index > sst.MaxSlots:
		return 0, errs.New(errs.Corrupt, "ring at byte %d: position %d, want rank %d of %d and slot >= %d",
			m.parsed, pos, m.rank, n, next)
	case t <= m.stamp || t <= m.frontier:
		return 0, errs.New(errs.Corrupt, "ring at byte %d: stamp %v is not after stamp %v and frontier %v (M8)",
			m.parsed, t, m.stamp, m.frontier)
	case g.cfg.Subgroups > 0 && int(r.Subgroup()) >= g.cfg.Subgroups:
		return 0, errs.New(errs.Corrupt, "ring at byte %d: invalid subgroup %d of %d",
			m.parsed, r.Subgroup(), g.cfg.Subgroups)
	case t > now+g.cfg.MaxAhead:
		return 0, errs.New(errs.Corrupt, "ring at byte %d: stamp %v is too far ahead of %v", m.parsed, t, now)
	}
	return index, nil
}

// Published calls fn for each local message that the last Step published. Peers do not see these
// messages until the caller executes WritesFor. It must be called before Logged.
func (g *Group) Published(fn func(r record.Record)) {
	own := &g.members[g.self]
	for j := own.arrived; j < own.q.complete; j++ {
		fn(own.record(own.q.at(j)))
	}
}

// Arrived calls fn for each peer message that the last Step received, and that the next push will
// acknowledge. It must be called before Logged.
func (g *Group) Arrived(fn func(sender ids.Rank, r record.Record)) {
	for i := range g.members {
		if m := &g.members[i]; i != g.self {
			for j := m.arrived; j < m.q.complete; j++ {
				fn(m.rank, m.record(m.q.at(j)))
			}
		}
	}
}
