package shards

import (
	"net/netip"
	"slices"

	"dfs/internal/fabric"
	"dfs/internal/ids"
	"dfs/multicast"
	"dfs/versionlog/record"
	"dfs/views"
)

// newRings makes rings for a view of so many members, from those that are left of the last one first.
func (o *order) newRings(members, size int) {
	free := o.rings
	o.rings = make([][]byte, members)
	for r := range o.rings {
		if len(free) > 0 {
			o.rings[r], free = free[0], free[1:]
		} else {
			o.rings[r] = fabric.AllocUninit(size) // everyone waits for a view
		}
	}
}

// freeRings leaves those rings of a view that is over which may be written anew: of members whose writes have ended, and of
// which nothing is on its way from here. Bytes of the own ring may be, to a node that is left out.
func (o *order) freeRings(v *activeView) {
	var free [][]byte
	for r, ring := range o.rings {
		if ids.Rank(r) != v.rank && !o.passing(v, ids.Rank(r)) {
			free = append(free, ring)
		}
	}
	o.rings = free
}

// passing reports whether something that this node has passed on of a ring may not have arrived.
func (o *order) passing(v *activeView, ring ids.Rank) bool {
	l := v.table.Layout()
	for r := range v.Members {
		if r := ids.Rank(r); r != v.rank && r != ring && v.snap.Get(r, l.Received(o.id, ring)) < v.table.Get(l.Forwarded(o.id, ring)) {
			return true
		}
	}
	return false
}

// write sends to every other member what it is to have of the rings: what is new in the own one, but for data that the member
// does not keep (G9), and what this node relays.
func (n *Node) write(v *activeView, o *order) {
	for r, m := range v.Members {
		if to := ids.Rank(r); to != v.rank {
			o.mc.WritesFor(to, func(ring ids.Rank, w multicast.Range) {
				n.fab.Write(m.Node, ringRegion(v.ID, o.id, ring), w.Off, o.rings[ring][w.Off:w.Off+w.Len])
			})
		}
	}
}

// relay returns the way of large messages in a view. Where a node has a loopback address, all are on one machine: they share
// its processors, and there is no link to be spared.
func (n *Node) relay(v views.View) Relay {
	here := func(p views.Peer) bool {
		at, err := netip.ParseAddrPort(p.Addr)
		return err == nil && at.Addr().IsLoopback()
	}
	if (n.cfg.Relay == "" || n.cfg.Relay == multicast.RelayAuto) && slices.ContainsFunc(v.Nodes, here) {
		return multicast.RelayOff
	}
	return n.cfg.Relay
}

// keeps tells who gets the data of which subgroup; nil: all members get all.
func (v *activeView) keeps() func(ids.Rank, ids.Subgroup) bool {
	if v.homes.everywhere {
		return nil
	}
	return func(r ids.Rank, sub ids.Subgroup) bool { return v.homes.keeps(v.Members[r].Node, sub) }
}

// stored returns the record as this node's log is to have it: without the data if that is kept by others.
func (n *Node) stored(h *homes, r record.Record) record.Record {
	if h.everywhere || r.DataLen() == 0 || h.keeps(n.cfg.Self.Node, r.Subgroup()) {
		return r
	}
	return r.Hollowed()
}
