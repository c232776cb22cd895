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

// A probe of a link is 1/probeRingDivisor of Config.RingBytes.
const probeRingDivisor = 64

// demoter connects the detector of slow members (package slow) to the engine. Any member that
// reaches a verdict announces it and ends the view, and the next view excludes the slow member if
// it can (G15). That node then follows the log as a learner: it fetches like a node that catches
// up, but the writers are not throttled for it, and it asks for admission only after its probation.
type demoter struct {
	*env
	detector *slow.Detector

	// last is the latest demotion that this node knows of. Its subject may be disconnected when it
	// is announced, so it is repeated over each new link to that node until the node confirms it.
	last      wire.Demote
	confirmed bool
}

func newDemoter(e *env) *demoter {
	cfg := slow.Config{
		Self: e.cfg.Self.Node, Timeout: e.cfg.SuspectAfter, ProbeBytes: e.cfg.RingBytes / probeRingDivisor,
	}
	return &demoter{env: e, detector: slow.New(cfg, e.cfg.Monotonic())}
}

// onProbation reports whether this node is a learner that may not return yet.
func (d *demoter) onProbation() bool { return d.detector.Demoted(d.cfg.Self.Node) }

// demoted reports whether p is on probation, or will be as soon as it is told.
func (d *demoter) demoted(p ids.NodeID) bool { return d.detector.Demoted(p) || d.unconfirmed(p) }

func (d *demoter) unconfirmed(p ids.NodeID) bool { return d.last.Verdict.Node == p && !d.confirmed }

// onLinkUp must run before this node's view state is sent, which makes the peer catch up.
func (d *demoter) onLinkUp(p ids.NodeID) {
	if d.unconfirmed(p) {
		d.send(p, d.last)
	}
}

// onViewInstalled drops a demotion that v has not carried out, or whose subject is back.
func (d *demoter) onViewInstalled(v *activeView) {
	d.confirmed = d.confirmed || v.Rank(d.last.Verdict.Node) >= 0
}

func (d *demoter) onReport(from ids.NodeID, m wire.SlowReport) {
	d.detector.OnReport(from, m.Report, d.cfg.Monotonic())
	d.confirmed = d.confirmed || from == d.last.Verdict.Node && m.Demoted
}

// onProbe answers a probe or records a reply. v may be nil.
func (d *demoter) onProbe(from ids.NodeID, m wire.Probe, v *activeView) {
	if m.Reply {
		d.detector.OnProbeReply(from, m.SentAt, d.cfg.Monotonic())
		return
	}
	if v.isOpenWith(from) {
		d.detector.OnProbe(d.cfg.Monotonic())
	}
	m.Reply = true
	d.send(from, m)
}

// tick runs the detector, sends its messages and returns its verdicts.
func (d *demoter) tick(in slow.Input) []slow.Verdict {
	wasDemoted := d.onProbation()
	out := d.detector.Tick(in)
	if wasDemoted && !d.onProbation() {
		d.logger.Info("probation ended; rejoining the view")
	}
	for _, p := range d.peers() {
		if d.detector.WantsReport(p, in.Now) {
			out.Report.Received = d.fab.ReceivedFrom(p)
			d.send(p, wire.SlowReport{Report: out.Report})
		}
	}
	for _, p := range out.Probe {
		d.send(p, wire.Probe{SentAt: in.Now, Padding: make([]byte, d.cfg.RingBytes/probeRingDivisor)})
	}
	return out.Verdicts
}

// lagHistory holds the progress of this node in a view, with which that of the members is compared.
type lagHistory struct {
	now                 time.Duration // age of the view, excluding pauses of this node
	heartbeats, applied slow.History
}

// echoLag returns how long a member's echo is overdue. An echo may wait for the next heartbeat.
func (n *Node) echoLag(v *activeView, r ids.Rank) time.Duration {
	if r == v.rank {
		return 0
	}
	echo := v.snap.Get(r, v.table.Layout().Echo(v.rank))
	return max(0, v.lags.heartbeats.Lag(echo, v.lags.now)-n.cfg.Heartbeat)
}

