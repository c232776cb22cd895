package sched

import (
	"testing"
	"time"
)

// machine simulates the three clocks. The monotonic one stops during a suspend.
type machine struct {
	wall, monotonic, boot time.Duration
	asked                 int // reads of the boot clock
}

func (m *machine) run(d time.Duration) {
	m.wall, m.monotonic, m.boot = m.wall+d, m.monotonic+d, m.boot+d
}
func (m *machine) sleep(d time.Duration) { m.wall, m.boot = m.wall+d, m.boot+d }

func (m *machine) clock() *bootClock {
	return &bootClock{
		read: func() (time.Duration, time.Duration) { return m.wall, m.monotonic },
		boot: func() time.Duration { m.asked++; return m.boot },
	}
}

func TestBootClockAdvancesDuringSuspend(t *testing.T) {
	m := &machine{wall: 1e18, monotonic: 5 * time.Second, boot: time.Hour}
	c := m.clock()
	check := func(what string, asked int) {
		t.Helper()
		if got := c.now(); got != m.boot {
			t.Errorf("%s: got %v, want %v", what, got, m.boot)
		}
		if m.asked != asked {
			t.Errorf("%s: %d reads of CLOCK_BOOTTIME, want %d", what, m.asked, asked)
		}
	}
	check("at first", 1)
	m.run(time.Minute)
	check("a minute later", 1)
	m.sleep(10 * time.Millisecond)
	check("after a sleep", 2)
	m.run(time.Second)
	check("a second later", 2)
}

func TestBootClockDoesNotFollowTheWallClock(t *testing.T) {
	m := &machine{wall: 1e18, boot: time.Hour}
	c := m.clock()
	before := c.now()
	for _, step := range []time.Duration{-time.Hour, time.Hour, time.Microsecond} {
		m.wall += step
		m.boot += 50 * time.Microsecond // measurement jitter
		if got := c.now(); got != before {
			t.Errorf("a wall clock step of %v moved the boot clock from %v to %v", step, before, got)
		}
	}
}

func TestBootClockMatchesKernel(t *testing.T) {
	before := readBootTime()
	got := SinceBoot()
	if after := readBootTime(); got < before-clockTolerance || got > after+clockTolerance {
		t.Errorf("got %v, want between %v and %v", got, before, after)
	}
}

func BenchmarkSinceBoot(b *testing.B) {
	for b.Loop() {
		SinceBoot()
	}
}
