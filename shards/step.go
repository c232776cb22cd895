package shards

import (
	"errors"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/multicast"
	"dfs/sst"
	"dfs/versionlog"
)

// hotFor is how long after a request to persist every delivery is synced at once, and how long after a call of
// Sync here the others are asked to persist what is sent, together with it: whoever calls fsync calls it
// again.
const hotFor = 20 * time.Millisecond

// Step does everything that can be done now: handles what happened outside, reads the table once,
// receives, acknowledges and publishes, pushes, and then logs and applies what is deliverable. It
// reports whether it should be called again at once.
//
// The acknowledgement goes out before the delivery is worked on: the others need it to deliver, and
// what is acknowledged but not applied makes Now wait (G2).
func (n *Node) Step() (again bool) {
	if n.Err() != nil {
		return false
	}
	n.takeEvents()
	if n.Err() == nil {
		n.tick()
		n.openWhenDue()
	}
	if v := n.view; v != nil && v.open && n.Err() == nil {
		again = n.stepView(v)
	}
	if n.Err() != nil {
		return false // nobody is told anything any more
	}
	again = n.serveWaiters() || again
	n.callBack()
	if v := n.view; v != nil && v.open {
		n.push(v)
		n.syncHot()
	}
	n.fab.Flush()
	return again
}

func (n *Node) takeEvents() {
	n.mu.Lock()
	n.events, n.inbox = n.inbox, n.events[:0]
	n.mu.Unlock()
	for i, e := range n.events {
		if n.Err() != nil && e.kind != statusAsked {
			continue
		}
		switch e.kind {
		case peerUp:
			n.log.Info("link is up", "peer", e.peer)
			n.peers.mute[e.peer] = true
			n.fab.Send(e.peer, n.pingMessage())
		case peerDown:
			n.log.Warn("link broke", "peer", e.peer, "err", e.err)
			n.forgetFetches(e.peer)
			delete(n.peers.silence, e.peer)
			delete(n.peers.mute, e.peer)
			n.carryOut(n.core.PeerDown(e.peer))
			n.lostSource(e.peer)
			n.lostFetchSource(e.peer)
			n.lostCopySource(e.peer)
			n.lostLearner(e.peer)
			n.disks.unstrand(e.peer)
			n.sumMemberDisks()
		case peerMessage:
			n.heardOf(e.peer)
			n.greet(e.peer)
			n.onMessage(e.peer, e.msg)
		case logSynced:
			n.onSynced(e.lsn, e.err)
			n.endFetch()
		case statusAsked:
			e.status <- n.status()
		case repairAsked:
			n.startRepair(e.repair)
		case repairMade:
			n.onRepairMade(e.version, e.err)
		case mendAsked:
			n.startMend(e.mending, e.err)
		case gapMended:
			n.onMended(e.mending, e.err)
		case readAsked:
			n.startRead(e.unit)
		case lackFound:
			n.onLackFound(e.fill, e.found)
		case pieceTaken:
			n.onPieceTaken(e.copy, e.err)
		case copyLeft:
			n.onCopyLeft()
		case missingWanted:
			n.seekMissing()
		case answerMade:
			if e.place != nil {
				n.served[e.peer] = *e.place
			}
			if e.msg != nil {
				n.fab.Send(e.peer, e.msg)
				n.gave(e.peer, e.given)
			}
		case rowsFound:
			n.onRowsFound(e.rows, e.done)
		case sealAsked:
			n.onSealAsked(e.segment, e.done)
		case changeAsked:
			n.changes = append(n.changes, e.change)
			n.endChanges()
		}
		n.events[i] = event{}
	}
}

func (n *Node) stepView(v *activeView) (again bool) {
	now, asking := n.wall(), n.cfg.Monotonic() < n.asking
	n.mu.Lock()
	room := false
	for _, o := range n.orders {
		room = o.mc.Collect() || room
		n.noteCompanyLocked(o)
		if calls := o.calls.len(); asking && calls > 0 { // else nothing may be sent with which it travels
			o.mc.WillWantPersisted(n.seqHere(o) + multicast.Seq(calls))
		}
	}
	if room {
		n.openRoomLocked()
	}
	n.mu.Unlock()
	if err := v.table.Snapshot(v.snap); err != nil {
		n.broken(err)
		return true
	}
	due := hlc.Timestamp(n.cfg.Heartbeat) * 7 / 8 // the timer of a step that is due may be early by a moment
	if v.snap.Changed() && n.hear(v) {
		due = hlc.Timestamp(n.cfg.Heartbeat) / 2 // so that the nodes are awake at the same moments, and have fewer of them
	}
	n.letCatchUp(v)
	if !v.compared && v.seenOpen() {
		if n.comparePasts(v); n.Err() != nil {
			return false
		}
	}
	n.answerHeld(v)
	if now < n.beat || now-n.beat >= due {
		n.heartbeat(v, now, n.reading.Swap(false))
	}
	patient := false
	for _, o := range n.orders {
		eff, err := o.mc.Step(v.snap, now)
		if err != nil {
			n.broken(err)
			return true
		}
		o.acked.Store(uint64(ids.MakeVersion(v.ID, o.received(len(v.Members)))))
		n.announce(o)
		n.write(v, o)
		n.push(v)
		if k := len(eff.Deliveries); k > 0 && eff.Deliveries[k-1].Sender != v.rank {
			n.cfg.GiveWay() // nobody waits here, but maybe somebody who was just sent the acknowledgement
		}
		n.deliver(o, eff.Deliveries)
		n.watchDisk(false)
		again = again || eff.More && len(o.stalled) == 0 // a full log is tried again by the heartbeat
		n.advance(v, o)
		n.callBack() // now that reads here need not wait for what is answered
		again = n.attentive.Load() > 0 && n.hurry(o) || again
		patient = patient || o.mc.HasDeferredWork()
	}
	n.lookAgain(patient)
	return again
}

