package node

import (
	"testing"
	"time"
)

// machine has clocks that a test sets; monotonic stands still while it sleeps.
type machine struct {
	wall, monotonic, boot time.Duration
	asked                 int // for boot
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

func TestBootClockGoesOnWhileTheMachineSleeps(t *testing.T) {
	m := &machine{wall: 1e18, monotonic: 5 * time.Second, boot: time.Hour}
	c := m.clock()
	check := func(what string, asked int) {
		t.Helper()
		if got := c.now(); got != m.boot {
			t.Errorf("%s: %v since the start, want %v", what, got, m.boot)
		}
		if m.asked != asked {
			t.Errorf("%s: the kernel was asked %d times, want %d", what, m.asked, asked)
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
		m.boot += 50 * time.Microsecond // what passes between two readings
		if got := c.now(); got != before {
			t.Errorf("the wall clock was set by %v, and %v since the start became %v", step, before, got)
		}
	}
}

func TestBootClockIsTheKernels(t *testing.T) {
	before := readBootTime()
	got := sinceBoot()
	if after := readBootTime(); got < before-agree || got > after+agree {
		t.Errorf("%v since the start, the kernel says %v to %v", got, before, after)
	}
}

func BenchmarkSinceBoot(b *testing.B) {
	for b.Loop() {
		sinceBoot()
	}
}
