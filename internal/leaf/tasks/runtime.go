package tasks

import (
	"context"
	"time"
)

// Sleep blocks for d, and returns false if ctx ends first. It uses the Go runtime's clock, so code that
// a simulator runs must call Scheduler.Sleep instead.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Aligned returns how long a periodic task should sleep: about period, or less if that makes it wake
// together with the other tasks. Waking a process costs far more than what most tasks do when it is idle.
//
// The sleep ends on a multiple of period, or of a second if period is longer, by the system clock. So
// the processes of a cluster, which send each other heartbeats, wake together too. Only the savings depend on
// that clock: the result is positive, and exceeds period by at most a 32nd.
func Aligned(period time.Duration) time.Duration {
	unit := min(period, time.Second)
	early := unit / 32 // a task that has woken this much too early does not wake again at once
	return period + early - time.Duration(uint64(time.Now().Add(period+early).UnixNano())%uint64(unit))
}

// Every calls fn once in each period until ctx ends; see Aligned. Like Sleep, it uses the Go runtime's clock.
func Every(ctx context.Context, period time.Duration, fn func()) {
	for timer := time.NewTimer(Aligned(period)); ; timer.Reset(Aligned(period)) {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
			fn()
		}
	}
}
