package groups

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/linux/clock"
)

// elapsed returns the time that has passed for the clocks of the machines.
func (c *cluster) elapsed() time.Duration { return c.now() + c.skipped }

// system reads the machine's system clock.
func (m *machine) system() hlc.Timestamp { return epoch + hlc.Timestamp(m.c.elapsed()+m.offset+m.step) }

// physical returns the time for the timestamps of a node or a client.
func (p *process) physical() hlc.Timestamp { return p.clock.Now() }

// startClock continues the clock of the previous process. A client starts a new one.
func (p *process) startClock() {
	if p.id.IsClient() {
		p.clockState = clock.State{}
	}
	p.clock = clock.New(clock.Config{
		System: func() time.Time { return p.system().Time() }, SinceBoot: p.c.elapsed, Boot: strconv.Itoa(p.boots),
	}, p.clockState)
	p.pollClock()
}

// pollClock stores the state of the clock once a second, and makes the clients hear of a change.
func (p *process) pollClock() {
	p.clockState = p.clock.Poll()
	if changes := p.clock.Changes(); changes != p.clockChanges && !p.id.IsClient() {
		p.clockChanges = changes
		p.breakLinks()
	}
	p.after(time.Second, p.pollClock)
}

var errSkew = errs.New(errs.Invalid, "the clocks differ")

// compareClocks is the part of a handshake that concerns clocks. It reports whether they agree.
func (p *process) compareClocks(node *process) bool {
	bound := p.c.engine.MaxSkew
	if bound == 0 {
		return true
	}
	for _, pair := range [][2]*process{{p, node}, {node, p}} {
		if from, to := pair[0], pair[1]; !from.id.IsClient() {
			to.clock.Compare(hlc.FromTime(from.clock.Time()), from.clock.Report(from.connected()), bound)
		}
	}
	return p.clock.Time().Sub(node.clock.Time()).Abs() <= bound
}

// stepClocks sets some system clocks, or all, forward or back for a while. A few steps stay within
// the skew that the cluster allows; others are followed by package clock, or taken for jumps. At
// times the operator accepts the wrong time.
func (s *scenario) stepClocks() {
	machines := slices.Clone(s.machines)
	s.rng.Shuffle(len(machines), func(i, j int) { machines[i], machines[j] = machines[j], machines[i] })
	machines = machines[:pick(s.rng, 1, 1+s.rng.IntN(len(machines)), len(machines))]
	size := pick(s.rng, 0, 1+s.delay(time.Second), clock.MaxStep+s.delay(clock.MaxStep), 24*time.Hour, 24*time.Hour)
	if size == 0 || s.world != nil {
		for _, m := range machines {
			s.adjusted, m.offset = true, s.randomOffset()
			s.note(m.id, "has its clock set to an offset of %v", m.offset)
		}
		return
	}
	step, d := pick(s.rng, size, size, -size), s.delay(pick(s.rng, 10*time.Millisecond, 300*time.Millisecond, time.Second))
	if s.rng.IntN(3) == 0 { // across a reboot, a jump looks like downtime
		s.after(s.delay(d/2), pick(s.rng, s.cutPower, s.cutGroupPower, s.killOne))
	}
	s.stepped = true
	for _, m := range machines {
		s.note(m.id, "has its clock set off by %v for %v", step, d)
		m.step = step
	}
	if s.rng.IntN(4) == 0 {
		s.after(s.delay(d/2), func() { s.acceptClock(machines[0]) })
	}
	s.after(d, func() {
		for _, m := range machines {
			m.step = 0
		}
	})
}

// refusesClock reports whether a message says that an engine has rightly ended a view because of the
// timestamps of a member.
func (c *cluster) refusesClock(message string) bool {
	return (c.stepped || c.skipped > 0) && strings.Contains(message, "is too far ahead of")
}

func (s *scenario) randomOffset() time.Duration {
	return time.Duration(s.rng.Int64N(int64(2*s.skew)+1)) - s.skew
}

// acceptClock is dfs clock accept on a node that has kept its own time.
func (s *scenario) acceptClock(m *machine) {
	p := m.process
	if p == nil || m.id.IsClient() || p.clock.Status().Jump == 0 {
		return
	}
	s.note(m.id, "accepts its system clock: a step of %v", p.clock.Accept())
	for _, peer := range s.nodes {
		p.endpoint.Disconnect(peer, errSkew)
	}
	p.wake()
}

// correctClocks does what the status asks of the operator once the system clocks are right.
func (s *scenario) correctClocks() {
	for _, m := range s.machines {
		if m.step == 0 {
			s.acceptClock(m)
		}
	}
	s.after(time.Second, s.correctClocks)
}
