package sim

import (
	"slices"

	"dfs/internal/leaf/ids"
)

// portionBytes is the unit in which links share a rate limit.
const portionBytes = 4 << 10

// pipe is a rate limit.
type pipe struct {
	rate int64 // bytes per second; 0 for no limit
	free Nanos // when the bytes accepted so far have passed
}

// port holds the rate limits of a node's network adapter.
type port struct{ in, out pipe }

// SetRate limits the bytes per second that a node receives and sends, over all of its links and
// across restarts. 0 means no limit. Busy links get equal shares.
func (n *Network) SetRate(id ids.NodeID, in, out int64) {
	n.ports[id] = &port{in: pipe{rate: in}, out: pipe{rate: out}}
}

// SetPathRate limits the bytes per second that one node sends to another. 0 means no limit.
func (n *Network) SetPathRate(from, to ids.NodeID, rate int64) {
	n.mustLink(from, to).end(to).path = pipe{rate: rate}
}

// transmit passes the next portion of e's inbox through the rate limits, and postpones the first
// packet accordingly. It reports whether there was such a portion.
func (n *Network) transmit(e *linkEnd) bool {
	it := e.inbox.first()
	if it.data == nil || it.moved >= it.data.bytes || it.conn.broken {
		return false
	}
	pipes := [3]*pipe{&e.path}
	if p := n.ports[e.peer]; p != nil {
		pipes[1] = &p.out
	}
	if p := n.ports[e.id]; p != nil {
		pipes[2] = &p.in
	}
	if !slices.ContainsFunc(pipes[:], (*pipe).limited) {
		return false
	}
	portion := e.takePortion()
	for _, p := range pipes {
		if p.limited() {
			p.free = max(p.free, n.now) + int64(portion)*1e9/p.rate
			it.at = max(it.at, p.free)
		}
	}
	e.received += uint64(portion)
	return true
}

func (p *pipe) limited() bool { return p != nil && p.rate > 0 }

// takePortion marks the next bytes in e's inbox as moved, and returns their number. As in a TCP
// stream, a portion spans small packets, which would otherwise get less than their share.
func (e *linkEnd) takePortion() (portion int) {
	items := e.inbox.all()
	for i := 0; i < len(items) && items[i].data != nil && portion < portionBytes; i++ {
		part := min(items[i].data.bytes-items[i].moved, portionBytes-portion)
		items[i].moved += part
		portion += part
	}
	return portion
}
