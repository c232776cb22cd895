package shards

import (
	"slices"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/shards/slow"
	"dfs/views"
)

// A probe of a link is 1/probeRingDivisor of Config.RingBytes.
const probeRingDivisor = 64

// demoter connects the detector of slow members (package slow) to the engine. Any member that
// reaches a verdict announces it and ends the view, and the next view excludes the slow member if
// it can (G15). That node then follows the log as a learner: it fetches like a node that catches
// up, but the writers are not throttled for it, and it asks for admission only after its probation.
type demoter struct {
	*env
	detector     *slow.Detector
	order        *order
	core         *views.Core
	applyEffects func([]views.Effect)

	applying time.Duration // time spent logging and applying since the last tick

	// last is the latest demotion that this node knows of. Its subject may be disconnected when it
	// is announced, so it is repeated over each new link to that node until the node confirms it.
	last      wire.Demote
	confirmed bool
}

func newDemoter(e *env, o *order, core *views.Core, applyEffects func([]views.Effect)) *demoter {
	cfg := slow.Config{
		Self: e.cfg.Self.Node, Timeout: e.cfg.SuspectAfter, ProbeBytes: e.cfg.RingBytes / probeRingDivisor,
	}
	return &demoter{
		env: e, detector: slow.New(cfg, e.cfg.Monotonic()), order: o, core: core, applyEffects: applyEffects,
	}
}

// onProbation reports whether this node is a learner that may not return yet.
func (d *demoter) onProbation() bool { return d.detector.Demoted(d.cfg.Self.Node) }

// demoted reports whether p is on probation, or will be as soon as it is told.
func (d *demoter) demoted(p ids.NodeID) bool { return d.detector.Demoted(p) || d.unconfirmed(p) }

func (d *demoter) unconfirmed(p ids.NodeID) bool { return d.last.Verdict.Node == p && !d.confirmed }

// onLinkUp must run before this node's view state is sent, which makes the peer catch up.
func (d *demoter) onLinkUp(p ids.NodeID) {
	if d.unconfirmed(p) {
		d.loop.Send(p, d.last)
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
	d.loop.Send(from, m)
}

// detect runs the detector, sends its messages and returns its verdicts.
func (d *demoter) detect(in slow.Input) []slow.Verdict {
	wasDemoted := d.onProbation()
	out := d.detector.Tick(in)
	if wasDemoted && !d.onProbation() {
		d.logger.Info("probation ended; rejoining the view")
	}
	for _, p := range d.loop.Peers() {
		if d.detector.WantsReport(p, in.Now) {
			out.Report.Received = d.loop.Fabric.ReceivedFrom(p)
			d.loop.Send(p, wire.SlowReport{Report: out.Report})
		}
	}
	for _, p := range out.Probe {
		d.loop.Send(p, wire.Probe{SentAt: in.Now, Padding: make([]byte, d.cfg.RingBytes/probeRingDivisor)})
	}
	return out.Verdicts
}

// lagHistory holds the progress of this node in a view, with which that of the members is compared.
type lagHistory struct {
	now                 time.Duration // age of the view, excluding pauses of this node
	heartbeats, applied slow.History
}

// echoLag returns how long a member's echo is overdue. An echo may wait for the next heartbeat.
func (d *demoter) echoLag(v *activeView, r ids.Rank) time.Duration {
	if r == v.rank {
		return 0
	}
	echo := v.snap.Get(r, v.table.Layout().Echo(v.rank))
	return max(0, v.lags.heartbeats.Lag(echo, v.lags.now)-d.cfg.Heartbeat)
}

// lags returns Status.Lag.
func (d *demoter) lags(v *activeView, named []slow.Member) map[ids.NodeID]time.Duration {
	lags := map[ids.NodeID]time.Duration{}
	for _, m := range named {
		if m.Demoted {
			lags[m.Node] = d.detector.LearnerLag(m.Node, d.cfg.Monotonic())
		}
	}
	if v.isOpen() {
		column := v.table.Layout().Persisted()
		for r, m := range v.Members {
			unsynced := v.lags.applied.Lag(v.snap.Get(ids.Rank(r), column), v.lags.now)
			lags[m.Node] = max(d.echoLag(v, ids.Rank(r)), unsynced-d.cfg.SyncAfter-d.cfg.Heartbeat)
		}
	}
	return lags
}

// tick feeds the detector, and demotes a slow member if the view can do without it. It adds the
// view and the peers to in. v may be nil. liveness has the last fabric.Liveness of each peer.
func (d *demoter) tick(v *activeView, in slow.Input, liveness map[ids.NodeID]uint64, elapsed time.Duration) {
	if v.isOpen() {
		in.View = v.ID
		v.lags.now += elapsed
		v.lags.heartbeats.Add(v.table.Get(v.table.Layout().Heartbeat()), v.lags.now)
		v.lags.applied.Add(uint64(d.order.seqIn(v)), v.lags.now)
	}
	for _, p := range d.loop.Peers() {
		peer := slow.Peer{Node: p, Received: d.loop.Fabric.ReceivedFrom(p), Liveness: liveness[p]}
		if v.isOpenWith(p) {
			peer.EchoLag = d.echoLag(v, v.Rank(p))
		} else if v.isOpen() {
			continue
		}
		in.Peers = append(in.Peers, peer)
	}
	for _, verdict := range d.detect(in) {
		if !d.cfg.KeepSlow && d.core.CanExclude(verdict.Node) {
			d.onDemote(wire.Demote{View: v.ID, Verdict: verdict}, v)
		}
	}
}

// onApplied records the cost of logging and applying a batch.
func (d *demoter) onApplied(took time.Duration, bytes uint64) {
	d.applying += took
	d.detector.OnBusy(took, bytes)
}

// measureTick counts the delay of a tick as busy time, except what onApplied has counted already.
func (d *demoter) measureTick(elapsed time.Duration) {
	d.detector.OnBusy(max(0, elapsed-d.cfg.Heartbeat-d.applying), 0)
	d.applying = 0
}

// onDemote carries out a demotion, unless its view has been succeeded or has had one already. Each
// node passes the message on, so that it precedes any news of the view change on every link.
func (d *demoter) onDemote(m wire.Demote, v *activeView) {
	node := m.Verdict.Node
	if v == nil || m.View != v.ID || v.Rank(node) < 0 {
		return
	}
	// Two members may announce different demotions at once, and the next view excludes both.
	if node == d.cfg.Self.Node {
		d.detector.Demote(m.Verdict, d.cfg.Monotonic())
	}
	if d.last.View == m.View {
		return
	}
	d.last = m
	d.confirmed = false
	d.logger.Warn("demoting a slow member until it keeps up", "member", node, "cause", m.Verdict.Cause, "view", v.ID)
	d.loop.Broadcast(m)
	d.applyEffects(d.core.Exclude(node))
	if m.Verdict.Cause == slow.Link && slices.Contains(d.loop.Peers(), node) {
		// The view change must not wait for messages that are queued behind a ring of data.
		d.loop.Fabric.Disconnect(node, errs.Wrap(errs.Unavailable, fabric.ErrCongested, "node %d is slow", node))
	}
}
