package shards

import "errors"

// ErrLeft is the result of Run after Leave.
var ErrLeft = errors.New("this replica has left its group")

// Leave ends the view, and stops the replica with ErrLeft once the group no longer needs its rings (G23).
// That takes as long as the view change does, so for ever in a group without a quorum. Leave does not block.
//
// A replica that just stops forgets the messages that it has acknowledged and not delivered, although their
// sender may have returned their results. Suppose that this sender is cut off, and the other members stop
// at that moment to move to other disks. They would continue without those operations.
func (n *Node) Leave() {
	n.loop.Post(func() {
		n.leaving = true
		if n.ringsNeeded() {
			n.applyEffects(n.core.Exclude(n.Self()))
		}
	})
}

// leaveWhenDue completes Leave. It must run before a later view can open.
func (n *Node) leaveWhenDue() {
	if n.leaving && !n.ringsNeeded() {
		n.loop.Restart(ErrLeft)
	}
}

// ringsNeeded reports whether the end of a view may still be delivered from the rings of this node.
//
// Once any node has installed a later view, the logs of its members have that end (V5). An evicted node
// cannot log the end, and its move to another disk may be what the group waits for.
func (n *Node) ringsNeeded() bool {
	opened := n.LastView()
	return opened > 0 && n.core.LatestView() == opened && !n.eviction.evicted
}