// lags returns Status.Lag.
func (n *Node) lags(named []slow.Member) map[ids.NodeID]time.Duration {
	lags := map[ids.NodeID]time.Duration{}
	for _, m := range named {
		if m.Demoted {
			lags[m.Node] = n.demoter.detector.LearnerLag(m.Node, n.cfg.Monotonic())
		}
	}
	if v := n.view; v.isOpen() {
		column := v.table.Layout().Persisted()
		for r, m := range v.Members {
			unsynced := v.lags.applied.Lag(v.snap.Get(ids.Rank(r), column), v.lags.now)
			lags[m.Node] = max(n.echoLag(v, ids.Rank(r)), unsynced-n.cfg.SyncAfter-n.cfg.Heartbeat)
		}
	}
	return lags
}

// tickDemotion feeds the detector, and demotes a slow member if the view can do without it.
func (n *Node) tickDemotion(now, elapsed time.Duration) {
	v, o := n.view, n.order
	in := slow.Input{Now: now, Syncing: n.syncer.age(now), Backlog: n.backlog()}
	if v.isOpen() {
		in.View = v.ID
		v.lags.now += elapsed
		v.lags.heartbeats.Add(v.table.Get(v.table.Layout().Heartbeat()), v.lags.now)
		v.lags.applied.Add(uint64(o.seqIn(v)), v.lags.now)
	}
	for _, p := range n.peers() {
		peer := slow.Peer{Node: p, Received: n.fab.ReceivedFrom(p)}
		if v.isOpenWith(p) {
			peer.EchoLag = n.echoLag(v, v.Rank(p))
		} else if v.isOpen() {
			continue
		}
		in.Peers = append(in.Peers, peer)
	}
	for _, verdict := range n.demoter.tick(in) {
		if !n.cfg.KeepSlow && n.core.CanExclude(verdict.Node) {
			n.onDemote(wire.Demote{View: v.ID, Verdict: verdict})
		}
	}
}

// measureApply records the cost of a batch, given the time and the end of the log before it.
func (n *Node) measureApply(began time.Duration, end versionlog.LSN) {
	took := n.cfg.Monotonic() - began
	n.timers.applying += took
	n.demoter.detector.OnBusy(took, uint64(n.log.End()-end))
}

// backlog returns the bytes of this node's operations that it has yet to send, or to resend.
func (n *Node) backlog() uint64 {
	o := n.order
	n.callers.mu.Lock()
	defer n.callers.mu.Unlock()
	if o.calls.len() == 0 {
		return 0
	}
	return uint64(o.mc.Outbox().Used())
}

// onDemote carries out a demotion, unless its view has been succeeded or has had one already. Each
// node passes the message on, so that it precedes any news of the view change on every link.
func (n *Node) onDemote(m wire.Demote) {
	d, v, node := n.demoter, n.view, m.Verdict.Node
	if v == nil || m.View != v.ID || v.Rank(node) < 0 {
		return
	}
	// Two members may announce different demotions at once, and the next view excludes both.
	if node == n.cfg.Self.Node {
		d.detector.Demote(m.Verdict, n.cfg.Monotonic())
	}
	if d.last.View == m.View {
		return
	}
	d.last, d.confirmed = m, false
	n.logger.Warn("demoting a slow member until it keeps up", "member", node, "cause", m.Verdict.Cause, "view", v.ID)
	n.broadcast(m)
	n.applyEffects(n.core.Exclude(node))
	if m.Verdict.Cause == slow.Link && slices.Contains(n.peers(), node) {
		// The view change must not wait for messages that are queued behind a ring of data.
		n.fab.Disconnect(node, errs.Wrap(errs.Unavailable, fabric.ErrCongested, "node %d is slow", node))
	}
}
