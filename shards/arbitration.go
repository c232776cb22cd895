package shards

import (
	"errors"
	"slices"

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

// Arbitration holds back the views and trims of an arbitrated engine until its owner confirms that the
// registry has them. Its exported methods are safe for concurrent use.
type Arbitration struct {
	*env
	core           *views.Core
	applyEffects   func([]views.Effect)
	reportStanding func()

	confirmed ids.ViewID    // this view may open
	ended     ids.ViewID    // the trims of this view and of earlier ones may be logged
	held      *views.Effect // a DeliverTrim that waits for the registration of its trim, or nil
	wanted    []views.Peer
}

func (c *Config) arbitrated() bool { return c.OnStanding != nil }

// Confirm allows a view of an arbitrated engine to open. It does not block.
func (a *Arbitration) Confirm(view ids.ViewID) {
	a.loop.Post(func() {
		a.confirmed = max(a.confirmed, view) // a peer may have confirmed a later one
		a.reportStanding()
	})
}

// ConfirmTrim allows an arbitrated engine to log the trim of a view, which the registry has
// accepted. It does not block.
func (a *Arbitration) ConfirmTrim(view ids.ViewID) { a.loop.Post(func() { a.onTrimConfirmed(view) }) }

// onTrimConfirmed continues the view change that waited for the registry.
func (a *Arbitration) onTrimConfirmed(view ids.ViewID) {
	a.ended = max(a.ended, view)
	if e := a.heldTrim(); e != nil {
		a.applyEffects([]views.Effect{*e})
	}
}

// holdTrim reports whether a DeliverTrim must wait for the registry, and if so keeps it for later.
// Otherwise it passes on the confirmation, for peers that cannot reach the registry themselves.
func (a *Arbitration) holdTrim(e views.Effect) bool {
	a.held = nil
	switch {
	case !a.cfg.arbitrated() || e.Trim == nil:
	case a.ended >= e.Trim.View:
		a.loop.Broadcast(wire.TrimConfirmed{View: a.ended})
	case a.confirmed == e.Trim.View: // otherwise the view never opened here, and there is nothing to log
		a.held = &e
	}
	return a.held != nil
}

// heldTrim returns the effect that holdTrim has kept, unless its ballot has been abandoned.
func (a *Arbitration) heldTrim() *views.Effect {
	if e := a.held; e != nil && a.core.Finishing(e.Number) {
		return e
	}
	return nil
}

// Want sets the configuration toward which an arbitrated engine moves while it is the first member
// of its view. It does not block.
func (a *Arbitration) Want(nodes []views.Peer) { a.loop.Post(func() { a.wanted = nodes }) }

// isConfirmed reports whether the installed view may open (AR1). The heartbeat of a member proves
// that it may, so a member that cannot read the registry does not block the group.
func (a *Arbitration) isConfirmed(v *activeView) bool {
	if !a.cfg.arbitrated() || a.confirmed == v.ID {
		return true
	}
	layout := v.table.Layout()
	snap := sst.NewSnapshot(layout)
	if v.table.Snapshot(snap) != nil ||
		v.countPeers(func(r ids.Rank) bool { return snap.Get(r, layout.Heartbeat()) > 0 }) == 0 {
		return false
	}
	a.confirmed = v.ID
	a.reportStanding()
	return true
}

// pursueWanted makes the first member propose the next step toward the wanted configuration.
func (a *Arbitration) pursueWanted(v *activeView) {
	if v.isOpen() && v.rank == 0 {
		if nodes := arbiter.NextNodes(&v.View, a.wanted, a.core.ReadyToJoin); nodes != nil {
			a.logger.Info("changing the configuration", "nodes", nodes)
			a.applyEffects(a.core.Change(nodes))
		}
	}
}

// Salvage ends the last view of this node, syncs, and stops the replica with ErrSalvaged. It delivers
// up to registered, the trim in the registry, or if that is nil everything that it has received. The
// owner must have ensured that the registry accepts no other trim or view. It does not block.
func (n *Node) Salvage(registered *views.Trim) {
	n.loop.Post(func() {
		n.applyEffects(n.core.Break())
		if v := n.view; v != nil && n.Err() == nil {
			trim := registered
			if trim == nil || trim.View != v.ID {
				pending := make([][][2]uint64, len(v.Members)) // this replica lacks no slot below its own trim
				trim = &views.Trim{View: v.ID, Upto: n.order.mc.ReceivedVector(nil), Pending: pending}
			}
			n.endLease()
			_ = n.deliverTrim(trim) && n.syncNow() // a failure loses only operations that no caller has synced
		}
		n.loop.Restart(ErrSalvaged)
	})
}

// reportStanding calls Config.OnStanding, if it is set.
func (n *Node) reportStanding() {
	if !n.cfg.arbitrated() {
		return
	}
	view := n.core.View()
	reachable := slices.DeleteFunc(n.loop.Connected(), func(p ids.NodeID) bool { return !view.Configured(p) })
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
	if e := n.arbitration.heldTrim(); e != nil {
		s.Phase = arbiter.Ending
		s.Trim = e.Trim
	}
	n.cfg.OnStanding(s)
}
