package shards

import (
	"errors"
	"slices"
	"time"

	"dfs/internal/ids"
	"dfs/shards/arbiter"
	"dfs/sst"
	"dfs/views"
)

// An arbitrated engine (Config.OnStanding) runs under the supervision of package arbiter, which can
// let any member of the last open view continue alone.

// ErrSalvaged is the result of Run after Salvage.
var ErrSalvaged = errors.New("this replica takes over its group")

// arbitration is what the owner of an arbitrated engine has told it.
type arbitration struct {
	confirmed ids.ViewID
	wanted    []views.Peer
}

func (c *Config) arbitrated() bool { return c.OnStanding != nil }

// Confirm allows a view of an arbitrated engine to open. It does not block.
func (n *Node) Confirm(view ids.ViewID) {
	n.post(func() {
		n.arbitration.confirmed = view
		n.reportStanding()
	})
}

// Want sets the configuration toward which an arbitrated engine moves while it is the first member
// of its view. It does not block.
func (n *Node) Want(nodes []views.Peer) { n.post(func() { n.arbitration.wanted = nodes }) }

// Salvage delivers and syncs everything that this node has received in its last view, and stops the
// replica with ErrSalvaged. The owner must have ensured that no other view of the group can open.
// It does not block.
func (n *Node) Salvage() {
	n.post(func() {
		n.applyEffects(n.core.Break())
		if v := n.view; v != nil && n.Err() == nil {
			trim := &views.Trim{View: v.ID}
			for _, o := range n.orders {
				trim.Upto = append(trim.Upto, o.mc.ReceivedVector(nil))
			}
			n.endLease()
			_ = n.deliverTrim(trim) && n.syncNow() // a failure loses only operations that no caller has synced
		}
		n.restart(ErrSalvaged)
	})
}

// reportStanding calls Config.OnStanding, if it is set.
func (n *Node) reportStanding() {
	if !n.cfg.arbitrated() {
		return
	}
	view, self := n.core.View(), n.cfg.Self.Node
	placements := view.Placements()
	reachable := slices.DeleteFunc(n.connected(), func(p ids.NodeID) bool { return !view.Configured(p) })
	s := arbiter.Standing{
		View: view, Quorate: len(reachable) >= view.Quorum(), Survivor: n.view != nil,
		Intact: view.ID > 0 && !n.cfg.LogLost && !n.eviction.evicted &&
			slices.Contains(placements[len(placements)-1], self),
	}
	if v := n.view; v != nil && (v.open || v.opening) {
		s.Phase = arbiter.Unconfirmed
		if n.arbitration.confirmed == v.ID {
			s.Phase = arbiter.Confirmed
		}
	}
	n.cfg.OnStanding(s)
}

// isConfirmed reports whether the installed view may open (AR1). The heartbeat of a member proves
// that it may, so a member that cannot read the registry does not block the group.
func (n *Node) isConfirmed(v *activeView) bool {
	if !n.cfg.arbitrated() || n.arbitration.confirmed == v.ID {
		return true
	}
	layout := v.table.Layout()
	snap := sst.NewSnapshot(layout)
	if v.table.Snapshot(snap) != nil ||
		v.countPeers(func(r ids.Rank) bool { return snap.Get(r, layout.Heartbeat()) > 0 }) == 0 {
		return false
	}
	n.arbitration.confirmed = v.ID
	n.reportStanding()
	return true
}

// takeoverEnd returns when v may open if it can be the result of a takeover, and otherwise 0 (G2).
// An earlier incarnation may have granted leases, and promised timestamps ahead of the local clock.
func (l *readLease) takeoverEnd(v *activeView) time.Duration {
	if !l.cfg.arbitrated() || len(v.Members) > 1 {
		return 0
	}
	return l.started + max(l.grantDuration(), l.cfg.MaxSkew)
}

// pursueWanted makes the first member propose the next step toward the wanted configuration.
func (n *Node) pursueWanted() {
	if v := n.view; v.isOpen() && v.rank == 0 {
		if nodes := arbiter.NextNodes(&v.View, n.arbitration.wanted, n.core.ReadyToJoin); nodes != nil {
			n.logger.Info("changing the configuration", "nodes", nodes)
			n.applyEffects(n.core.Change(nodes))
		}
	}
}
