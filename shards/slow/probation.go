package slow

import (
	"slices"
	"time"

	"dfs/internal/leaf/ids"
)

// The shortest and the longest probation, in multiples of Config.Timeout.
const minProbation, maxProbation = 5, 320

// probation is the state of this node as a learner.
type probation struct {
	active  bool
	verdict Verdict
	length  time.Duration // 0 before the first demotion
	ended   time.Duration // when the last probation ended

	keptUpSince time.Duration
	caughtUpTo  time.Duration // the log has everything that the members had at this time
	linksPassed bool          // the result of the last link test
}

// Demote starts this node's probation because of v.
func (d *Detector) Demote(v Verdict, now time.Duration) {
	p := &d.probation
	if p.active {
		return
	}
	if now-p.ended > maxProbation*d.cfg.Timeout {
		p.length = 0
	}
	length := min(max(2*p.length, minProbation*d.cfg.Timeout), maxProbation*d.cfg.Timeout)
	*p = probation{active: true, verdict: v, length: length, keptUpSince: now, caughtUpTo: now}
	d.testEnded = now // the links need time to reconnect
	d.forgetLinks()
}

// OnCaughtUp records that the local log durably holds everything that a member had at time asOf.
func (d *Detector) OnCaughtUp(asOf time.Duration) {
	d.probation.caughtUpTo = max(d.probation.caughtUpTo, asOf)
}

// Demoted reports whether node, which may be this one, is known to be on probation.
func (d *Detector) Demoted(node ids.NodeID) bool {
	if node == d.cfg.Self {
		return d.probation.active
	}
	return d.reports[node].Demoted
}

// LearnerLag returns how far a node that is on probation trails the log.
func (d *Detector) LearnerLag(node ids.NodeID, now time.Duration) time.Duration {
	if node == d.cfg.Self {
		return now - d.probation.caughtUpTo
	}
	return d.reports[node].Lag
}

func (d *Detector) endProbation(now time.Duration) {
	d.probation.active = false
	d.probation.ended = now
	d.slowCPU = 0
	d.slowDisk = 0
	delete(d.named, d.cfg.Self)
	d.forgetLinks()
}

// tickProbation ends the probation if this node has kept up throughout, and returns the peers to
// probe.
//
// Trailing the log is not enough to fail: fetching is slower than multicast, so a healthy node
// cannot keep up with writers that are not throttled for it. Trailing closely is not enough to pass
// either, if the node would send a backlog over its slow link as soon as it is back.
func (d *Detector) tickProbation(in *Input) (probe []ids.NodeID) {
	p := &d.probation
	d.alertUntil = in.Now + d.cfg.Timeout
	behind := in.Now-p.caughtUpTo > d.cfg.Timeout/2 || in.Backlog > uint64(d.cfg.ProbeBytes)
	inDoubt := behind && p.verdict.Cause == Link
	if inDoubt && d.test == nil && in.Now >= d.testEnded+2*d.cfg.Timeout {
		d.test = newLinkTest(in)
	}
	if d.test != nil {
		var ended bool
		probe, ended = d.test.tick(d.cfg, in)
		if ended {
			p.linksPassed = len(d.test.links) > 0 && !slices.ContainsFunc(d.test.links, func(l *link) bool {
				return l.best(d.cfg) < p.verdict.Rate/recoveredFactor
			})
			d.test = nil
			d.testEnded = in.Now
		}
	}
	if inDoubt && !p.linksPassed || d.slowCPU > 0 || d.slowDisk > 0 {
		p.keptUpSince = in.Now
	}
	if in.Now-p.keptUpSince >= p.length {
		d.endProbation(in.Now)
	}
	return probe
}
