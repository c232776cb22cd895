package sim

import (
	"time"

	"dfs/internal/leaf/ids"
)

// readCache models the kernel's attribute cache. It holds one read result until the node
// invalidates it or its lease expires.
type readCache struct {
	sub           ids.Subgroup  // subgroup that was read
	pos           int           // number of operations that the result reflects
	until         time.Duration // lease expiry
	invalidations uint64        // number of invalidations so far
}

// invalidate drops the cached result.
func (k *readCache) invalidate(ids.Subgroup, []byte) {
	k.invalidations++
	k.until = 0
}

// store caches a read result, unless an invalidation arrived during the read. before is the number
// of invalidations when the read started.
func (k *readCache) store(m *machine, sub ids.Subgroup, before uint64) {
	if k.invalidations == before {
		k.sub, k.pos, k.until = sub, m.pos, m.w.now()+m.node.ReadLeaseRemaining()
	}
}

// checkCaches checks W12: the first pos operations have been observed, so no valid cache may miss
// any of them.
func (r *reads) checkCaches(pos int) {
	for _, m := range r.w.machines {
		if !m.up() || m.cache.until <= r.w.now() {
			continue
		}
		for i := m.cache.pos; i < pos; i++ {
			if r.w.order.entries[i].sub == m.cache.sub {
				r.w.fail("W12: node %d caches subgroup %d as of before operation %d for another %v, "+
					"but %d were observed",
					m.id, m.cache.sub, i, m.cache.until-r.w.now(), pos)
			}
		}
	}
}
