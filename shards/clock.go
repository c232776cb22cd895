package shards

import (
	"time"

	"dfs/internal/errs"
	"dfs/internal/hlc"
)

// Whoever is linked has compared clocks. If the wall clock of one node is set to a wrong time after that, the timestamps of all
// would follow it, for they never go back: nothing would be seen at its time until the right clocks get there. So what a node says
// of the time does not follow its clock when that is set forward by much. It gives up its links instead, and with the next ones clocks are
// compared again.

// mostSet is how far the wall clock may be set forward. It is less than what the others refuse (multicast.Config).
const mostSet = 5 * time.Second

// wall returns the wall clock, but no more than mostSet beyond where it would be if nobody had set it.
func (n *Node) wall() hlc.Timestamp {
	return min(n.cfg.Physical(), n.unset+hlc.Timestamp(n.cfg.Monotonic()+mostSet))
}

// watchClock gives up all links if the wall clock was set too far.
func (n *Node) watchClock(now time.Duration) {
	unset := n.cfg.Physical() - hlc.Timestamp(now)
	by := time.Duration(unset - n.unset)
	if by <= mostSet {
		n.unset = min(n.unset, unset)
		return
	}
	n.unset = unset
	for _, p := range n.core.Connected() {
		if p != n.cfg.Self.Node {
			n.fab.Disconnect(p, errs.New(errs.Invalid, "the clock of this node was set forward by %v", by))
		}
	}
	if len(n.core.Connected()) > 1 {
		n.log.Warn("the clock was set forward: the links are given up, so that others compare theirs", "by", by)
		n.carryOut(n.core.Break())
	}
}
