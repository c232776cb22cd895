package fusefs

import (
	"log/slog"
	"sync/atomic"

	"golang.org/x/time/rate"
)

// linesPerSecond is both the rate and the burst size of a throttledLog.
const linesPerSecond = 10

// throttledLog rate-limits warnings, so that an application that repeats a failing call cannot fill
// the disk.
type throttledLog struct {
	unthrottled *slog.Logger
	limiter     *rate.Limiter
	dropped     atomic.Int64 // warnings suppressed since the last one that was logged
}

func newThrottledLog(log *slog.Logger) *throttledLog {
	return &throttledLog{unthrottled: log, limiter: rate.NewLimiter(linesPerSecond, linesPerSecond)}
}

// warn logs a warning if the rate allows, with the number of warnings suppressed before it.
func (l *throttledLog) warn(msg string, args ...any) {
	if !l.limiter.Allow() {
		l.dropped.Add(1)
		return
	}
	dropped := l.dropped.Swap(0)
	if dropped > 0 {
		args = append(args, "dropped", dropped)
	}
	l.unthrottled.Warn(msg, args...)
}
