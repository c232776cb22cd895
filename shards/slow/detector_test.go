package slow

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/ids"
)

const (
	timeout   = 2 * time.Second
	tick      = timeout / 8
	probeSize = 256 << 10
	fast      = Rate(1 << 30)
	crawl     = Rate(1 << 20)
)

// node is a detector and the conditions under which it runs.
type node struct {
	*Detector
	id       ids.NodeID
	learner  bool
	rate     Rate          // of its link
	lag      time.Duration // of its echoes
	sync     time.Duration // one finishes in each tick, unless this is 0
	busy     time.Duration // per tick
	logged   uint64        // per tick
	backlog  uint64
	caughtUp bool // as a learner, in each tick
	hung     bool // it neither ticks nor answers probes
	ticks    uint64
}

// cluster connects detectors without delay, except for the probes.
type cluster struct {
	now             time.Duration
	nodes           []*node
	replies         []reply
	verdicts        []Verdict
	reports, probes int
}

type reply struct {
	from, to   *node
	sentAt, at time.Duration
}

func newCluster(size int) *cluster {
	c := &cluster{}
	for i := range size {
		id := ids.NodeID(i + 1)
		c.nodes = append(c.nodes, &node{
			Detector: New(Config{Self: id, Timeout: timeout, ProbeBytes: probeSize}, 0),
			id:       id, rate: fast, sync: time.Millisecond, busy: tick / 100,
		})
	}
	return c
}

func (c *cluster) run(d time.Duration) {
	for range d / tick {
		c.now += tick
		c.replies = slices.DeleteFunc(c.replies, func(r reply) bool {
			if r.at <= c.now {
				r.to.OnProbeReply(r.from.id, r.sentAt, r.at)
			}
			return r.at <= c.now
		})
		for _, n := range c.nodes {
			if !n.hung {
				n.ticks++
				c.tick(n)
			}
		}
	}
}

func (c *cluster) tick(n *node) {
	if n.sync > 0 {
		n.OnSync(n.sync)
	}
	if n.caughtUp {
		n.OnCaughtUp(c.now)
	}
	n.OnBusy(n.busy, n.logged)
	in := Input{Now: c.now, View: 1, Backlog: n.backlog}
	if n.learner {
		in.View = 0
	}
	for _, p := range c.nodes {
		if p != n && !p.learner {
			in.Peers = append(in.Peers, Peer{Node: p.id, EchoLag: max(n.lag, p.lag), Liveness: p.ticks})
		}
	}
	out := n.Tick(in)
	c.verdicts = append(c.verdicts, out.Verdicts...)
	for _, p := range c.nodes {
		if p != n && n.WantsReport(p.id, c.now) {
			p.OnReport(n.id, out.Report, c.now)
			c.reports++
		}
		if slices.Contains(out.Probe, p.id) && !p.hung {
			p.OnProbe(c.now)
			took := 2 * probeSize * time.Second / time.Duration(min(n.rate, p.rate))
			c.replies = append(c.replies, reply{p, n, c.now, c.now + took})
			c.probes++
		}
	}
}

func (c *cluster) checkNamed(t *testing.T, want ...Member) {
	t.Helper()
	for _, n := range c.nodes {
		if got := n.Slow(c.now); !slices.Equal(got, want) {
			t.Errorf("node %d names %v, want %v", n.id, got, want)
		}
	}
	if want == nil && c.verdicts != nil {
		t.Errorf("verdicts: %v", c.verdicts)
	}
}

var faults = map[Cause]func(*node){
	Link: func(n *node) { n.rate, n.lag = crawl, time.Second },
	Disk: func(n *node) { n.sync = tick },
	CPU:  func(n *node) { n.busy = tick * 9 / 10 },
}

// SL1, SL2, SL3: a fault names a member if it lasts and the others do not have it.
func TestNaming(t *testing.T) {
	for cause, inject := range faults {
		t.Run(cause.String(), func(t *testing.T) {
			for _, size := range []int{3, 4, 5} {
				c := newCluster(size)
				inject(c.nodes[1])
				c.run(3 * timeout)
				c.checkNamed(t, Member{Node: 2, Cause: cause})

				c = newCluster(size)
				for _, n := range c.nodes {
					inject(n)
				}
				c.run(30 * timeout)
				c.checkNamed(t)

				c = newCluster(size)
				healthy := *c.nodes[1]
				for range 10 {
					inject(c.nodes[1])
					c.run(timeout / 2)
					*c.nodes[1] = healthy
					c.run(2 * timeout)
				}
				c.checkNamed(t)
			}
		})
	}
}

// SL1: a difference names no member if it is moderate, brief, harmless or explained by the load.
func TestDifferentButNotSlow(t *testing.T) {
	for name, change := range map[string]func(c *cluster){
		"link":      func(c *cluster) { c.nodes[0].rate, c.nodes[0].lag = fast/4, time.Second },
		"hung":      func(c *cluster) { c.nodes[0].hung, c.nodes[0].lag = true, time.Second },
		"fast disk": func(c *cluster) { c.nodes[0].sync = 50 * time.Millisecond },
		"more data": func(c *cluster) { c.nodes[0].sync, c.nodes[0].logged = tick, 100<<20 },
		"link that does not lag": func(c *cluster) {
			c.nodes[0].rate = crawl
			c.run(timeout)
			c.nodes[1].OnProbe(c.now)
		},
		"one slow probe": func(c *cluster) {
			c.run(timeout)
			c.nodes[0].rate, c.nodes[0].lag = crawl, time.Second
			c.run(2 * tick)
			c.nodes[0].rate = fast
		},
		"three slow windows": func(c *cluster) {
			c.nodes[0].sync = tick
			c.run(3 * timeout / 2)
			c.nodes[0].sync = time.Millisecond
		},
		"one fast peer of four": func(c *cluster) {
			for _, n := range c.nodes[1:] {
				n.sync = tick
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(5)
			change(c)
			c.run(10 * timeout)
			c.checkNamed(t)
		})
	}
}

