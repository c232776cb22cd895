package multicast

import (
	"dfs/internal/leaf/ids"
	"dfs/versionlog/record"
)

// ringWrite is a byte range of the local ring and its destination.
type ringWrite struct {
	off, end int
	to       ids.Rank // a member's rank, or toAll
}

// toAll addresses a ringWrite to all peers.
const toAll ids.Rank = -1

// WritesFor calls write for each ring range that must reach member to before the next push of the
// row. These are the ranges from the last Step: new bytes in the local ring, and forwarded shares
// in peers' rings. ring is the rank of the ring's owner.
func (g *Group) WritesFor(to ids.Rank, write func(ring ids.Rank, w Range)) {
	for _, p := range g.forwards {
		if ring := g.members[p.sender].rank; to != ring {
			write(ring, Range{Off: p.off, Len: p.end - p.off})
		}
	}
	own := g.members[g.self].rank
	off := 0
	end := 0
	for i := range g.writes {
		p := &g.writes[i]
		if p.to != toAll && p.to != to {
			continue
		}
		if p.off != end {
			if off < end {
				write(own, Range{Off: off, Len: end - off})
			}
			off = p.off
		}
		end = p.end
	}
	if off < end {
		write(own, Range{Off: off, Len: end - off})
	}
}

// writeMessage queues the writes for a local message. All of it goes to all peers, unless it is
// relayed: each peer then gets the metadata and one share of the data.
func (g *Group) writeMessage(off int, r record.Record, relayed bool) {
	end := off + len(r)
	if r.DataLen() == 0 || !relayed {
		g.write(ringWrite{off: off, end: end, to: toAll})
		return
	}
	data := off + r.DataOffset()
	g.write(ringWrite{off: off, end: data, to: toAll})
	g.route = g.Route(g.route[:0], g.members[g.self].rank, r.DataLen())
	for _, s := range g.route {
		from, upto := s.span(r)
		g.write(ringWrite{off: off + from, end: off + upto, to: s.Member})
	}
}

// write queues p, merging adjacent ranges that go to all peers. The ring wraps at most once per
// step, so a step with only such writes yields at most two ranges.
func (g *Group) write(p ringWrite) {
	last := len(g.writes) - 1
	if last >= 0 && p.to == toAll && g.writes[last].to == toAll && g.writes[last].end == p.off {
		g.writes[last].end = p.end
		return
	}
	g.writes = append(g.writes, p)
}
