package shards

import (
	"fmt"
	"slices"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/shards/internal/wire"
	"dfs/sst"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// applyEffects executes the effects of the view core in order, followed by those that they cause.
func (n *Node) applyEffects(effects []views.Effect) {
	for i := 0; i < len(effects) && n.Err() == nil; i++ {
		e := &effects[i]
		switch e.Kind {
		case views.Send:
			n.loop.Send(e.To, wire.Views{Body: e.Message})
		case views.Wedge:
			effects = append(effects, n.core.Wedged(n.wedge())...)
		case views.Persist:
			if err := n.cfg.SaveState(e.State); err != nil {
				n.loop.Fail(errs.Wrap(errs.KindOf(err), err, "persisting the view"))
				return
			}
		case views.DeliverTrim:
			n.fetcher.truncation = nil
			n.endLease() // the trim must stay invisible until the next view opens
			if !n.arbitration.holdTrim(*e) && (e.Trim == nil || n.deliverTrim(e.Trim)) && n.syncNow() {
				effects = append(effects, n.core.Finished(e.Number)...)
				n.logServer.servePending()
			}
		case views.Fetch:
			n.fetcher.start(append([]ids.NodeID{e.To}, e.Others...), e.Number, false)
		case views.CatchUp:
			n.fetcher.truncation = nil
			n.fetcher.start(append([]ids.NodeID{e.To}, e.Others...), wire.ForCatchUp, true)
		case views.Truncate:
			if n.fetcher.truncation != nil {
				n.loop.Restart(&TruncateError{After: n.fetcher.truncation.Version})
			}
		case views.Activate:
			n.activate(e.View, e.MustAwaitLeases)
		case views.Open:
			n.view.opening = true
		case views.ConfigChanged:
			n.cfg.OnNodes(e.View.Nodes)
		}
	}
	n.reportStanding()
}

// logStatus describes the log for a view change: its end, and a floor that the next view's
// timestamps must exceed.
func (n *Node) logStatus() views.LogStatus {
	v := n.view
	valid := n.fetcher.validPrefix(n.order)
	s := views.LogStatus{
		End: valid.Version, Hash: valid.Hash, Complete: n.missing.completeUpTo(n.order.last),
		Floor: n.applier.clock.Last(), Lost: n.cfg.LogLost,
	}
	// A member opens a view only after the leases that it granted earlier have expired.
	s.OldLeasesExpired = v != nil && (!v.mustAwaitLeases || v.openEverywhere())
	n.callers.mu.Lock()
	defer n.callers.mu.Unlock()
	s.MinRing = n.callers.ring.needed(&n.cfg, n.order)
	return s
}

// canServeFetch reports whether the local log can answer a request now, or may be able to later.
func (n *Node) canServeFetch(q wire.FetchReq) (now, later bool) {
	if q.Ballot != wire.ForCatchUp {
		ballot, complete := n.core.Number()
		return q.Ballot == ballot && complete, q.Ballot >= ballot
	}
	// The requester may be ahead with operations from another member. They will arrive here
	// shortly, unless their time is final here. They then belong to a history that the group has
	// lost, as after a rollback, whose views may have had higher numbers than the current view.
	// The requester must learn that, or it would wait for ever.
	v := n.view
	after := q.After.Version
	return v.isOpen() && (after.View() < v.ID || after <= n.order.last || n.order.isFinal(q.After.Time)), true
}

// wedge stops publishing, receiving and acknowledging in the view (M4). It returns what the
// rings hold.
func (n *Node) wedge() views.Rings {
	v := n.view
	c := &n.callers
	v.open = false
	v.opening = false
	n.lease.wedged.Store(true)
	c.serving.Store(false)
	c.mu.Lock()
	n.order.outbox = nil
	for c.building > 0 {
		c.built.Wait()
	}
	n.order.mc.Wedge()
	rings := views.Rings{Received: n.order.mc.ReceivedVector(nil), Pending: n.order.mc.PendingSlots()}
	c.mu.Unlock()
	v.table.Set(v.table.Layout().Wedged(), 1)
	v.pushRow(n.loop.Fabric)
	n.syncer.request() // overlaps with the agreement on the trim
	n.logger.Info("wedged", "view", v.ID)
	return rings
}

// deliverTrim delivers the final messages of the wedged view and reports whether it succeeded.
// Repeating it does nothing, since the trim cannot change (V3).
func (n *Node) deliverTrim(t *views.Trim) bool {
	v := n.view
	if v.trimmed {
		return true
	}
	if t.View != v.ID {
		n.loop.Fail(errs.New(errs.Corrupt, "ending view %d: trim is for view %d", v.ID, t.View))
		return false
	}
	o := n.order
	ds, err := o.mc.Trim(t.Upto, t.Pending)
	if err != nil {
		n.loop.Fail(errs.Wrap(errs.Corrupt, err, "ending view %d", v.ID))
		return false
	}
	o.stalled = append(o.stalled, ds...)
	ds, err = n.backfiller.salvageFetched(o.stalled, o.last)
	switch {
	case errs.KindOf(err) == errs.NoSpace, versionlog.CorruptionOf(err) != nil:
		n.loop.Work(func() { n.gaps.RepairCause(err) })
		n.eviction.request(err)
		return false
	case err != nil:
		n.loop.Fail(err)
		return false
	}
	o.stalled = nil
	n.deliver(ds)
	if len(o.stalled) > 0 {
		n.eviction.request(errs.New(errs.NoSpace, "the log is full at the end of view %d", v.ID))
	}
	if len(o.stalled) > 0 || n.Err() != nil {
		return false
	}
	v.trimmed = true
	return true
}

// syncNow discards the remains of any failed append and syncs the log, blocking the event loop. A
// view change relies on the reported end of the log, so a crash must not move it either way.
func (n *Node) syncNow() bool {
	if err := n.log.DiscardFailedAppend(); errs.KindOf(err) == errs.NoSpace {
		n.eviction.request(err)
		return false
	}
	lsn, err := n.log.Sync()
	n.onSynced(lsn, err)
	return err == nil
}

// activate installs a view: it creates the table and the rings and lets the peers write to them.
func (n *Node) activate(view views.View, mustAwaitLeases bool) {
	if n.view != nil {
		n.retire(n.view)
	}
	n.fetcher.onViewInstalled()
	n.floor.onViewInstalled()
	n.cfg.LogLost = false
	n.waiting.deferReads()

	size := len(view.Members)
	rank := view.Rank(n.cfg.Self.Node)
	layout := sst.Layout{Members: size}
	mem := fabric.Alloc(layout.Words() * 8)
	v := &activeView{
		View: view, rank: rank, mustAwaitLeases: mustAwaitLeases,
		table: sst.New(layout, rank, fabric.Words(mem)), snap: sst.NewSnapshot(layout),
		heard: make([]uint64, size), readStreak: make([]int, size),
	}
	n.lease.renew(v)
	n.announceAll()

	after := max(view.Floor, n.order.appliedTime())
	n.applier.clock.Observe(after)
	if err := n.startMulticast(v, after); err != nil {
		n.loop.Fail(errs.Wrap(errs.Invalid, err, "starting the multicast of view %d", v.ID))
		return
	}
	n.loop.Fabric.Register(tableRegion(view.ID), mem)

	n.view = v
	n.disks.OnViewInstalled(v.memberIDs())
	n.comparer.OnViewInstalled(v.ID, v.memberIDs())
	n.demoter.onViewInstalled(v)
	n.callers.mu.Lock()
	n.callers.catchUp = catchUpThrottle{}
	n.callers.mu.Unlock()
	n.logger.Info("view installed", "view", view.ID, "members", view.Members)
	n.loop.SetNodes(view.Nodes)
	n.backfiller.startInView()
	n.cfg.OnView(view)
}

// startMulticast creates the multicast group of v. Its timestamps will exceed after.
func (n *Node) startMulticast(v *activeView, after hlc.Timestamp) error {
	o := n.order
	relay := v.relayMode(n.cfg.Relay)
	o.newRings(n.cfg.ringSizes(&v.View))
	mc, err := multicast.New(multicast.Config{
		Table: v.table, View: v.ID, Rings: o.rings, Clock: &n.applier.clock, After: after,
		Subgroups: n.cfg.subgroups(), Relay: relay, RelayFrom: n.cfg.RelayFrom,
		MaxQuiet: n.cfg.baseRing(len(v.Members)) / quietRingDivisor,
	})
	if err != nil {
		return err
	}
	o.mc = mc
	o.stalled = nil // these were fetched or will be resent
	start := uint64(ids.MakeVersion(v.ID, 0))
	n.order.setAcked(start)
	o.applied.Store(start)
	o.registerRings(v, n.loop.Fabric, relay)
	return nil
}

// retire releases the memory of an ended view. It first saves this node's operations that were not
// delivered or logged here. Either they have been fetched since, or the peers have lost them.
func (n *Node) retire(v *activeView) {
	n.callers.mu.Lock()
	o := n.order
	for _, d := range o.stalled {
		if d.Sender == v.rank {
			o.unsent = append(o.unsent, slices.Clone(d.Record))
		}
	}
	for _, r := range o.mc.Unsent() {
		o.unsent = append(o.unsent, slices.Clone(r))
	}
	n.callers.mu.Unlock()
	n.loop.Fabric.Deregister(tableRegion(v.ID))
	o.releaseRings(v, n.loop.Fabric)
}

// openWhenDue opens a view that all members have installed, once no excluded node holds a lease.
func (n *Node) openWhenDue() {
	if n.view == nil || !n.view.opening || !n.arbitration.isConfirmed(n.view) {
		return
	}
	due := max(n.lease.earliestOpen(n.view, n.core.Incarnation), n.lease.takeoverEnd(n.view))
	if wait := due - n.cfg.Monotonic(); wait <= 0 {
		n.open()
	} else {
		resetTimer(n.timers.viewOpen, wait)
	}
}

// An IncarnationError stops a node before its first operation, because the log has operations of that
// node with the same incarnation or a later one. The replicas would drop the new operations as
// duplicates (G4). The owner must start the node again with an incarnation above Last.
//
// This happens to a node that has lost its data directory and takes its incarnation from the clock:
// for example, if the former machine's clock was ahead, or if both started within the same second.
type IncarnationError struct {
	Last uint32 // the node's latest incarnation in the log
}

// Error names the incarnation to exceed.
func (e *IncarnationError) Error() string {
	return fmt.Sprintf("a predecessor of this node has used the incarnations up to %d", e.Last)
}

// open lets operations flow, starting with those that earlier views did not deliver.
func (n *Node) open() {
	v := n.view
	c := &n.callers
	c.mu.Lock()
	defer c.mu.Unlock()
	// All operations of earlier views are applied by now, so the table knows every predecessor.
	if last := n.applier.origins[n.cfg.Self.Node].incarnation; n.order.counter == 0 && last >= n.cfg.Self.Incarnation {
		n.loop.Restart(&IncarnationError{Last: last})
		return
	}
	c.members = v.memberIDs()
	c.quorumLost = false
	c.ring.base = n.cfg.baseRing(len(v.Members))
	o := n.order
	c.lastView.Store(uint64(v.ID))
	o.hiding.Store(false)
	o.setDurable(o.last) // every member synced its log before it installed the view
	o.outbox = o.mc.Outbox()
	n.resendLocked(o)
	v.opening = false
	v.open = true
	v.lastHeartbeat = 0 // send one at once: the peers need it before they serve reads
	n.lease.wedged.Store(false)
	c.serving.Store(true)
	c.wakeSubmittersLocked()
	n.floor.announce()
	n.loop.Bell.Ring()
	n.logger.Info("view open", "view", v.ID)
}

// resendLocked resubmits, in order, the saved operations that are still not applied (G4).
func (n *Node) resendLocked(o *order) {
	own := n.applier.origins[n.cfg.Self.Node]
	for _, r := range o.unsent {
		h := r.Header()
		if own.incarnation == h.Incarnation && h.Counter <= own.counter {
			continue
		}
		if op := n.callers.fenceLocked(h.Subgroup, r.Op()); op != nil {
			r = record.Build(make([]byte, record.Size(len(op), 0)), h, op)
			h = r.Header()
		}
		slot, ok := o.outbox.Reserve(int(h.OpLen), int(h.DataLen))
		if !ok {
			panic("shards: G4: operations from the previous ring do not fit into the new one")
		}
		copy(slot.Buf, r)
		o.outbox.Commit(slot)
	}
	o.unsent = nil
}

// rollOverView makes rank 0 end a view well before its sequence numbers reach ids.MaxSeq.
func (n *Node) rollOverView() {
	v := n.view
	if v.isOpen() && v.rank == 0 && n.order.mc.NeedsRollover() {
		n.logger.Info("half of the sequence numbers are used; starting a new view", "view", v.ID)
		n.applyEffects(n.core.Break())
	}
}
