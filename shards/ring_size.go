package shards

import (
	"math/bits"
	"time"

	"dfs/multicast"
	"dfs/versionlog/record"
	"dfs/views"
)

// Every member mirrors the rings of all others, so rings shrink as a view grows: together they take
// at most ringBudget times Config.RingBytes (G16). A member that needs a larger ring says so during
// the view change, and the size becomes part of the view (views.View.MinRings). It does that to
// resend the operations of the previous view, and to send a record that its ring is too small for,
// in which case it ends the view itself. The others keep their small rings.
const (
	ringBudget = 5
	// keepLargeRing is how long after its last large record a member still asks for a full ring, in
	// multiples of Config.SuspectAfter.
	keepLargeRing = 150
)

// baseRing returns the size of a ring in a view with the given number of members.
func (c *Config) baseRing(members int) int {
	size := c.RingBytes
	for members*size > ringBudget*c.RingBytes && size > multicast.MinRing {
		size /= 2
	}
	return size
}

// ringSizes returns the size of each member's ring, by rank.
func (c *Config) ringSizes(v *views.View) []int {
	sizes := make([]int, len(v.Members))
	for r := range sizes {
		sizes[r] = c.baseRing(len(sizes))
		if v.MinRings != nil && v.MinRings[r] > uint64(sizes[r]) {
			sizes[r] = 1 << bits.Len64(min(v.MinRings[r], uint64(c.RingBytes))-1)
		}
	}
	return sizes
}

// ringDemand tracks the local need for a large ring. It is guarded by callers.mu.
type ringDemand struct {
	base       int           // Config.baseRing of the open view
	largeUntil time.Duration // end of the demand for a full ring, by Config.Monotonic
}

// note records the wish to send a record of the given size.
func (d *ringDemand) note(cfg *Config, size int) {
	if d.base > 0 && size > d.base/multicast.MaxShare {
		d.largeUntil = cfg.Monotonic() + keepLargeRing*cfg.SuspectAfter
	}
}

// needed returns views.LogStatus.MinRing. A ring of that size holds all operations that
// this node may have to resend, even if they are one record (G4).
func (d *ringDemand) needed(cfg *Config, o *order) uint64 {
	if cfg.Monotonic() < d.largeUntil {
		return uint64(cfg.RingBytes)
	}
	if o.mc == nil {
		return 0
	}
	pending := o.mc.Outbox().Used()
	for _, r := range o.unsent {
		pending += len(r)
	}
	return uint64(min(multicast.MaxShare*pending, o.mc.Outbox().Size()))
}

// fitsRing reports whether an operation fits into a ring of the full size.
func (c *Config) fitsRing(opLen, dataLen int) bool {
	return record.Size(opLen, dataLen) <= c.RingBytes/multicast.MaxShare
}

// resizeRing ends the view if this node needs a larger ring, or if its ring is one of many that
// are larger than needed.
func (n *Node) resizeRing() {
	v := n.view
	rings := n.order.rings
	if !v.isOpen() || len(v.Members) <= ringBudget {
		return
	}
	n.callers.mu.Lock()
	needed := int(n.callers.ring.needed(&n.cfg, n.order))
	base := n.callers.ring.base
	n.callers.mu.Unlock()
	own := len(rings[v.rank])
	total := 0
	for r := range rings {
		total += len(rings[r])
	}
	if needed > own || needed <= base && own > base && total > 2*ringBudget*n.cfg.RingBytes {
		n.logger.Info("starting a new view to resize this node's ring", "bytes", own, "needed", needed)
		n.applyEffects(n.core.Break())
	}
}
