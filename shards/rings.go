package shards

import (
	"slices"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
)

// Region IDs include the view, so that a late write from another view finds no target.

func tableRegion(v ids.ViewID) fabric.RegionID { return fabric.RegionID(uint64(v)<<32 | 1<<31) }

func ringRegion(v ids.ViewID, owner ids.Rank) fabric.RegionID {
	return fabric.RegionID(uint64(v)<<32 | uint64(owner))
}

// newRings provides rings of the given sizes in bytes, reusing those left by releaseRings.
func (o *order) newRings(sizes []int) {
	free := o.rings
	o.rings = make([][]byte, len(sizes))
	for r, size := range sizes {
		if i := slices.IndexFunc(free, func(ring []byte) bool { return len(ring) == size }); i >= 0 {
			o.rings[r] = free[i]
			free = slices.Delete(free, i, i+1)
		} else {
			o.rings[r] = fabric.AllocUninit(size) // zeroing would prolong the view change
		}
	}
}

// registerRings lets the peers write to their rings, and lets the fabric send from this node's ring
// and from the rings that it may relay.
func (o *order) registerRings(v *activeView, fab fabric.Fabric, relay Relay) {
	for r, ring := range o.rings {
		if ids.Rank(r) != v.rank {
			fab.Register(ringRegion(v.ID, ids.Rank(r)), ring)
		}
		if ids.Rank(r) == v.rank || relay != multicast.RelayOff && len(v.Members) > 2 {
			o.releaseSources = append(o.releaseSources, fab.Source(ring))
		}
	}
}

// releaseRings undoes registerRings, and keeps for reuse the rings that the fabric can no longer be
// reading. This node's own ring is never reused: it may still be in flight to an excluded node.
func (o *order) releaseRings(v *activeView, fab fabric.Fabric) {
	var free [][]byte
	for r, ring := range o.rings {
		if ids.Rank(r) != v.rank {
			fab.Deregister(ringRegion(v.ID, ids.Rank(r)))
		}
		if ids.Rank(r) != v.rank && !o.relayInFlight(v, ids.Rank(r)) {
			free = append(free, ring)
		}
	}
	for _, release := range o.releaseSources {
		release()
	}
	o.rings = free
	o.releaseSources = nil
}

// relayInFlight reports whether data that this node relayed from a ring may not have arrived.
func (o *order) relayInFlight(v *activeView, ring ids.Rank) bool {
	l := v.table.Layout()
	return v.countPeers(func(r ids.Rank) bool {
		return r != ring && v.snap.Get(r, l.Received(ring)) < v.table.Get(l.Forwarded(ring))
	}) > 0
}

// writeRings sends each peer the new bytes of this node's ring, and the bytes that it relays.
func (o *order) writeRings(v *activeView, fab fabric.Fabric) {
	for r, m := range v.Members {
		if to := ids.Rank(r); to != v.rank {
			o.mc.WritesFor(to, func(ring ids.Rank, w multicast.Range) {
				fab.Write(m.Node, ringRegion(v.ID, ring), w.Off, o.rings[ring][w.Off:w.Off+w.Len])
			})
		}
	}
}
