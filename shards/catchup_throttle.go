package shards

import (
	"time"

	"dfs/internal/leaf/ids"
	"dfs/versionlog"
)

// The throttle lapses if the lagging node fetches nothing, as during a sync, for minCatchUpIdle or
// twice the interval between its last two pieces. Intervals from maxPieceInterval on are ignored.
const (
	minCatchUpIdle   = time.Second
	maxPieceInterval = 5 * time.Second
)

// catchUpThrottle slows writers so that a lagging node can catch up, which it never would if they
// wrote faster than it fetches. The log may grow by half of the bytes served to that node, so
// catching up takes at most twice as long as in an idle cluster. Little is then left to fetch
// during the view change, when all members wait. Admitting the node earlier would cost more,
// because a view runs at the speed of its slowest member.
//
// Each member counts the bytes that it serves in its row, and all members use the sum. Small
// operations rarely add up to much and have a caller waiting, so they get an extra ring of credit.
//
// The throttle is guarded by callers.mu. Times are those of Config.Monotonic.
type catchUpThrottle struct {
	served    uint64         // bytes served by all members
	servedAt  time.Duration  // when served last grew
	until     time.Duration  // when the throttle lapses unless served grows
	logEnd    versionlog.LSN // end of the log at the last update
	credit    int            // bytes by which the log may grow; negative if overdrawn
	hasWaiter bool           // a submitter is blocked
}

// update recomputes the credit. absent is the number of configured nodes outside the view. It
// reports whether more bytes were served, and whether blocked submitters should retry.
func (t *catchUpThrottle) update(cfg *Config, served uint64, logEnd versionlog.LSN, absent int) (progress, wake bool) {
	now := cfg.Monotonic()
	delta := int(served - t.served)
	if now >= t.until {
		t.credit = cfg.RingBytes
		t.logEnd = logEnd
	}
	divisor := 1 + max(1, absent) // the bytes may have been split among all absent nodes
	t.credit = min(t.credit-int(logEnd-t.logEnd)+delta/divisor, cfg.RingBytes)
	t.logEnd = logEnd
	if delta > 0 {
		idle := minCatchUpIdle
		if interval := now - t.servedAt; interval < maxPieceInterval {
			idle = max(idle, 2*interval)
		}
		t.served = served
		t.servedAt = now
		t.until = now + idle
	}
	wake = t.hasWaiter && (delta > 0 || now >= t.until)
	if wake {
		t.hasWaiter = false
	}
	return delta > 0, wake
}

// release lifts the throttle when a lagging node disconnects. The next piece served to another one
// restores it.
func (t *catchUpThrottle) release() { t.until = 0 }

// blocks reports whether an operation with size bytes of data must wait, and notes the waiter.
func (t *catchUpThrottle) blocks(cfg *Config, size int) bool {
	credit := t.credit
	if size < bulkBytes {
		credit += cfg.RingBytes
	}
	blocked := credit < 0 && cfg.Monotonic() < t.until
	t.hasWaiter = t.hasWaiter || blocked
	return blocked
}

// countServed adds the bytes served to a non-member to this node's row, unless the
// non-member was demoted for being slow.
func (n *Node) countServed(to ids.NodeID, bytes int) {
	if v := n.view; v.isOpen() && v.Rank(to) < 0 && !n.demoter.demoted(to) {
		column := v.table.Layout().CatchUpBytes()
		v.table.Set(column, v.table.Get(column)+uint64(bytes))
	}
}

// updateCatchUpThrottle feeds the throttle from the latest snapshot of the table.
func (n *Node) updateCatchUpThrottle(v *activeView) {
	served := uint64(0)
	column := v.table.Layout().CatchUpBytes()
	for r := range v.Members {
		served += v.snap.Get(ids.Rank(r), column)
	}
	if served == 0 {
		return
	}
	logEnd := n.log.End()
	n.callers.mu.Lock()
	defer n.callers.mu.Unlock()
	progress, wake := n.callers.catchUp.update(&n.cfg, served, logEnd, len(v.Nodes)-len(v.Members))
	if progress {
		n.order.bulk.contended = true // otherwise whole rings would be in flight when the credit runs out
	}
	if wake {
		n.callers.wakeSubmittersLocked()
	}
}
