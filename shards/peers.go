package shards

import (
	"maps"
	"math"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/multicast"
	"dfs/views"
)

// peers is what this node knows of the life of others.
type peers struct {
	ticked  time.Duration                  // when time was last taken note of
	started time.Duration                  // when this node began
	silence map[ids.NodeID]time.Duration   // how long a linked peer has given no sign of life
	mute    map[ids.NodeID]bool            // linked, and has said nothing yet
	heard   map[ids.NodeID]uint64          // bytes that had come from it, of what is on its way (fabric.Heard)
	granted map[views.Member]time.Duration // when a member may last have been told that its heartbeat was heard here
	parted  map[views.Member]bool          // who has said goodbye: what is seen of it afterwards is from before
}

func newPeers(now time.Duration) peers {
	return peers{
		ticked: now, started: now, silence: map[ids.NodeID]time.Duration{}, heard: map[ids.NodeID]uint64{}, mute: map[ids.NodeID]bool{}, granted: map[views.Member]time.Duration{},
		parted: map[views.Member]bool{},
	}
}

// Due returns after how long Step is due if nothing happens: with an open view for the heartbeat, else sooner, for there is
// much that may have to be tried again.
func (n *Node) Due() time.Duration {
	if n.patient && n.view != nil && n.view.open {
		return multicast.MaxDeliveryDelay
	}
	return n.tickDue()
}

func (n *Node) tickDue() time.Duration {
	if n.view != nil && n.view.open && n.fetching == nil && n.fill == nil {
		return n.cfg.Heartbeat
	}
	return n.cfg.Heartbeat / 2
}

// tick does what is due with time. What was missed while this node was held up does not count against the others.
func (n *Node) tick() {
	now := n.cfg.Monotonic()
	passed := now - n.peers.ticked
	if passed < n.cfg.Heartbeat/2 {
		return
	}
	n.peers.ticked = now
	if n.pulse != nil {
		n.pulse.Reset(n.tickDue())
	}
	passed = min(passed, n.cfg.Heartbeat)
	n.watchClock(now)
	n.watchDisk(true)
	n.ping()
	n.tickRoom(passed)
	for _, p := range n.core.Connected() {
		if p == n.cfg.Self.Node {
			continue
		}
		// Its heartbeat may be behind a ring of data on a slow network.
		if heard := n.fab.ReceivedFrom(p); heard != n.peers.heard[p] {
			n.peers.heard[p] = heard
			n.heardOf(p)
			continue
		}
		if n.peers.silence[p] += passed; n.peers.silence[p] >= n.cfg.SuspectAfter {
			n.log.Warn("no sign of life: the link is given up", "peer", p, "after", n.peers.silence[p])
			n.heardOf(p)
			n.fab.Disconnect(p, errs.New(errs.Unavailable, "no sign of life of node %d for %v", p, n.cfg.SuspectAfter))
		}
	}
	maps.DeleteFunc(n.peers.granted, func(_ views.Member, heard time.Duration) bool { return now > heard+n.leaseOver() })
	n.carryOut(n.core.Tick(now))
	n.despair(now)
	n.serveFetches()
	n.tickReads(passed)
	n.tickRepairs(passed)
	n.tickMends()
	n.tellOfAwaited(now)
	n.tickFill()
	n.tickFetch()
	n.tickCopy()
	n.renewView()
	n.settleLayout()
	n.endChanges()
}

// ping is the sign of life for those who do not see the heartbeat in the row.
func (n *Node) ping() {
	for _, p := range n.core.Connected() {
		if p != n.cfg.Self.Node && !n.sharesView(p) {
			n.fab.Send(p, n.pingMessage())
		}
	}
}

