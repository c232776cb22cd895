package clock

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/hlc"
)

const day = 24 * time.Hour

// A machine has a system clock that is off by wrong.
type machine struct {
	*Clock
	t      *testing.T
	real   time.Time
	wrong  time.Duration
	uptime time.Duration
	boots  int
}

func newMachine(t *testing.T) *machine {
	m := &machine{t: t, real: time.Date(2026, 11, 22, 10, 42, 0, 0, time.UTC)}
	m.start(State{})
	m.run(time.Hour)
	return m
}

func (m *machine) start(s State) {
	m.Clock = New(Config{
		System: func() time.Time { return m.real.Add(m.wrong) }, SinceBoot: func() time.Duration { return m.uptime },
		Boot: fmt.Sprint(m.boots),
	}, s)
}

func (m *machine) run(d time.Duration) {
	m.real, m.uptime = m.real.Add(d), m.uptime+d
	m.Poll()
}

func (m *machine) reboot(downtime, wrong time.Duration) {
	s := m.Poll()
	m.real, m.wrong, m.uptime, m.boots = m.real.Add(downtime), wrong, time.Minute, m.boots+1
	m.start(s)
}

func (m *machine) at(d time.Duration) hlc.Timestamp { return hlc.FromTime(m.real.Add(d)) }

// expect checks by how much Now is off, and that the problem contains a text, or that there is none.
func (m *machine) expect(off time.Duration, problem string) {
	m.t.Helper()
	if got := time.Duration(m.Now() - m.at(0)); got != off {
		m.t.Errorf("Now is off by %v, want %v", got, off)
	}
	if got := m.Status().Problem; !strings.Contains(got, problem) || problem == "" && got != "" {
		m.t.Errorf("the problem is %q, want %q", got, problem)
	}
}

func (m *machine) expectCheck(t hlc.Timestamp, relative, ok bool) {
	m.t.Helper()
	if err := m.Check(t, relative); (err == nil) != ok {
		m.t.Errorf("Check(%v, %v) at %v = %v", t, relative, m.real, err)
	}
}

// CK1, CK2, CK3: a jump changes nothing, even if the process restarts meanwhile.
func TestJump(t *testing.T) {
	for jump, problem := range map[time.Duration]string{day: "forward by 1d", -time.Minute: "back by 1m"} {
		m := newMachine(t)
		m.wrong = jump
		m.run(10 * time.Minute)
		m.expect(0, problem)
		m.start(m.Poll())
		m.expect(0, problem)
		if m.Expiry() != m.at(0) {
			t.Errorf("history ages by %v at %v", m.Expiry(), m.real)
		}
		m.expectCheck(m.at(jump-10*time.Minute), false, false) // what date printed after the jump
		m.expectCheck(m.at(-time.Hour), false, true)
		m.expectCheck(m.at(-time.Minute), true, true)
		m.expectCheck(m.at(-time.Hour), true, false)
		m.wrong = 0
		m.expect(0, "")
		m.expectCheck(m.at(-time.Minute), false, true)
	}
}

func TestSmallSteps(t *testing.T) {
	m := newMachine(t)
	for range 3 {
		m.wrong += 4 * time.Second
		m.run(time.Hour)
		m.expect(m.wrong, "")
	}
	for range 3 { // in quick succession
		m.wrong += 4 * time.Second
		m.run(time.Second)
	}
	m.expect(12*time.Second, "forward by 12s")
}

// CK1: a machine that was paused follows its system clock once a serving node agrees with it.
func TestPause(t *testing.T) {
	m := newMachine(t)
	m.real = m.real.Add(time.Hour)
	m.Compare(m.at(0), Report{}, time.Second)
	m.Compare(m.at(day), Report{Trusted: true}, time.Second)
	m.expect(-time.Hour, "forward by 1h")
	m.Compare(m.at(0), Report{Trusted: true}, time.Second)
	m.expect(0, "")
}

