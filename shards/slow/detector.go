package slow

import (
	"slices"
	"time"

	"dfs/internal/leaf/ids"
)

// Config configures a Detector.
type Config struct {
	Self       ids.NodeID
	Timeout    time.Duration // the failure detection timeout, from which all durations derive
	ProbeBytes int           // size of a probe and of its reply
}

func (c *Config) window() time.Duration   { return c.Timeout / 2 }
func (c *Config) highSync() time.Duration { return c.Timeout / 20 }
func (c *Config) highLag() time.Duration  { return c.Timeout / 16 }
func (c *Config) skew() time.Duration     { return c.Timeout / 4 } // between the members' tests
func (c *Config) probeFor() time.Duration { return c.Timeout * 3 / 4 }

// Input describes the node at a tick. Like all times passed to a Detector, Now is a reading of one
// monotonic clock.
type Input struct {
	Now     time.Duration
	View    ids.ViewID    // the open view, or 0 if this node is in none
	Peers   []Peer        // the other members of View or, if it is 0, the connected nodes
	Syncing time.Duration // age of the sync in flight, or 0
	Backlog uint64        // bytes of this node's operations that are not yet delivered
}

// Peer describes the link to a peer.
type Peer struct {
	Node     ids.NodeID
	EchoLag  time.Duration // how long the echo of a heartbeat is overdue
	Received uint64        // total bytes received from the peer, also by the other users of the link
	Liveness uint64        // grows while the peer's replica is sending, or may be delayed by other traffic
}

// majority returns the size of a majority of the view's members.
func majority(in *Input) int { return (len(in.Peers)+1)/2 + 1 }

// Output is the work that a tick leaves to the caller.
type Output struct {
	// Probe lists the peers to which to send a probe that carries Input.Now.
	Probe []ids.NodeID
	// Report must be sent to each connected node for which WantsReport is true, with Received set.
	Report Report
	// Verdicts lists the members that are slow now. The caller may demote one of them.
	Verdicts []Verdict
}

// A Detector holds one node's state. It is not safe for concurrent use.
type Detector struct {
	cfg        *Config
	view       ids.ViewID
	reports    map[ids.NodeID]received // the last of each connected node
	named      map[ids.NodeID]finding
	alertUntil time.Duration
	probation  probation

	meter             meter
	slowDisk, slowCPU int // consecutive slow windows

	test       *linkTest // nil between tests
	probed     bool      // another member has started a test
	testEnded  time.Duration
	testPause  time.Duration
	reference  Rate // of the last test
	accused    []ids.NodeID
	lagging    []ids.NodeID
	noSlowPath time.Duration // last time at which no two members accused only each other
}

type received struct {
	Report
	at time.Duration
}

// New returns a Detector that starts measuring at now.
func New(cfg Config, now time.Duration) *Detector {
	return &Detector{
		cfg: &cfg, meter: meter{start: now},
		reports: map[ids.NodeID]received{}, named: map[ids.NodeID]finding{},
	}
}

// OnSync records a sync of the log.
func (d *Detector) OnSync(took time.Duration) {
	d.meter.synced += took
	d.meter.syncs++
}

// OnBusy records time that the node spent logging and applying the given number of bytes, or by
// which a timer was late.
func (d *Detector) OnBusy(took time.Duration, logged uint64) {
	d.meter.busy += took
	d.meter.logged += logged
}

// OnReport records a peer's report.
func (d *Detector) OnReport(from ids.NodeID, r Report, now time.Duration) {
	d.reports[from] = received{r, now}
	if r.Demoted {
		delete(d.named, from)
	}
	if l := d.test.link(from); l != nil {
		l.count(&l.out, r.Received)
	}
}

// OnProbe records a probe from a member of the open view. It makes this node join the test, unless
// the probe may belong to one that has ended here: members would restart each other's tests.
func (d *Detector) OnProbe(now time.Duration) {
	d.probed = d.test == nil && now > d.testEnded+d.testPause/2
}

// OnProbeReply records the reply to the probe that carried sentAt.
func (d *Detector) OnProbeReply(from ids.NodeID, sentAt, now time.Duration) {
	if l := d.test.link(from); l != nil && l.waiting && l.sentAt == sentAt {
		l.waiting = false
		l.times = append(l.times, now-sentAt)
	}
}

// OnPeerDown forgets a peer's report, and abandons a test that includes the peer.
func (d *Detector) OnPeerDown(peer ids.NodeID) {
	delete(d.reports, peer)
	if d.test.link(peer) != nil {
		d.forgetLinks()
	}
}

func (d *Detector) forgetLinks() {
	d.test = nil
	d.probed = false
	d.accused = nil
	d.lagging = nil
}

// report returns the last report of a peer, or nil if there is no recent one.
func (d *Detector) report(peer ids.NodeID, now time.Duration) *Report {
	if r, ok := d.reports[peer]; ok && now-r.at < d.cfg.Timeout {
		return &r.Report
	}
	return nil
}

// WantsReport reports whether Output.Report must be sent to peer.
func (d *Detector) WantsReport(peer ids.NodeID, now time.Duration) bool {
	r := d.report(peer, now)
	return now < d.alertUntil || r != nil && r.Alert
}

// Tick advances the detector. Call it at least five times per Config.Timeout.
func (d *Detector) Tick(in Input) (out Output) {
	if in.View != d.view {
		d.view = in.View
		d.forgetLinks()
	}
	if d.probation.active && in.View != 0 {
		d.endProbation(in.Now) // the others needed this node for a quorum
	}
	d.tickLoad(&in)
	if d.probation.active {
		out.Probe = d.tickProbation(&in)
	} else if in.View != 0 {
		out.Probe = d.tickLinks(&in)
	}
	out.Report = d.ownReport(&in)
	if in.View != 0 {
		out.Verdicts = d.verdicts(&in, &out.Report)
	}
	for _, v := range out.Verdicts {
		d.named[v.Node] = finding{v.Cause, in.Now}
	}
	return out
}

func (d *Detector) ownReport(in *Input) Report {
	r := Report{
		View: in.View, Alert: in.Now < d.alertUntil, Load: d.meter.last, Cause: d.ownCause(), Backlog: in.Backlog,
		Rate: d.reference, Accused: slices.Clone(d.accused), Lagging: slices.Clone(d.lagging),
	}
	r.Load.Sync = max(r.Load.Sync, in.Syncing)
	if d.probation.active {
		r.Cause = d.probation.verdict.Cause
		r.Demoted = true
		r.Lag = d.LearnerLag(d.cfg.Self, in.Now)
	}
	return r
}
