package sim

import (
	"time"

	"dfs/internal/ids"
)

// kept is what somebody beside a node keeps of what he read there, as the kernel keeps attributes: until he is told that it may be
// out of date, or for as long as the node vouches for it.
type kept struct {
	sub   ids.Subgroup  // that was read
	pos   int           // entries of the order that it shows
	until time.Duration // not longer
	acks  uint64        // how often he was told anything
}

// told takes back what is kept.
func (k *kept) told(ids.Subgroup, []byte) {
	k.acks++
	k.until = 0
}

// keep keeps what a node showed, if nothing was told since it was asked.
func (k *kept) keep(m *machine, sub ids.Subgroup, asked uint64) {
	if k.acks == asked {
		k.sub, k.pos, k.until = sub, m.pos, m.w.now()+m.node.Vouched()
	}
}

// keptAnywhere is the referee of W12: everything before a place was seen somewhere, so nobody keeps what is older.
func (r *reads) keptAnywhere(place int) {
	for _, m := range r.w.machines {
		if !m.up() || m.kept.until <= r.w.now() {
			continue
		}
		for i := m.kept.pos; i < place; i++ {
			if r.w.order.entries[i].sub == m.kept.sub {
				r.w.fail("W12: beside node %d what subgroup %d was before operation %d is kept for %v more, %d were seen",
					m.id, m.kept.sub, i, m.kept.until-r.w.now(), place)
			}
		}
	}
}
