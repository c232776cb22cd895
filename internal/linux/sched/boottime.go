package sched

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// SinceBoot returns the time since boot. It includes time spent suspended, so leases expire during
// a suspend.
func SinceBoot() time.Duration { return systemClock.now() }

var systemClock = bootClock{read: readClocks, boot: readBootTime}

// bootClock emulates CLOCK_BOOTTIME without system calls, since one operation reads the clock
// dozens of times.
//
// The Go runtime reads only the wall clock and CLOCK_MONOTONIC through the vDSO. CLOCK_MONOTONIC
// stops during a suspend; on resume the kernel advances the wall clock and CLOCK_BOOTTIME together
// (timekeeping_inject_sleeptime64). So as long as the offset between the wall clock and
// CLOCK_MONOTONIC is unchanged, there was no suspend.
type bootClock struct {
	read func() (wall, monotonic time.Duration) // samples both clocks together
	boot func() time.Duration                   // CLOCK_BOOTTIME
	last atomic.Pointer[clockOffsets]
}

// clockOffsets holds the offsets of the other clocks from CLOCK_MONOTONIC.
type clockOffsets struct{ wall, boot time.Duration }

// clockTolerance is the drift that triggers recalibration. It is shorter than any suspend.
const clockTolerance = time.Millisecond

func (c *bootClock) now() time.Duration {
	wall, monotonic := c.read()
	last := c.last.Load()
	if last == nil || (wall-monotonic-last.wall).Abs() >= clockTolerance {
		last = c.recalibrate(last)
		_, monotonic = c.read()
	}
	return monotonic + last.boot
}

// recalibrate measures the offsets after a suspend or a step of the wall clock.
func (c *bootClock) recalibrate(last *clockOffsets) *clockOffsets {
	wall, before := c.read()
	boot := c.boot()
	_, after := c.read()
	for after-before >= clockTolerance/4 { // preempted between the readings
		wall, before = c.read()
		boot = c.boot()
		_, after = c.read()
	}
	next := &clockOffsets{wall: wall - before, boot: boot - before}
	if last != nil && (next.boot-last.boot).Abs() < clockTolerance {
		next.boot = last.boot // no suspend: keep the offset, so that time never goes back
	}
	c.last.Store(next)
	return next
}

var started = time.Now()

func readClocks() (wall, monotonic time.Duration) {
	now := time.Now()
	return time.Duration(now.UnixNano()), now.Sub(started)
}

func readBootTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &t); err != nil {
		panic(err) // available since Linux 2.6.39
	}
	return time.Duration(t.Nano())
}
