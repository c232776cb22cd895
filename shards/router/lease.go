package router

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

// DefaultLease is a good value for Config.Lease: it covers many reads, and waiting for it once in a
// while goes unnoticed.
const DefaultLease = 10 * time.Millisecond

// leaseBackoff is the number of lease terms for which a replica grants none after an operation had
// to wait. It bounds the share of time that writers lose.
const leaseBackoff = 64

// grants tracks the leases on subgroup 0 that one replica has granted (RT8). A path walk reads that
// subgroup many times, and each read would otherwise be a round trip.
//
// A lease is too short to be worth recalling. Instead the replica does not acknowledge an operation
// of another router until the lease has expired, whether its holder is alive or not.
type grants struct {
	cfg    *Config
	active atomic.Bool // holders is not empty

	mu          sync.Mutex
	holders     []grant
	pausedUntil time.Duration
}

type grant struct {
	holder group.Sender
	until  time.Duration
}

// grant reports whether holder gets a lease on the state of the read that the caller starts next.
func (g *grants) grant(replica *group.Replica, holder group.Sender) bool {
	term := g.cfg.Lease * 6 / 5 // the clocks may run at different rates
	if term == 0 || replica.Engine.LeaseRemaining() < 2*term {
		return false
	}
	now := g.cfg.Monotonic()
	g.mu.Lock()
	defer g.mu.Unlock()
	if now < g.pausedUntil {
		return false
	}
	g.holders = slices.DeleteFunc(g.holders, func(h grant) bool { return h.holder == holder || h.until < now })
	g.holders = append(g.holders, grant{holder, now + term})
	g.active.Store(true)
	return true
}

// await blocks until no router other than sender has a lease.
func (g *grants) await(sub ids.Subgroup, sender group.Sender) {
	if sub != ids.Namespace || !g.active.Load() {
		return
	}
	now, wait := g.cfg.Monotonic(), time.Duration(0)
	g.mu.Lock()
	g.holders = slices.DeleteFunc(g.holders, func(h grant) bool { return h.until < now })
	g.active.Store(len(g.holders) > 0)
	for _, h := range g.holders {
		if h.holder != sender {
			wait, g.pausedUntil = max(wait, h.until-now), now+leaseBackoff*g.cfg.Lease
		}
	}
	g.mu.Unlock()
	if wait > 0 {
		g.cfg.Sleep(wait)
	}
}

// A lease lets a conn read subgroup 0 without a round trip. While it lasts, only the router's own
// operations change that subgroup.
type lease struct {
	until   time.Duration
	at      hlc.Timestamp // of the latest read or own operation
	version ids.Version   // covers at
}

// updateLeaseLocked takes note of the response to a linearizable read or to an operation.
func (c *conn) updateLeaseLocked(q *pending, p *response) {
	if q.sub != ids.Namespace {
		return
	}
	l := &c.lease
	l.at, l.version = max(l.at, p.at), max(l.version, p.version)
	if p.lease > 0 {
		l.until = max(l.until, q.sentAt+p.lease)
	}
}

// leased returns the timestamp for a linearizable read of sub, if the router knows it. One of its
// operations in flight may already be visible elsewhere, so there must be none.
func (r *Router) leased(sub ids.Subgroup) (at hlc.Timestamp, ok bool) {
	if sub != ids.Namespace {
		return 0, false
	}
	r.mu.Lock()
	defer r.unlock()
	c := r.table.Load().conns[sub]
	writes := func(q *pending) bool { return q.verb == verbSubmit && q.sub == sub }
	if r.cfg.Monotonic() >= c.lease.until || slices.ContainsFunc(c.pending, writes) || r.Err() != nil {
		return 0, false
	}
	r.Foreground().dependLocked(c, c.lease.version)
	return c.lease.at, true
}