// CK3: what happened between a pause and Accept has timestamps that are too early.
func TestAccept(t *testing.T) {
	m, peer := newMachine(t), newMachine(t)
	m.real, peer.real = m.real.Add(day), peer.real.Add(day)
	if step := m.Accept(); step != day || m.Expiry() != m.at(0) || m.Changes() == 0 {
		t.Errorf("step %v, expiry %v, %d changes", step, m.Expiry(), m.Changes())
	}
	peer.Compare(m.at(0), m.Report(false), time.Second)
	for _, m := range []*machine{m, peer} {
		m.run(time.Hour)
		m.expect(0, "")
		m.expectCheck(m.at(-2*time.Hour), false, false)
		m.expectCheck(m.at(-time.Minute), false, true)
	}
}

// CK2, CK3: a cluster boots with clocks that are a day ahead, and they are corrected later.
func TestBootAhead(t *testing.T) {
	for name, correct := range map[string]func(*machine){
		"reboot": func(m *machine) { m.reboot(0, 0) },
		"accept": func(m *machine) { m.wrong = 0; m.Accept() },
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			before := m.at(-time.Second)
			m.reboot(0, day)
			m.run(time.Minute)
			m.expect(day, "")
			if aged := time.Duration(m.Expiry() - m.at(0)); aged != 3*time.Minute {
				t.Errorf("history has aged by %v too much", aged)
			}
			used, during := m.Now(), m.at(-time.Second)
			correct(m)
			m.Reach(used)
			m.expect(day, "1d ahead")
			m.run(day)
			m.start(m.Poll())
			m.expect(day/2, "12h ahead")
			m.expectCheck(m.at(-time.Hour), true, false)
			m.expectCheck(m.at(-day-2*time.Minute), true, true)

			joined := newMachine(t)
			joined.run(m.real.Sub(joined.real))
			joined.Compare(m.at(0), m.Report(true), time.Second)
			joined.expect(day/2, "12h ahead")
			for _, m := range []*machine{m, joined} {
				m.run(day + time.Hour)
				m.expect(0, "")
				m.expectCheck(before, false, true)
				m.expectCheck(during, false, false)
				m.expectCheck(m.at(-2*time.Hour), false, false)
				m.expectCheck(m.at(-time.Minute), false, true)
			}
		})
	}
}

// CK3: the clock stays ahead across further reboots, however long they take, or gains at each.
func TestAheadAcrossReboots(t *testing.T) {
	for name, c := range map[string]struct {
		reboots        int
		downtime, gain time.Duration
	}{
		"short": {1, time.Minute, 0}, "long": {1, 2 * day, 0}, "gaining": {2, 0, day}, "many": {2 * maxPeriods, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.reboot(time.Minute, 0) // too short to be the cause
			m.run(time.Hour)
			before := m.at(-time.Second)
			m.reboot(0, day)
			m.run(time.Hour)
			during := m.at(-time.Minute)
			for range c.reboots {
				m.reboot(c.downtime, m.wrong+c.gain)
				m.run(time.Minute)
			}
			used := m.Now()
			m.reboot(0, 0)
			m.Reach(used)
			m.expectCheck(during, false, false)
			m.run(7 * day)
			m.expectCheck(during, false, false)
			m.expectCheck(before, false, c.reboots < maxPeriods)
			m.expectCheck(m.at(-time.Minute), false, true)
		})
	}
}

// CK1: a machine boots with a time that cannot be right, and its clock is set soon after.
func TestBootImplausible(t *testing.T) {
	for _, wrong := range []time.Duration{-20 * 365 * day, 20 * 365 * day} {
		m := newMachine(t)
		used := m.Now()
		m.reboot(time.Hour, wrong)
		m.Reach(used)
		if m.Now() != used || m.Expiry() > used || m.Status().Problem == "" {
			t.Errorf("time %v and expiry %v after %v: %+v", m.Now(), m.Expiry(), used, m.Status())
		}
		m.run(time.Minute)
		m.wrong = 0
		m.run(time.Second)
		m.expect(0, "")
		m.expectCheck(used-1, false, true)
		m.expectCheck(used+1, false, false)
	}
}

func TestExpiryCatchesUp(t *testing.T) {
	m := newMachine(t)
	m.reboot(3*day, 0)
	m.run(day / 2)
	if got := m.Status().Deferred; got != 3*day/2 {
		t.Errorf("expiry is %v late", got)
	}
	if m.run(day / 2); m.Expiry() != m.at(0) {
		t.Errorf("expiry is at %v at %v", m.Expiry(), m.real)
	}
}
