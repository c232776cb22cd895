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

// Every calls fn at the end of each period until ctx ends. Like Sleep, it uses the Go runtime's clock.
func Every(ctx context.Context, period time.Duration, fn func()) {
	for tick := time.Tick(period); ; fn() {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
	}
}