// SL1: a member that is short of CPU time answers probes and finishes syncs late too.
func TestSlowCPUIsNotMistaken(t *testing.T) {
	c := newCluster(3)
	for _, inject := range faults {
		inject(c.nodes[0])
	}
	c.run(3 * timeout)
	if len(c.verdicts) == 0 || slices.ContainsFunc(c.verdicts, func(v Verdict) bool { return v.Cause != CPU }) {
		t.Errorf("SL1: verdicts: %v", c.verdicts)
	}
}

// SL5: healthy members are silent, and fruitless tests back off.
func TestCost(t *testing.T) {
	c := newCluster(3)
	if c.run(10 * timeout); c.reports+c.probes > 0 {
		t.Errorf("SL5: %d reports and %d probes without a symptom", c.reports, c.probes)
	}
	c.nodes[0].lag = time.Second
	c.run(5 * timeout)
	first := c.probes
	c.run(20 * timeout)
	c.probes = 0
	if c.run(2 * maxTestPause * timeout); c.probes > first {
		t.Errorf("SL5: %d probes in the first 10 s, but later %d in 32 s", first, c.probes)
	}
	c.nodes[0].lag = 0
	c.run(3 * timeout)
	c.reports, c.probes = 0, 0
	if c.run(10 * timeout); c.reports+c.probes > 0 {
		t.Errorf("SL5: %d reports and %d probes after the symptom", c.reports, c.probes)
	}
}

// probationOf demotes the first node, and returns how long it stays demoted, up to limit.
func (c *cluster) probationOf(cause Cause, limit time.Duration) time.Duration {
	n, start := c.nodes[0], c.now
	n.learner = true
	n.Demote(Verdict{Node: n.id, Cause: cause, Rate: fast}, c.now)
	for n.Demoted(n.id) && c.now-start < limit {
		c.run(tick)
	}
	return c.now - start
}

// SL4: a learner returns only on evidence.
func TestProbation(t *testing.T) {
	const limit = 10 * minProbation * timeout
	for _, test := range []struct {
		name    string
		cause   Cause
		change  func(*node)
		returns bool
	}{
		{"slow link, behind", Link, func(n *node) { n.rate = crawl }, false},
		{"slow link, caught up", Link, func(n *node) { n.rate, n.caughtUp = crawl, true }, true},
		{"slow link, backlog", Link, func(n *node) { n.rate, n.caughtUp, n.backlog = crawl, true, 1<<20 }, false},
		{"fast link, behind", Link, func(n *node) { n.backlog = 1 << 20 }, true},
		{"slow disk", Disk, faults[Disk], false},
		{"slow CPU", CPU, faults[CPU], false},
		{"CPU busy catching up", CPU, func(n *node) { n.busy, n.logged = tick, 100<<20 }, true},
	} {
		c := newCluster(3)
		test.change(c.nodes[0])
		took := c.probationOf(test.cause, limit)
		if took < minProbation*timeout || (took < limit) != test.returns {
			t.Errorf("SL4: %s: probation took %v", test.name, took)
		}
		if !test.returns {
			c.checkNamed(t, Member{Node: 1, Cause: test.cause, Demoted: true})
		}
	}
}

// SL4: probation doubles with each relapse, up to a limit, and relapses are eventually forgotten.
func TestBackoff(t *testing.T) {
	c := newCluster(3)
	for _, want := range []time.Duration{5, 10, 20, 40, 80, 160, 320, 320} {
		if took := c.probationOf(Disk, time.Hour); took != want*timeout {
			t.Errorf("SL4: probation took %v, want %v", took, want*timeout)
		}
	}
	c.run((maxProbation + 1) * timeout)
	if took := c.probationOf(Disk, time.Hour); took != minProbation*timeout {
		t.Errorf("SL4: probation took %v long after the last", took)
	}
}

func TestHistory(t *testing.T) {
	var h History
	for i := range 3 * maxLagSamples {
		h.Add(uint64(i/2), time.Duration(i))
	}
	const last, now = 3*maxLagSamples/2 - 1, 3 * maxLagSamples
	for reached, want := range map[uint64]time.Duration{last + 1: 0, last: 0, last - 1: 2, last - 10: 20, 0: 2048} {
		if got := h.Lag(reached, now); got != want {
			t.Errorf("Lag(%d) = %d, want %d", reached, got, want)
		}
	}
}

// SL1: a link is found although the others were busy when the test began, even if its own probe
// takes long to return.
func TestReferenceIsRefreshed(t *testing.T) {
	c := newCluster(3)
	c.nodes[0].rate, c.nodes[0].lag = crawl/100, time.Second
	c.nodes[1].rate = crawl / 2
	c.run(timeout)
	c.nodes[1].rate = fast
	c.run(2 * timeout)
	c.checkNamed(t, Member{Node: 1, Cause: Link})
}
