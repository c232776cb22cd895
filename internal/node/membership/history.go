package membership

import (
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards"
)

// outvoted is part of the text with which a node that serves refuses a peer that has another history.
const outvoted = "the cluster has continued without changes of"

// checkHistory refuses a peer whose root group has another history than this node's.
//
// Suppose that nodes 1 and 2 were rolled back and have gone on, and node 3 returns. Over a link, the side with the
// lower view would try to follow the other one and stop, even if it is the majority. So there is no link, and
// only a node without a quorum stops.
//
// A node that lacks a landmark beyond its own may just be behind. So of two nodes only the one that has come
// further can tell, and the other one learns of it from the refusal.
func (m *Manager) checkHistory(peer ids.NodeID, theirs hello) error {
	if theirs.Landmark.Version > m.engine.Landmark().Version || !m.engine.Lacks(theirs.Landmark) {
		return nil
	}
	if m.engine.Serving() {
		return errs.New(errs.RolledBack, "%s node %d: some machines were rolled back", outvoted, peer)
	}
	if theirs.Serving {
		m.stopOutvoted(peer)
	}
	return errs.New(errs.RolledBack, "the histories of nodes %d and %d differ: some machines were rolled back",
		m.cfg.ID, peer)
}

// stopOutvoted stops this node, whose history differs from that of a peer that serves, unless it serves too.
func (m *Manager) stopOutvoted(peer ids.NodeID) {
	if !m.engine.Serving() {
		m.engine.Abandon(&shards.DivergenceError{Source: peer, Missing: m.engine.Landmark()})
	}
}
