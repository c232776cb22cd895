package sim

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"dfs/internal/fabric/sim"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/namespace"
	"dfs/shards/slow"
)

var slowSeedsFlag = flag.Int("slow-seeds", 1, "number of seeds for each scenario with a slow member")

const (
	slowRing  = 1 << 20
	slowRate  = 160 << 10 // bytes per second, at which a ring takes over ten failure timeouts
	probation = 5 * suspectAfter
)

// slowRun is a world in which the test makes machines slow and watches the demotions.
type slowRun struct {
	*world
	writing bool
	blocked map[*machine]time.Duration // total time for which each writer has waited to submit
}

// runSlow runs a scenario for each seed on a new cluster, and then checks that it converges.
func runSlow(t *testing.T, name string, nodes int, scenario func(r *slowRun)) {
	t.Run(name, func(t *testing.T) {
		for seed := range uint64(*slowSeedsFlag) {
			r := &slowRun{world: sizedWorld(1+1000*seed, nodes), writing: true, blocked: map[*machine]time.Duration{}}
			r.ringBytes, r.segmentSize, r.quiet = slowRing, 1<<20, true
			r.relay = []multicast.Relay{multicast.RelayOff, multicast.RelayAuto, multicast.RelayOn}[seed%3]
			r.relayFrom, r.delays.link = 1000, 50*time.Microsecond
			r.net = sim.New(r.delays.network(r.rng))
			r.check(t, func() {
				for _, m := range r.machines {
					m.start()
				}
				r.finish("view")
				r.wait(suspectAfter)
				scenario(r)
				r.writing = false
				for _, m := range r.machines {
					r.net.SetRate(m.id, 0, 0)
					m.costs.sync, m.costs.record = 0, 0
				}
				r.finish("all nodes to be members")
			})
		}
	})
}

// check runs fn, and fails the test if a checker does.
func (w *world) check(t *testing.T, fn func()) {
	defer func() {
		if p := recover(); p != nil {
			f, ok := p.(failure)
			if !ok {
				panic(p)
			}
			t.Error(report(w, f.text))
		}
	}()
	fn()
}

func (r *slowRun) wait(d time.Duration) { r.runUntil(r.now()+d, nil) }

// write makes m append size bytes at the given interval, or as fast as the ring allows.
func (r *slowRun) write(m *machine, size int, every time.Duration) {
	c, data := newClient(m, 1), make([]byte, size)
	var next func()
	next = func() {
		if r.writing {
			op, began := contents.Append{Ino: c.own}.Encode(), r.now()
			c.send(ids.ShardOf(c.own, dataShards), op, data, nil, func() {
				r.blocked[m] += r.now() - began
				r.after(every, next)
			})
		}
	}
	next()
}

// stream writes records that are large enough to fill the ring without being throttled.
func (r *slowRun) stream(m *machine) { r.write(m, 128<<10, 100*time.Millisecond) }

// expectPrompt checks that an operation of m is durable everywhere without delay.
func (r *slowRun) expectPrompt(m *machine) {
	op, done := namespace.Create{Parent: ids.RootIno, Name: "file", Mode: 0o100644}.Encode(), false
	newClient(m, 2).send(ids.Namespace, op, nil, func() {
		p, _ := m.node.SyncAsync()
		m.wake()
		m.await("sync", p.Ready, func() { done = true })
	}, nil)
	if !r.runUntil(r.now()+heartbeat/4, func() bool { return done }) {
		r.fail("W16: node %d is delayed", m.id)
	}
}

// expectView checks that the view does not change for the given time.
func (r *slowRun) expectView(d time.Duration) {
	v := r.changes.newest
	if r.runUntil(r.now()+d, func() bool { return r.changes.newest.ID != v.ID }) {
		r.fail("W16: members %v became %v", v.Members, r.changes.newest.Members)
	}
}

// expectNamed checks the slow members in the status of the given machines.
func (r *slowRun) expectNamed(machines []*machine, want ...slow.Member) {
	for _, m := range machines {
		s := m.node.StatusNow()
		if !slices.Equal(s.Slow, want) {
			r.fail("W16: node %d names %v as slow, want %v", m.id, s.Slow, want)
		}
		for _, named := range want {
			if _, ok := s.Lag[named.Node]; !ok {
				r.fail("W16: node %d has no lag for node %d", m.id, named.Node)
			}
		}
	}
}

// expectDemotion checks that bad, and only bad, leaves the view in time and then delays no other.
func (r *slowRun) expectDemotion(bad *machine, cause slow.Cause, within time.Duration) {
	v := r.changes.newest
	if !r.runUntil(r.now()+within, func() bool { return len(r.changes.newest.Members) != len(v.Members) }) {
		r.fail("W16: node %d is not demoted after %v", bad.id, within)
	}
	v = r.changes.newest
	if v.Rank(bad.id) >= 0 || len(v.Members) != len(r.machines)-1 {
		r.fail("W16: node %d is slow, but the members are %v", bad.id, v.Members)
	}
	r.wait(2 * suspectAfter)
	r.expectNamed(r.machines, slow.Member{Node: bad.id, Cause: cause, Demoted: true})
	clear(r.blocked)
	for range 3 {
		r.expectView(probation)
		for _, m := range r.machines {
			if m != bad {
				r.expectPrompt(m)
			}
			if r.blocked[m] > 0 {
				r.fail("W16: the writer on node %d was throttled for %v", m.id, r.blocked[m])
			}
		}
	}
}

// expectReturn checks that all nodes are members after the given probation, and stay so.
func (r *slowRun) expectReturn(after time.Duration) {
	r.expectView(after - suspectAfter)
	if !r.runUntil(r.now()+2*probation, func() bool { return len(r.changes.newest.Members) == len(r.machines) }) {
		r.fail("W16: the node has recovered but does not return")
	}
	r.expectView(probation)
	r.expectNamed(r.machines)
}

