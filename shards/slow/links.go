package slow

import (
	"slices"
	"time"

	"dfs/internal/leaf/ids"
)

const (
	// maxTestedMembers is the largest view whose links are tested, because the cost of a test is
	// quadratic. A view with two members has no second link to compare with.
	minTestedMembers, maxTestedMembers = 3, 16
	// maxTestPause bounds the pause between link tests, in multiples of Config.Timeout.
	maxTestPause = 8
	// recentProbes is the number of probes that determine the typical rate of a link.
	recentProbes = 5
)

// linkTest measures the links to all peers. It sends one probe at a time on each link, and ends
// when every link has returned the probes of the first Config.probeFor. Until then it keeps probing
// the other links, which may at first have been busy with the same writes.
type linkTest struct {
	start time.Duration
	links []*link
}

// link holds the measurements of one link in a test.
type link struct {
	peer    ids.NodeID
	waiting bool          // a probe is outstanding
	done    bool          // the probes of the first Config.probeFor have returned
	sentAt  time.Duration // of the last probe
	times   []time.Duration

	in, out uint64 // the last values of Peer.Received and Report.Received; 0 before the first
	moved   uint64 // bytes that have crossed the link in both directions since the start
	flow    Rate   // of moved, as of the last tick at which a probe was outstanding

	liveness uint64        // the last value of Peer.Liveness
	heardAt  time.Duration // when that last grew
}

func newLinkTest(in *Input) *linkTest {
	t := &linkTest{start: in.Now}
	for _, p := range in.Peers {
		t.links = append(t.links, &link{peer: p.Node, liveness: p.Liveness, heardAt: in.Now})
	}
	return t
}

// link returns the link to peer, or nil. t may be nil.
func (t *linkTest) link(peer ids.NodeID) *link {
	if t != nil {
		if i := slices.IndexFunc(t.links, func(l *link) bool { return l.peer == peer }); i >= 0 {
			return t.links[i]
		}
	}
	return nil
}

// count adds the growth of a byte counter to moved.
func (l *link) count(last *uint64, current uint64) {
	if *last > 0 && current > *last {
		l.moved += current - *last
	}
	*last = current
}

// tick returns the peers to probe now, and whether the test has ended.
func (t *linkTest) tick(cfg *Config, in *Input) (probe []ids.NodeID, ended bool) {
	ended = true
	for _, p := range in.Peers {
		l := t.link(p.Node)
		if l == nil {
			continue
		}
		l.count(&l.in, p.Received)
		if p.Liveness != l.liveness {
			l.liveness = p.Liveness
			l.heardAt = in.Now
		}
		if l.waiting {
			l.flow = rateOf(l.moved, in.Now-t.start)
		} else {
			l.done = in.Now-t.start >= cfg.probeFor()
		}
		ended = ended && l.done
	}
	for _, l := range t.links {
		if !ended && !l.waiting {
			l.waiting = true
			l.sentAt = in.Now
			probe = append(probe, l.peer)
		}
	}
	return probe, ended
}

// best returns the highest rate that the link has shown.
func (l *link) best(cfg *Config) Rate {
	if len(l.times) == 0 {
		return l.flow
	}
	return max(l.flow, rateOf(2*uint64(cfg.ProbeBytes), slices.Min(l.times)))
}

// typical returns the median rate of the recent probes, or 0 if fewer than two have returned. A
// first probe may pass a rate limiter as a burst.
func (l *link) typical(cfg *Config) Rate {
	if len(l.times) < 2 {
		return 0
	}
	recent := slices.Sorted(slices.Values(l.times[max(0, len(l.times)-recentProbes):]))
	return rateOf(2*uint64(cfg.ProbeBytes), recent[len(recent)/2])
}

// slowLinks returns the rate that the given number of links reach, and the peers whose links are
// far slower than that. A peer that is silent is left to failure detection: its replica may hang on
// a disk, and a verdict on the link would break that for all the groups that share it.
func (t *linkTest) slowLinks(cfg *Config, fast int, now time.Duration) (reference Rate, peers []ids.NodeID) {
	var rates []Rate
	for _, l := range t.links {
		rates = append(rates, l.typical(cfg))
	}
	slices.Sort(rates)
	reference = rates[len(rates)-fast]
	// A busy node divides its bandwidth among all of its links.
	factor := Rate(max(slowFactor, 2*len(t.links)))
	for _, l := range t.links {
		if l.best(cfg) < reference/factor && now-l.heardAt < cfg.window() {
			peers = append(peers, l.peer)
		}
	}
	return reference, peers
}

// tickLinks runs a member's link tests, and returns the peers to probe.
func (d *Detector) tickLinks(in *Input) []ids.NodeID {
	if members := len(in.Peers) + 1; members < minTestedMembers || members > maxTestedMembers {
		return nil
	}
	d.lagging = nil
	for _, p := range in.Peers {
		if p.EchoLag > d.cfg.highLag() {
			d.lagging = append(d.lagging, p.Node)
		}
	}
	if d.test == nil && in.Now > d.testEnded+d.cfg.Timeout {
		d.accused = nil
	}
	if d.test == nil && (d.probed || d.lagging != nil && in.Now >= d.testEnded+d.testPause) {
		d.test = newLinkTest(in)
		d.accused = nil
	}
	d.probed = false
	if d.test == nil {
		return nil
	}
	d.alertUntil = max(d.alertUntil, in.Now+d.cfg.Timeout)
	probe, ended := d.test.tick(d.cfg, in)
	if in.Now-d.test.start >= d.cfg.probeFor() {
		d.reference, d.accused = d.test.slowLinks(d.cfg, majority(in)-1, in.Now)
	}
	if ended {
		d.endTest(in.Now)
	}
	return probe
}

// endTest sets the pause before the next test. It doubles while tests follow each other closely.
func (d *Detector) endTest(now time.Duration) {
	if d.test.start > d.testEnded+d.testPause+maxTestPause*d.cfg.Timeout {
		d.testPause = 0
	}
	d.testPause = min(max(2*d.testPause, d.cfg.Timeout/2), maxTestPause*d.cfg.Timeout)
	d.test = nil
	d.testEnded = now
}
