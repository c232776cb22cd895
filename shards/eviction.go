package shards

import (
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// maxEvictionBackoff bounds the backoff, in multiples of Config.SuspectAfter.
const maxEvictionBackoff = 32

// selfEviction takes a replica out of the view while it would block the others. They continue,
// local calls wait, and the replica later catches up as after any absence. It evicts itself when
//   - its log stays full while a quorum has space, or cannot hold the operations that it missed;
//   - a view change waits for it to obtain data that no node has;
//   - its disk hangs. It still sends heartbeats then, yet every fsync in the cluster waits for it.
type selfEviction struct {
	*env
	reason  error // why eviction was requested, or nil
	evicted bool
	until   time.Duration // earliest return, by Config.Monotonic
	// backoff doubles with each eviction until an append succeeds, because a disk with free space
	// can still refuse writes, for example under a quota.
	backoff time.Duration
}

// request evicts the replica on the next tick.
func (e *selfEviction) request(reason error) { e.reason = reason }

// tick starts or ends the eviction, and reports whether it did either.
func (e *selfEviction) tick(diskHung bool) (changed bool) {
	switch now := e.cfg.Monotonic(); {
	case e.reason != nil && !e.evicted:
		e.logger.Warn("replica cannot keep up; leaving the view temporarily", "err", e.reason)
		e.backoff = min(max(2*e.backoff, e.cfg.SuspectAfter), maxEvictionBackoff*e.cfg.SuspectAfter)
		e.evicted = true
		e.until = now + e.backoff
		return true
	case e.evicted && now >= e.until && !diskHung && e.cfg.Disk().AdmitsMissedOps():
		e.logger.Info("self-eviction ended; catching up")
		e.reason = nil
		e.evicted = false
		return true
	}
	return false
}

func (n *Node) tickEviction(elapsed time.Duration) {
	hung := n.syncer.tick(elapsed)
	if hung && n.eviction.reason == nil && n.syncBlocksPeers() {
		took := n.syncer.elapsed.Round(time.Second)
		n.eviction.request(errs.New(errs.IO, "the disk hangs: a sync of the log has taken %v so far", took))
	}
	floorHung := n.floor.tick(n.view, elapsed)
	if floorHung && n.eviction.reason == nil && n.floor.blocksPeers(n.view) {
		n.eviction.request(errs.New(errs.IO, "the disk hangs: the timestamp floor cannot be saved"))
	}
	if !n.eviction.tick(hung || floorHung) {
		return
	}
	if n.eviction.evicted {
		n.fetcher.active = nil
		n.backfiller.active = nil
	}
	n.applyEffects(n.core.SetEvicted(n.eviction.evicted))
}

// syncBlocksPeers reports whether other nodes wait for the local sync: a view change needs it, or a
// quorum of other members has persisted more.
func (n *Node) syncBlocksPeers() bool {
	v := n.view
	if !v.isOpen() {
		return n.fetcher.blocksViewChange()
	}
	column := v.table.Layout().Persisted()
	ahead := v.countPeers(func(r ids.Rank) bool { return v.snap.Get(r, column) > v.table.Get(column) })
	return ahead >= v.Quorum()
}

// peersHaveSpace reports whether the other members with disk space form a quorum.
func (v *activeView) peersHaveSpace() bool {
	withSpace := v.countPeers(func(r ids.Rank) bool { return !v.diskFull(r) })
	return withSpace >= v.Quorum()
}