// despair has calls fail when there was no open view for longer than the owner wants to wait.
func (n *Node) despair(now time.Duration) {
	if n.view == nil || n.view.open {
		n.lastOpen = now
	}
	if n.cfg.Soft == 0 || now-n.lastOpen < n.cfg.Soft {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.hopeless {
		return
	}
	n.hopeless = true
	n.log.Warn("calls fail: there is no majority of the nodes", "for", now-n.lastOpen)
	err := n.usableLocked()
	for _, o := range n.orders {
		for call := range o.calls.all() {
			n.finishLocked(call, Result{}, err)
		}
	}
	for _, h := range n.held {
		n.finishLocked(h.call, Result{}, err)
	}
	n.held = nil
	for _, w := range n.waiters {
		n.endLocked(w, err)
	}
	n.waiters = nil
	n.openRoomLocked()
}

// openWhenDue opens a view that all members have installed once nobody outside can take itself to be in the last one.
func (n *Node) openWhenDue() {
	if !n.opening {
		return
	}
	if wait := n.openAfter(n.view) - n.cfg.Monotonic(); wait <= 0 {
		n.open()
	} else if n.opener != nil {
		n.opener.Reset(wait)
	}
}

// renewView has the first member end a view whose positions run out: versions have room for so many (ids.MaxSeq).
func (n *Node) renewView() {
	v := n.view
	if v == nil || !v.open || v.rank != 0 || !slices.ContainsFunc(n.orders, func(o *order) bool { return o.mc.NeedsRollover() }) {
		return
	}
	n.log.Info("the view has used up half of its positions", "view", v.ID)
	n.carryOut(n.core.Break())
}

// settleLayout tells the others when the data that was to move here is here. When all have theirs, the first member has
// the next view rely on that.
func (n *Node) settleLayout() {
	v := n.view
	if v == nil || !v.open || len(v.Placements()) == 1 {
		return
	}
	whole := v.table.Layout().Backfilled()
	if n.whole && v.table.Get(whole) == 0 {
		v.table.Set(whole, 1)
	}
	if v.rank != 0 || !n.whole || len(v.Members) < len(v.Nodes) {
		return
	}
	for r := range v.Members {
		if ids.Rank(r) != v.rank && v.snap.Get(ids.Rank(r), whole) == 0 {
			return
		}
	}
	n.log.Info("all data is where it should be", "nodes", v.Placements()[0])
	n.carryOut(n.core.FinishRebalance())
}

// sharesView reports whether rows are exchanged with p.
func (n *Node) sharesView(p ids.NodeID) bool {
	return n.view != nil && n.view.open && n.view.Rank(p) >= 0
}

// greet counts on a peer from its first message over a link. A process whose steps are held up, by a disk that hangs perhaps, still answers at the
// other end: whoever counted on that would wait for it each time that the link is made again.
func (n *Node) greet(p ids.NodeID) {
	if !n.peers.mute[p] {
		return
	}
	delete(n.peers.mute, p)
	n.gainedFetchSource(p)
	n.carryOut(n.core.PeerUp(p))
	n.gainedFillSource()
	n.gainedSource()
}

func (n *Node) heardOf(p ids.NodeID) { n.peers.silence[p] = 0 }

// hear follows the heartbeats of the members, answers them, and reckons up to when the present may be read here. It reports
// whether there was one.
func (n *Node) hear(v *activeView) (any bool) {
	l := v.table.Layout()
	now := n.cfg.Monotonic()
	low := false
	for r, m := range v.Members {
		r := ids.Rank(r)
		if r == v.rank {
			continue
		}
		if beat := v.snap.Get(r, l.Heartbeat()); beat != v.heard[r] && !n.peers.parted[m] {
			v.heard[r] = beat
			n.heardOf(m.Node)
			n.peers.granted[m] = now
			v.table.SetQuiet(l.Echo(r), beat)
			reads := v.snap.Get(r, l.WantEcho()) >= beat
			if reads {
				v.table.TouchFor(r)
			}
			n.noteReader(v, r, reads)
			any = true
		}
		low = low || v.snap.Get(r, l.DiskFull())%2 == 1
	}
	n.low.Store(low)
	n.lease.Store(int64(v.leasedUntil(n.cfg.LeaseFor)))
	return any
}

// leasedUntil returns until when no view can begin without this member: so many have answered a heartbeat of it that
// of any majority of the configured nodes one has, and that one lets as much pass (leaseOver) before it opens such a view. Hence nobody reads in
// this view either before all have opened it: one may still be waiting for the lease of who was left out.
func (v *activeView) leasedUntil(leaseFor time.Duration) time.Duration {
	if !v.seenOpen() {
		return 0
	}
	need := len(v.Nodes) - v.Quorum()
	if need == 0 {
		return math.MaxInt64
	}
	l := v.table.Layout()
	own := v.table.Get(l.Heartbeat())
	var until []time.Duration
	for r := range v.Members {
		echo := v.snap.Get(ids.Rank(r), l.Echo(v.rank))
		if ids.Rank(r) != v.rank && echo > 0 && own-echo < uint64(len(v.sent)) {
			until = append(until, v.sent[echo%uint64(len(v.sent))]+leaseFor)
		}
	}
	if len(until) < need {
		return 0
	}
	slices.Sort(until)
	return until[len(until)-need]
}

// seenOpen reports whether all other members were heard in the view: it was open at each of them.
func (v *activeView) seenOpen() bool {
	for r := range v.Members {
		if ids.Rank(r) != v.rank && v.heard[r] == 0 {
			return false
		}
	}
	return true
}

// leased reports whether what is applied here is the present.
func (n *Node) leased() bool { return int64(n.cfg.Monotonic()) < n.lease.Load() }

// openAfter returns when a view may open: when nobody who is left out of it can still take itself to be in an earlier
// one, unless it has said goodbye or started again. A node that was started lately does not remember whom it answered.
func (n *Node) openAfter(v *activeView) time.Duration {
	if !v.unsure {
		return 0
	}
	at := n.peers.started + n.leaseOver()
	for m, heard := range n.peers.granted {
		if v.Rank(m.Node) < 0 && n.core.Incarnation(m.Node) <= m.Incarnation {
			at = max(at, heard+n.leaseOver())
		}
	}
	return at
}

// leaseOver returns after how long here a lease is over that another node was given. The clock that nobody sets may still go faster or slower for a
// while, to bring another one to the right time: by up to a twelfth, as chrony does it. Its may be the slow one, and this the fast one.
func (n *Node) leaseOver() time.Duration { return n.cfg.LeaseFor * 6 / 5 }

// endLease has reads of the present wait for the next view.
func (n *Node) endLease() {
	n.lease.Store(0)
	n.announceAll()
}

// goodbye gives up the lease and tells the others that they need not wait for its end.
func (n *Node) goodbye() {
	n.endLease()
	for _, p := range n.core.Connected() {
		n.fab.Send(p, []byte{forGoodbye})
	}
	n.fab.Flush()
}

// onGoodbye goes on without a peer that stops: all that it had to say has come, though its link may be there for a moment.
func (n *Node) onGoodbye(p ids.NodeID) {
	if n.view != nil {
		if r := n.view.Rank(p); r >= 0 {
			n.peers.parted[n.view.Members[r]] = true
		}
	}
	maps.DeleteFunc(n.peers.granted, func(m views.Member, _ time.Duration) bool { return m.Node == p })
	n.carryOut(n.core.PeerDown(p))
}

// setLow tells the others whether the disk here has room for new data.
func (n *Node) setLow(v *activeView) {
	low := v.table.Layout().DiskFull()
	if word := v.table.Get(low); (word%2 == 1) != n.full {
		v.table.Set(low, word+1)
	}
}
