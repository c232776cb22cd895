package multicast

import (
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/sst"
	"dfs/versionlog/record"
)

// Relay selects how the data of large messages reaches the members.
type Relay string

// Relay modes.
const (
	RelayAuto Relay = "auto" // use the mode that recently measured faster
	RelayOn   Relay = "on"   // each member gets one share and forwards it to the others
	RelayOff  Relay = "off"  // the sender writes all data to every member
)

// Share is the part of a relayed message's data that the sender writes to Member, and that Member
// forwards to the other members.
type Share struct {
	Member   ids.Rank
	Off, End int // byte range of the data; block-aligned except at the end of the data
}

// span returns the share's byte range within r. The last share includes the record's trailing
// padding.
func (s Share) span(r record.Record) (off, end int) {
	if s.End == r.DataLen() {
		return r.DataOffset() + s.Off, r.Size()
	}
	return r.DataOffset() + s.Off, r.DataOffset() + s.End
}

// Route splits dataLen bytes evenly among the members other than sender, and appends the shares to
// dst. If there are fewer blocks than receivers, some get no share. The result is the same on every
// member.
func (g *Group) Route(dst []Share, sender ids.Rank, dataLen int) []Share {
	n := len(g.members) - 1
	k := 0
	blocks := (dataLen + record.BlockSize - 1) / record.BlockSize
	for r := range ids.Rank(len(g.members)) {
		if r != sender {
			off := blocks * k / n * record.BlockSize
			end := min(blocks*(k+1)/n*record.BlockSize, dataLen)
			if off < end {
				dst = append(dst, Share{Member: r, Off: off, End: end})
			}
			k++
		}
	}
	return dst
}

// shouldRelay reports whether to relay the local message r, which is being published in slot.
func (g *Group) shouldRelay(r record.Record, slot uint64) bool {
	own := &g.members[g.self]
	if r.DataLen() < g.cfg.RelayFrom || g.cfg.Relay == RelayOff || len(g.members) < 3 {
		return false
	}
	return g.cfg.Relay == RelayOn || g.selector.choose(own.stamp, slot, r.DataLen())
}

// forward is a share that this member must write to the other members' mirrors of the sender's
// ring.
type forward struct {
	sender   int    // rank of the message's sender
	index    uint64 // slot index of the message
	off, end int    // byte range in the ring
}

// forwardShare verifies this member's share of the relayed record r and queues it for forwarding.
// It reports whether this member must wait for other shares.
func (g *Group) forwardShare(m *member, r record.Record, index uint64) (needsShares bool, err error) {
	self := g.members[g.self].rank
	g.route = g.Route(g.route[:0], m.rank, r.DataLen())
	for _, s := range g.route {
		if s.Member != self {
			needsShares = true
			continue
		}
		if !r.VerifyPart(s.Off, r.Data()[s.Off:s.End]) {
			return false, errs.New(errs.Corrupt, "ring at byte %d: checksum mismatch in data range [%d, %d)",
				m.parsed, s.Off, s.End)
		}
		off, end := s.span(r)
		at := int(m.parsed) & (len(m.ring) - 1)
		g.forwards = append(g.forwards, forward{sender: int(m.rank), index: index, off: at + off, end: at + end})
	}
	return needsShares, nil
}

// announceForwards updates the Forwarded columns for this step's shares. It must run only after the
// step can no longer fail, so that the shares are certain to precede the row.
func (g *Group) announceForwards() {
	for _, p := range g.forwards {
		g.table.SetQuiet(g.col.forwarded[p.sender], p.index+1)
		for i := range g.members {
			if i != g.self && i != p.sender {
				g.table.TouchFor(g.members[i].rank)
			}
		}
	}
}

// hasAllShares reports whether every share of a relayed message has arrived. Only a relay's own
// Forwarded column confirms its share, because both use the same link. A share that fails the
// sender's checksums yields a *MemberError for its relay (M13).
func (g *Group) hasAllShares(s *sst.Snapshot, m *member, e *entry) (bool, error) {
	r := m.record(e)
	self := g.members[g.self].rank
	g.route = g.Route(g.route[:0], m.rank, r.DataLen())
	for _, sh := range g.route {
		if sh.Member != self && s.Get(sh.Member, g.col.forwarded[m.rank]) <= e.index {
			return false, nil
		}
	}
	for _, sh := range g.route {
		if sh.Member != self && !r.VerifyPart(sh.Off, r.Data()[sh.Off:sh.End]) {
			return false, &MemberError{Rank: sh.Member, Err: errs.New(errs.Corrupt,
				"forwarded slot %d of member %d: checksum mismatch in data range [%d, %d)",
				e.index, m.rank, sh.Off, sh.End)}
		}
	}
	return true, nil
}
