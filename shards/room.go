package shards

import (
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
)

// absence is why and for how long a replica takes no part. One whose log has no room waits, and everyone with it. When that lasts
// and the others have room, or when it has no room for what they did without it, it abstains (views.Core.Abstain): they go
// on, calls here wait, and once there is room it catches up as after any other absence. So does one that lacks data which nobody has, and one
// whose disk hangs: that says nothing, the node goes on giving signs of life, and whoever calls fsync anywhere would wait for it.
type absence struct {
	lacking error         // the replica is to abstain for this reason; nil: it need not
	away    bool          // it abstains
	until   time.Duration // of Monotonic, at least
	pause   time.Duration // how long that was; it grows until something finds room, for the disk may refuse though it has space: a quota
	syncing time.Duration // how long the sync has taken that is under way, not counting while this node was held up
	unsaved int64         // bytes of the log that it is to make durable
}

const (
	maxPause  = 32      // the longest pause, in times of SuspectAfter
	hangs     = 10      // the disk does if a sync takes so many times SuspectAfter,
	slowBytes = 4 << 20 // and a second for each so many bytes
)

// abstain has this replica take no part soon.
func (n *Node) abstain(why error) { n.absence.lacking = why }

// tickRoom has the replica abstain, or take part again, as there is room.
func (n *Node) tickRoom(passed time.Duration) {
	a, now := &n.absence, n.cfg.Monotonic()
	if a.syncing += passed; !n.syncing {
		a.syncing = 0
	}
	hangs := a.syncing > hangs*n.cfg.SuspectAfter+time.Duration(a.unsaved/slowBytes)*time.Second
	if hangs && a.lacking == nil && n.othersWait() {
		n.abstain(errs.New(errs.IO, "the disk hangs: a sync of the log has taken %v so far", a.syncing.Round(time.Second)))
	}
	switch {
	case a.lacking != nil && !a.away:
		n.log.Warn("this node takes no part for now", "err", a.lacking)
		a.pause = min(max(2*a.pause, n.cfg.SuspectAfter), maxPause*n.cfg.SuspectAfter)
		a.away, a.until = true, now+a.pause
		n.fetching, n.fill = nil, nil
		n.carryOut(n.core.SetEvicted(true))
	case a.away && now >= a.until && !hangs && n.cfg.Disk().Room > -rejoinOverdraft:
		n.log.Info("this node takes part again: catching up")
		a.lacking, a.away = nil, false
		n.carryOut(n.core.SetEvicted(false))
	}
}

// othersHaveRoom reports whether the other members are enough to go on, and have room for it.
func (n *Node) othersHaveRoom() bool {
	with := 0
	for r := range n.view.Members {
		if ids.Rank(r) != n.view.rank && n.view.snap.Get(ids.Rank(r), n.view.table.Layout().DiskFull())%2 == 0 {
			with++
		}
	}
	return with >= n.view.Quorum()
}

// othersWait reports whether this node holds up others by what it has not made durable: they agree on where to go on and cannot without it, or
// are enough to go on by themselves and have made more durable.
func (n *Node) othersWait() bool {
	v := n.view
	if v == nil || !v.open {
		return n.fetching != nil && !n.fetching.ahead
	}
	further := 0
	for r := range v.Members {
		column := v.table.Layout().Persisted(n.orders[0].id)
		if ids.Rank(r) != v.rank && v.snap.Get(ids.Rank(r), column) > v.table.Get(column) {
			further++
		}
	}
	return further >= v.Quorum()
}
