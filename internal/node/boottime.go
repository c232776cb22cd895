package node

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// sinceBoot is the time since the machine was started; it goes on while the machine sleeps, so a lease does not
// outlast the sleep.
var sinceBoot = (&bootClock{read: readClocks, boot: readBootTime}).now

// bootClock is CLOCK_BOOTTIME without a system call, which an operation would need dozens of: the runtime reads only the wall clock and
// CLOCK_MONOTONIC without one. The latter stands still while the machine sleeps, and when it wakes, the kernel sets the
// wall clock and CLOCK_BOOTTIME forward in one go (timekeeping_inject_sleeptime64). So while the wall clock
// and CLOCK_MONOTONIC agree on how much time has passed, there was no sleep.
type bootClock struct {
	read func() (wall, monotonic time.Duration) // both of one moment
	boot func() time.Duration                   // CLOCK_BOOTTIME
	last atomic.Pointer[clockOffsets]
}

// clockOffsets are how far other clocks are ahead of CLOCK_MONOTONIC.
type clockOffsets struct{ wall, boot time.Duration }

// agree is how far clocks may drift apart before they are compared anew. No machine sleeps for less.
const agree = time.Millisecond

func (c *bootClock) now() time.Duration {
	wall, monotonic := c.read()
	last := c.last.Load()
	if last == nil || (wall-monotonic-last.wall).Abs() >= agree {
		last = c.compare(last)
		_, monotonic = c.read()
	}
	return monotonic + last.boot
}

// compare finds the offsets after a sleep, or after somebody has set the wall clock.
func (c *bootClock) compare(last *clockOffsets) *clockOffsets {
	wall, before := c.read()
	boot := c.boot()
	_, after := c.read()
	for after-before >= agree/4 { // interrupted between
		wall, before = c.read()
		boot = c.boot()
		_, after = c.read()
	}
	next := &clockOffsets{wall: wall - before, boot: boot - before}
	if last != nil && (next.boot-last.boot).Abs() < agree {
		next.boot = last.boot // there was no sleep, and this clock never goes back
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
		panic(err) // it has been there since Linux 2.6.39
	}
	return time.Duration(t.Nano())
}