// W16, G15, SL1, SL4: a node with a slow link is demoted, whichever direction is slow and whichever
// node writes, and returns under load when the link has recovered.
func TestSlowLink(t *testing.T) {
	for _, c := range []struct {
		name               string
		nodes, writer, bad int
		in, out            int64
	}{
		{"downlink", 3, 0, 2, slowRate, 0},
		{"downlink of the leader", 3, 1, 0, slowRate, 0},
		{"uplink of the writer", 3, 0, 0, 0, slowRate},
		{"both directions", 5, 0, 3, slowRate, slowRate},
	} {
		runSlow(t, c.name, c.nodes, func(r *slowRun) {
			bad := r.machines[c.bad]
			r.net.SetRate(bad.id, c.in, c.out)
			r.stream(r.machines[c.writer])
			r.expectDemotion(bad, slow.Link, 3*suspectAfter)
			r.net.SetRate(bad.id, 0, 0)
			r.expectReturn(probation)
		})
	}
}

// W16, SL1: if only the path between two nodes is slow, the one that is not writing leaves.
func TestSlowPath(t *testing.T) {
	runSlow(t, "one way", 3, func(r *slowRun) {
		r.net.SetPathRate(3, 2, slowRate)
		r.write(r.machines[2], 64<<10, 50*time.Millisecond)
		r.runUntil(r.now()+3*suspectAfter, func() bool { return len(r.changes.newest.Members) < 3 })
		if v := r.changes.newest; len(v.Members) != 2 || v.Rank(2) >= 0 {
			r.fail("W16: the members are %v", v.Members)
		}
		r.expectView(probation - suspectAfter)
		r.net.SetPathRate(3, 2, 0)
	})
}

// W16, G15, SL1, SL4: a node with a slow disk or CPU is demoted. A relapse doubles its probation.
func TestSlowMachine(t *testing.T) {
	for _, c := range []struct {
		cause slow.Cause
		costs costs
	}{
		{slow.Disk, costs{sync: suspectAfter / 4}},
		{slow.CPU, costs{record: 15 * time.Millisecond}},
	} {
		runSlow(t, c.cause.String(), 3, func(r *slowRun) {
			bad := r.machines[1]
			r.write(r.machines[0], 100, 20*time.Millisecond)
			for relapses := range 2 {
				bad.costs = c.costs
				r.expectDemotion(bad, c.cause, 5*suspectAfter)
				bad.costs.sync, bad.costs.record = 0, 0
				r.expectReturn(probation << relapses)
			}
		})
	}
}

// W16, SL2: no member of a uniformly slow cluster is named or demoted, even if only some of them
// send or store the data.
func TestUniformlySlow(t *testing.T) {
	for _, c := range []struct{ nodes, writers int }{{3, 1}, {3, 3}, {5, 1}} {
		runSlow(t, fmt.Sprintf("links %v", c), c.nodes, func(r *slowRun) {
			for i, m := range r.machines {
				r.net.SetRate(m.id, 2*slowRate, 2*slowRate)
				if i < c.writers {
					r.stream(m)
				}
			}
			r.expectView(40 * suspectAfter)
			r.expectNamed(r.machines)
		})
	}
	runSlow(t, "disks and CPUs", 3, func(r *slowRun) {
		for _, m := range r.machines {
			m.costs = costs{sync: suspectAfter / 4, record: 15 * time.Millisecond}
		}
		r.write(r.machines[0], 100, 20*time.Millisecond)
		r.expectView(20 * suspectAfter)
		r.expectNamed(r.machines)
	})
}

// W16, SL3: pauses and slow syncs that do not last demote no member.
func TestTransientDelays(t *testing.T) {
	runSlow(t, "pauses", 3, func(r *slowRun) {
		r.stream(r.machines[0])
		for i := range 6 {
			r.machines[i%3].pausedUntil = r.now() + suspectAfter*6/10
			r.expectView(2*suspectAfter + time.Duration(i)*heartbeat/3)
		}
		r.expectNamed(r.machines)
	})
	runSlow(t, "syncs", 3, func(r *slowRun) {
		r.write(r.machines[0], 100, 20*time.Millisecond)
		for range 2 {
			r.machines[2].hungUntil = r.now() + 6*suspectAfter
			r.expectView(5 * suspectAfter)
			if lag := r.machines[1].node.StatusNow().Lag; lag[3] < 4*suspectAfter || lag[1] > 0 {
				r.fail("W16: the lags are %v while the disk of node 3 hangs", lag)
			}
			r.expectView(3 * suspectAfter)
		}
		r.expectNamed(r.machines)
	})
}

// W16, G15: a slow member that the view needs is named but stays, and a learner returns as soon as
// it is needed.
func TestSlowMemberIsNeeded(t *testing.T) {
	runSlow(t, "for a quorum", 3, func(r *slowRun) {
		bad, other := r.machines[2], r.machines[1]
		r.write(r.machines[0], 100, 20*time.Millisecond)
		bad.costs.sync = suspectAfter / 4
		r.expectDemotion(bad, slow.Disk, 5*suspectAfter)
		other.crash(false)
		if !r.runUntil(r.now()+2*suspectAfter, func() bool { return r.changes.newest.Rank(bad.id) >= 0 }) {
			r.fail("W16: the learner does not replace the crashed member")
		}
		r.expectView(10 * suspectAfter)
		r.expectNamed([]*machine{r.machines[0], bad}, slow.Member{Node: bad.id, Cause: slow.Disk})
		other.start()
	})
}
