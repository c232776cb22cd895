package sim

import (
	"fmt"
	"maps"
	"slices"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// mustLink returns the link between two nodes. It panics if they have never run at the same time.
func (n *Network) mustLink(a, b ids.NodeID) *link {
	l := n.link(a, b)
	if l == nil {
		panic(fmt.Sprintf("fabric/sim: no link between nodes %d and %d", a, b))
	}
	return l
}

// Clog holds the traffic in one direction until Unclog. Nothing is lost.
func (n *Network) Clog(from, to ids.NodeID) { n.mustLink(from, to).end(to).clogged = true }

// Unclog releases the traffic held by Clog.
func (n *Network) Unclog(from, to ids.NodeID) {
	l := n.mustLink(from, to)
	l.end(to).clogged = false
	n.resumeLink(l)
}

// Partition holds the traffic between two nodes in both directions. Unless Heal is called within
// timeout, the connection breaks at both ends and the held traffic is lost. If timeout <= 0, it
// breaks immediately.
func (n *Network) Partition(a, b ids.NodeID, timeout Nanos) {
	l := n.mustLink(a, b)
	l.partitioned = true
	l.partitionSeq++
	seq := l.partitionSeq
	expire := func() {
		if l.partitioned && l.partitionSeq == seq {
			n.disconnect(l, false, errs.New(errs.IO, "connection between nodes %d and %d timed out", l.a, l.b))
		}
	}
	if timeout <= 0 {
		expire()
		return
	}
	n.At(n.now+timeout, expire)
}

// Heal ends a Partition.
func (n *Network) Heal(a, b ids.NodeID) {
	l := n.mustLink(a, b)
	l.partitioned = false
	n.resumeLink(l)
}

// DisableEarly sets Config.Early to zero for the rest of the run.
func (n *Network) DisableEarly() { n.cfg.Early = 0 }

// Break resets the connection between two nodes, if any. A random prefix of the data in flight
// still arrives, and the nodes reconnect later.
func (n *Network) Break(a, b ids.NodeID) {
	n.disconnect(n.mustLink(a, b), true, errs.New(errs.IO, "connection between nodes %d and %d was reset", a, b))
}

// Connected reports whether two nodes have a live connection. The corresponding Up or Down may not
// have been delivered yet.
func (n *Network) Connected(a, b ids.NodeID) bool {
	l := n.link(a, b)
	return l != nil && l.conn != nil
}

// Pause holds all deliveries to a node. The simulator must suspend the node's own timers itself.
func (n *Network) Pause(id ids.NodeID) { n.paused[id] = true }

// Paused reports whether a node is paused.
func (n *Network) Paused(id ids.NodeID) bool { return n.paused[id] }

// Resume releases the deliveries held by Pause.
func (n *Network) Resume(id ids.NodeID) {
	delete(n.paused, id)
	if ep := n.nodes[id]; ep != nil {
		for _, peer := range slices.Sorted(maps.Keys(ep.ends)) { // includes crashed peers, whose Down may be pending
			n.resumeLink(ep.ends[peer].link)
		}
	}
}

// resumeLink restarts deliveries and connection attempts after a fault ends.
func (n *Network) resumeLink(l *link) {
	for _, e := range l.ends {
		n.arm(e)
	}
	n.maybeConnect(l)
}

// Crash stops a node. Its connections break, it receives nothing more, and calls on its endpoint
// have no effect.
func (n *Network) Crash(id ids.NodeID) {
	ep := n.nodes[id]
	if ep == nil {
		return
	}
	delete(n.nodes, id)
	// the next incarnation reuses the link ends
	ep.crashed = true
	ep.regions = nil
	ep.dirty = nil
	for _, peer := range slices.Sorted(maps.Keys(ep.ends)) {
		e := ep.ends[peer]
		e.owner = nil
		n.disconnect(e.link, true, errs.New(errs.IO, "node %d crashed", id))
		e.inbox.clear()
		e.conn = nil
		e.out = nil
		e.dirty = false
		e.fence = fabric.Fence{}
	}
}
