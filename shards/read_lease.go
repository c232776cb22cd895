package shards

import (
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/views"
)

// readLease tracks this node's read lease and those that it has granted (G2). A member that echoes
// a heartbeat promises not to open a view without the sender for Config.LeaseFor. While enough such
// promises hold, the sender can serve linearizable reads locally (Gray and Cheriton, Leases, 1989).
// Times are those of Config.Monotonic.
type readLease struct {
	cfg *Config

	expiry     atomic.Int64 // end of this node's lease
	wedged     atomic.Bool  // the view is wedged, so no new cache leases may be derived from this one
	servedRead atomic.Bool  // a current read was served since the last heartbeat

	started  time.Duration                  // start of this incarnation
	granted  map[views.Member]time.Duration // when each member's heartbeat was last echoed
	shutDown map[views.Member]bool          // members that announced their shutdown; late heartbeats are ignored
}

func newReadLease(cfg *Config) *readLease {
	return &readLease{
		cfg: cfg, started: cfg.Monotonic(),
		granted: map[views.Member]time.Duration{}, shutDown: map[views.Member]bool{},
	}
}

// valid reports whether this node may serve current reads. Any goroutine may call it.
func (l *readLease) valid() bool { return int64(l.cfg.Monotonic()) < l.expiry.Load() }

func (l *readLease) remaining() time.Duration {
	if l.wedged.Load() {
		return 0 // the next view would have to wait for anything granted now
	}
	return min(l.cfg.LeaseFor, max(0, time.Duration(l.expiry.Load())-l.cfg.Monotonic()))
}

func (l *readLease) renew(v *activeView) { l.expiry.Store(int64(l.expiryIn(v))) }

// expiryIn returns until when no view can open without this node. That takes echoes from enough
// members to intersect every quorum. There is no lease until all members have opened v, because one
// of them may still be waiting out a lease that it granted to an excluded node.
func (l *readLease) expiryIn(v *activeView) time.Duration {
	if !v.openEverywhere() {
		return 0
	}
	need := len(v.Nodes) - v.Quorum()
	if l.cfg.arbitrated() {
		need = len(v.Members) - 1 // any member may take over alone
	}
	if need == 0 {
		return math.MaxInt64
	}
	layout := v.table.Layout()
	latest := v.table.Get(layout.Heartbeat())
	var expiries []time.Duration
	for r := range v.Members {
		echo := v.snap.Get(ids.Rank(r), layout.Echo(v.rank))
		if ids.Rank(r) != v.rank && echo > 0 && latest-echo < heartbeatWindow {
			expiries = append(expiries, v.sentAt[echo%heartbeatWindow]+l.cfg.LeaseFor)
		}
	}
	if len(expiries) < need {
		return 0
	}
	slices.Sort(expiries)
	return expiries[len(expiries)-need]
}

func (l *readLease) grant(m views.Member, now time.Duration) { l.granted[m] = now }

// grantDuration is how long a grantor honors a lease. It allows for clock drift: chrony slews the
// monotonic clock by up to a twelfth, and the holder's may be slow while the grantor's is fast.
func (l *readLease) grantDuration() time.Duration { return l.cfg.LeaseFor * 6 / 5 }

func (l *readLease) expireGrants(now time.Duration) {
	maps.DeleteFunc(l.granted, func(_ views.Member, at time.Duration) bool { return now > at+l.grantDuration() })
}

// onShutdown drops the grants to a peer that has given up its lease. v may be nil.
func (l *readLease) onShutdown(p ids.NodeID, v *activeView) {
	if v != nil && v.Rank(p) >= 0 {
		l.shutDown[v.Members[v.Rank(p)]] = true
	}
	maps.DeleteFunc(l.granted, func(m views.Member, _ time.Duration) bool { return m.Node == p })
}

// earliestOpen returns when v may open: once the leases of the nodes that it excludes have expired.
// A node that has restarted, according to incarnation, holds no lease.
func (l *readLease) earliestOpen(v *activeView, incarnation func(ids.NodeID) uint32) time.Duration {
	if !v.mustAwaitLeases {
		return 0
	}
	// The grants of this node's previous incarnation are unknown.
	at := l.started + l.grantDuration()
	for m, granted := range l.granted {
		if v.Rank(m.Node) < 0 && incarnation(m.Node) <= m.Incarnation {
			at = max(at, granted+l.grantDuration())
		}
	}
	return at
}

// takeoverEnd returns when v may open if it can be the result of a takeover, and otherwise 0 (G2).
// An earlier incarnation may have granted leases.
func (l *readLease) takeoverEnd(v *activeView) time.Duration {
	if !l.cfg.arbitrated() || l.cfg.FirstEpoch || len(v.Members) > 1 {
		return 0
	}
	return l.started + l.grantDuration()
}
