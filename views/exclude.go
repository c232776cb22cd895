package views

import (
	"slices"

	"dfs/internal/leaf/ids"
)

// CanExclude reports whether node is a member of the open view, and the other members are a quorum.
func (c *Core) CanExclude(node ids.NodeID) bool {
	v := &c.durable.View
	remains := func(n ids.NodeID) bool { return n != node && v.Rank(n) >= 0 }
	return c.Active() && v.Rank(node) >= 0 && v.isQuorum(remains)
}

// Exclude ends the installed view and asks that its successor leave out node, which may be this
// one. The node stays configured, takes part in the view change, and can rejoin by catching up. The
// request is ignored if the successor needs the node, or if this node has promised already.
func (c *Core) Exclude(node ids.NodeID) []Effect {
	c.exclude = node
	c.wedge()
	return c.takeEffects()
}

// excludes reports whether a participant asks that the successor of base leave out node.
func (l *leader) excludes(node ids.NodeID, base ids.ViewID) bool {
	return slices.ContainsFunc(l.participants, func(s state) bool {
		r := l.reports[s.Member.Node]
		return r.Exclude == node && r.View.ID == base
	})
}
