package shards

import (
	"slices"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/shards/slow"
	"dfs/versionlog"
)

// Events returns the callbacks for this node's fabric.
func (n *Node) Events() fabric.Events {
	return fabric.Events{
		Up:      func(p ids.NodeID) { n.loop.Post(func() { n.onLinkUp(p) }) },
		Down:    func(p ids.NodeID, err error) { n.loop.Post(func() { n.onLinkDown(p, err) }) },
		Message: func(p ids.NodeID, msg []byte) { n.loop.Post(func() { n.onMessage(p, msg) }) },
		Wake:    n.loop.Bell.Ring,
		Drained: n.tryStep,
	}
}

func (n *Node) onLinkUp(p ids.NodeID) {
	n.logger.Info("link is up", "peer", p)
	n.detector.onLinkUp(p)
	n.demoter.onLinkUp(p)
	n.disks.Ping(p)
}

// onPeerUp is called for the first message over a link.
func (n *Node) onPeerUp(p ids.NodeID) {
	n.fetcher.onPeerUp(p)
	n.applyEffects(n.core.PeerUp(p))
	n.backfiller.onPeerUp(n.view)
	n.rebuilder.OnPeerUp()
}

func (n *Node) onLinkDown(p ids.NodeID, err error) {
	n.logger.Warn("link broke", "peer", p, "err", err)
	n.pacer.held = slices.DeleteFunc(n.pacer.held, func(r heldRequest) bool { return r.from == p })
	n.logServer.onPeerDown(p)
	n.stateSender.End(p)
	n.detector.onLinkDown(p)
	n.demoter.detector.OnPeerDown(p)
	n.applyEffects(n.core.PeerDown(p))
	n.backfiller.onPeerDown(p)
	n.fetcher.onPeerDown(p)
	n.stateReceiver.OnPeerDown(p)
	n.disks.OnPeerDown(p)
	if !n.view.isOpenWith(p) {
		n.callers.mu.Lock()
		n.callers.catchUp.release()
		n.callers.mu.Unlock()
	}
}

func (n *Node) onMessage(from ids.NodeID, b []byte) {
	if first := n.detector.onMessage(from); first {
		n.onPeerUp(from)
	}
	m, err := wire.Decode(b)
	if err == nil && !n.holdCatchUp(from, m) {
		err = n.dispatch(from, m)
	}
	if err != nil {
		n.logger.Error("control message refused", "peer", from, "err", err)
	}
}

// dispatch routes a control message to its component. An error means that the message is invalid.
func (n *Node) dispatch(from ids.NodeID, m wire.Message) error {
	switch m := m.(type) {
	case wire.Views:
		effects, err := n.core.Message(from, m.Body)
		n.applyEffects(effects)
		n.reconfig.advance() // a joining node may have caught up
		n.arbitration.pursueWanted(n.view)
		return err
	case wire.Ping:
		if m.Disk != nil {
			n.disks.OnReport(from, *m.Disk)
		}
	case wire.Shutdown: // the peer's last message, so there is no need to wait for the link to close
		n.lease.onShutdown(from, n.view)
		n.applyEffects(n.core.PeerDown(from))
	case wire.TrimConfirmed:
		n.arbitration.onTrimConfirmed(m.View)
	case wire.Floor:
		n.floor.onMessage(from, m)
	case wire.Compare:
		n.comparer.Join(m)
	case wire.Digest:
		n.comparer.OnDigest(from, m)
	case wire.SlowReport:
		n.demoter.onReport(from, m)
	case wire.Probe:
		n.demoter.onProbe(from, m, n.view)
	case wire.Demote:
		n.demoter.onDemote(m, n.view)
	case wire.FetchReq:
		n.logServer.onRequest(from, m)
	case wire.FetchResp:
		if m.Ballot == wire.ForGapRepair {
			return n.gaps.OnResponse(from, m)
		}
		return n.fetcher.onResponse(from, m)
	case wire.RepairReq:
		n.dataServer.OnRepair(from, m)
	case wire.RepairResp:
		return n.repairer.OnResponse(from, m)
	case wire.BackfillReq:
		return n.dataServer.OnBackfill(from, m)
	case wire.BackfillResp:
		return n.backfiller.onResponse(from, m)
	case wire.StateReq:
		n.stateSender.OnRequest(from, m)
	case wire.StateResp:
		n.stateReceiver.OnResponse(from, m)
	}
	return nil
}

// Synced reports the result of a sync that Config.Sync requested: the log is durable below lsn,
// unless err is set.
func (n *Node) Synced(lsn versionlog.LSN, err error) {
	n.loop.Post(func() { n.onBackgroundSync(lsn, err) })
}

func (n *Node) onBackgroundSync(lsn versionlog.LSN, err error) {
	if n.syncer.inFlight && n.syncer.bytes > 0 {
		n.demoter.detector.OnSync(n.syncer.age(n.cfg.Monotonic()))
	}
	n.onSynced(lsn, err)
	switch f := n.fetcher.finishIfDurable(); {
	case f == nil:
	case f.catchUp:
		n.applyEffects(n.core.CaughtUp())
	default:
		n.applyEffects(n.core.Finished(f.ballot))
		n.logServer.servePending()
	}
}

// onSynced records the result of any sync. A failure stops the replica (G6): the kernel may have
// dropped the dirty pages, so a successful retry would prove nothing.
func (n *Node) onSynced(lsn versionlog.LSN, err error) {
	n.syncer.onSynced(lsn)
	if err != nil {
		n.loop.Fail(errs.Wrap(errs.KindOf(err), err, "syncing the log"))
		return
	}
	n.order.markSynced(lsn, n.view)
	if n.order.unsynced.len() > 0 {
		n.syncer.startDelay(n.order)
	}
	n.backfiller.onSynced()
}

// tickInterval is one heartbeat in the steady state, and half of that while retries may be due.
func (n *Node) tickInterval() time.Duration {
	if n.view.isOpen() && n.fetcher.active == nil && n.backfiller.active == nil {
		return n.cfg.Heartbeat
	}
	return n.cfg.Heartbeat / 2
}

// tick runs the periodic work of all components, at most twice per heartbeat.
func (n *Node) tick() {
	now := n.cfg.Monotonic()
	elapsed := now - n.timers.lastTick
	if elapsed < n.cfg.Heartbeat/2 {
		return
	}
	n.timers.lastTick = now
	n.timers.scheduleTick(n.tickInterval(), n.cfg.Heartbeat)
	n.demoter.measureTick(elapsed)
	// Time during which this node was paused must not count against its peers.
	elapsed = min(elapsed, n.cfg.Heartbeat)

	if n.wall.disconnectOnJump(now) {
		n.applyEffects(n.core.Break())
	}
	n.disks.Poll(true)
	n.view.setDiskFull(n.disks.Full())
	n.ping()
	n.tickEviction(elapsed)
	n.detector.tick(elapsed)
	local := slow.Input{Now: now, Syncing: n.syncer.age(now), Backlog: n.callers.backlog(n.order)}
	n.demoter.tick(n.view, local, n.detector.received, elapsed)
	n.lease.expireGrants(now)
	n.applyEffects(n.core.Tick(now))
	n.failOnQuorumLoss(now)
	n.logServer.servePending()
	n.repairer.Tick(elapsed)
	n.gaps.Tick()
	n.backfiller.tick()
	n.fetcher.tick()
	n.stateReceiver.Tick()
	n.comparer.Tick()
	n.rebuilder.Tick()
	n.rollOverView()
	n.resizeRing()
	n.arbitration.pursueWanted(n.view)
	n.reconfig.advance()
}