// lookAgain has a step taken in a while if something is patient: lies here undelivered, for nobody seems to wait for it.
func (n *Node) lookAgain(patient bool) {
	n.patient = patient
	if patient && n.settler != nil && n.settling.CompareAndSwap(false, true) {
		n.settler.Reset(multicast.MaxDeliveryDelay)
	}
}

// received returns the position beyond everything received.
func (o *order) received(members int) uint64 {
	o.vector = o.mc.ReceivedVector(o.vector[:0])
	pos := uint64(0)
	for r, slots := range o.vector {
		if slots > 0 {
			pos = max(pos, (slots-1)*uint64(members)+uint64(r)+1)
		}
	}
	return pos
}

// advance publishes how far this order is.
func (n *Node) advance(v *activeView, o *order) {
	o.reached.Store(uint64(ids.MakeVersion(v.ID, v.table.Get(v.table.Layout().Delivered(o.id)))))
	o.frontier.Store(max(o.frontier.Load(), int64(o.mc.TimeFrontier())))
	if seq := o.mc.PersistedByAll(); seq > 0 {
		o.setDurable(ids.MakeVersion(v.ID, uint64(seq)))
	}
}

// heartbeat promises the present and pushes everything that nobody waited for. If the lease is needed, the others are to
// answer at once, and not with their own next push.
func (n *Node) heartbeat(v *activeView, now hlc.Timestamp, leased bool) {
	n.beat = now
	for _, o := range n.orders {
		o.mc.PromiseFrontier(now)
	}
	beat := v.table.Layout().Heartbeat()
	number := v.table.Get(beat) + 1
	v.sent[number%uint64(len(v.sent))] = n.cfg.Monotonic() // before anyone can answer it
	if leased {
		v.table.Set(v.table.Layout().WantEcho(), number)
	}
	v.table.Set(beat, number)
}

// push sends the own row to every other member that it has news for.
func (n *Node) push(v *activeView) {
	if !v.table.Dirty() {
		return
	}
	for r, m := range v.Members {
		if ids.Rank(r) != v.rank && v.table.DirtyFor(ids.Rank(r)) {
			n.fab.WriteWords(m.Node, tableRegion(v.ID), v.table.RowOffset(), v.table.Row())
		}
	}
	v.table.Pushed()
	n.fab.Flush()
}

// broken gives up the view because a member wrote what makes no sense, and the link to that member: before it is there again, clocks are compared. The
// others can go on without one whose time runs away; together with it each view would end as this one does.
func (n *Node) broken(err error) {
	var row *sst.RowError
	var mem *multicast.MemberError
	what, rank := "", ids.Rank(0)
	switch {
	case errors.As(err, &row):
		what, rank = "a member's row is corrupt", row.Rank
	case errors.As(err, &mem):
		what, rank = "a member's message is corrupt", mem.Rank
	}
	peer := n.view.Members[rank].Node
	n.log.Error(what, "peer", peer, "err", err)
	n.fab.Disconnect(peer, err)
	n.carryOut(n.core.Break())
}

// syncHot asks for a sync if something is logged and someone waits for it, or nobody has for a while.
func (n *Node) syncHot() {
	now := n.cfg.Monotonic() // the wall clock may be set back, and then nothing would be due for as long
	for _, o := range n.orders {
		if o.mc.NeedsSync() {
			n.hot = now + hotFor
		}
		if o.unsynced.len() > 0 && (now < n.hot || now-o.timeOfOldest >= n.cfg.SyncAfter) {
			n.requestSync()
		}
	}
}

// startWaiting notes that the oldest record which is not durable waits for a sync from now on.
func (n *Node) startWaiting(o *order) {
	o.timeOfOldest = n.cfg.Monotonic()
	if n.alarm != nil {
		n.alarm.Reset(n.cfg.SyncAfter)
	}
}

// requestSync asks for a sync if none is under way. When one ends, the step that hears of it asks for the next.
func (n *Node) requestSync() {
	if !n.syncing {
		n.syncing, n.absence.syncing, n.absence.unsaved = true, 0, int64(n.cfg.Log.End()-n.durable)
		n.cfg.Sync()
	}
}

// onSynced notes what became durable. A failed sync ends this replica: the kernel may have dropped the
// pages, so trying again proves nothing.
func (n *Node) onSynced(lsn versionlog.LSN, err error) {
	n.syncing = false
	n.durable = max(n.durable, lsn)
	if err != nil {
		n.fail(errs.Wrap(errs.KindOf(err), err, "syncing the log"))
		return
	}
	for _, o := range n.orders {
		var ver ids.Version
		for o.unsynced.len() > 0 && o.unsynced.front().end <= lsn {
			ver = o.unsynced.pop().ver
		}
		if o.unsynced.len() > 0 {
			n.startWaiting(o)
		}
		if ver != 0 && n.view != nil && n.view.open && ver.View() == n.view.ID {
			o.mc.SetPersisted(multicast.Seq(ver.Seq()))
		}
	}
	if n.wantWhole {
		n.wantWhole = false
		n.filledView()
	}
}
