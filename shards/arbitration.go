package shards

import (
	"errors"
	"slices"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/shards/arbiter"
	"dfs/shards/internal/wire"
	"dfs/sst"
	"dfs/views"
)

// An arbitrated engine (Config.OnStanding) runs under the supervision of package arbiter, which can
// let any member of the last open view continue alone.

// ErrSalvaged is the result of Run after Salvage.
var ErrSalvaged = errors.New("this replica takes over its group")

// arbitration is what the owner of an arbitrated engine has told it.
type arbitration struct {
	confirmed ids.ViewID    // this view may open
	ended     ids.ViewID    // the trims of this view and of earlier ones may be logged
	held      *views.Effect // a DeliverTrim that waits for the registration of its trim, or nil
	wanted    []views.Peer
}

func (c *Config) arbitrated() bool { return c.OnStanding != nil }

// Confirm allows a view of an arbitrated engine to open. It does not block.
func (n *Node) Confirm(view ids.ViewID) {
	n.post(func() {
		n.arbitration.confirmed = max(n.arbitration.confirmed, view) // a peer may have confirmed a later one
		n.reportStanding()
	})
}

// ConfirmTrim allows an arbitrated engine to log the trim of a view, which the registry has
// accepted. It does not block.
func (n *Node) ConfirmTrim(view ids.ViewID) { n.post(func() { n.onTrimConfirmed(view) }) }

// onTrimConfirmed continues the view change that waited for the registry.
func (n *Node) onTrimConfirmed(view ids.ViewID) {
	n.arbitration.ended = max(n.arbitration.ended, view)
	if e := n.heldTrim(); e != nil {
		n.applyEffects([]views.Effect{*e})
	}
}

// holdTrim reports whether a DeliverTrim must wait for the registry, and if so keeps it for later.
// Otherwise it passes on the confirmation, for peers that cannot reach the registry themselves.
func (n *Node) holdTrim(e views.Effect) bool {
	a := &n.arbitration
	a.held = nil
	switch {
	case !n.cfg.arbitrated() || e.Trim == nil:
	case a.ended >= e.Trim.View:
		n.broadcast(wire.TrimConfirmed{View: a.ended})
	case a.confirmed == e.Trim.View: // otherwise the view never opened here, and there is nothing to log
		a.held = &e
	}
	return a.held != nil
}

// heldTrim returns the effect that holdTrim has kept, unless its ballot has been abandoned.
func (n *Node) heldTrim() *views.Effect {
	if e := n.arbitration.held; e != nil && n.core.Finishing(e.Number) {
		return e
	}
	return nil
}

// Want sets the configuration toward which an arbitrated engine moves while it is the first member
// of its view. It does not block.
func (n *Node) Want(nodes []views.Peer) { n.post(func() { n.arbitration.wanted = nodes }) }

// Salvage ends the last view of this node, syncs, and stops the replica with ErrSalvaged. It delivers
// up to registered, the trim in the registry, or if that is nil everything that it has received. The
// owner must have ensured that the registry accepts no other trim or view. It does not block.
func (n *Node) Salvage(registered *views.Trim) {
	n.post(func() {
		n.applyEffects(n.core.Break())
		if v := n.view; v != nil && n.Err() == nil {
			trim := registered
			if trim == nil || trim.View != v.ID {
				trim = &views.Trim{View: v.ID, Upto: n.order.mc.ReceivedVector(nil)}
			}
			if trim.Pending != nil {
				n.order.mc.SkipNulls(trim.Upto, trim.Pending)
				v.trimmed = false // an earlier delivery may have stopped at one of those nulls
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
	view := n.core.View()
	reachable := slices.DeleteFunc(n.connected(), func(p ids.NodeID) bool { return !view.Configured(p) })
	s := arbiter.Standing{
		View: view, Quorate: len(reachable) >= view.Quorum(), Survivor: n.view != nil,
	}
	if !n.cfg.LogLost {
		s.Last = n.missing.completeUpTo(n.order.last)
	}
	s.Intact = view.ID > 0 && !n.cfg.LogLost && !n.eviction.evicted
	if v := n.view; v != nil && (v.open || v.opening) {
		s.Phase = arbiter.Unconfirmed
		if n.arbitration.confirmed == v.ID {
			s.Phase = arbiter.Confirmed
		}
	}
	if e := n.heldTrim(); e != nil {
		s.Phase = arbiter.Ending
		s.Trim = &views.Trim{View: e.Trim.View, Upto: e.Trim.Upto, Pending: n.order.mc.PendingSlots(e.Trim.Upto)}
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
// An earlier incarnation may have granted leases.
func (l *readLease) takeoverEnd(v *activeView) time.Duration {
	if !l.cfg.arbitrated() || l.cfg.FirstEpoch || len(v.Members) > 1 {
		return 0
	}
	return l.started + l.grantDuration()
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
