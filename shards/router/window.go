package router

import (
	"sync/atomic"
	"time"
)

const (
	// windowPeriod is the length of each of the two periods over which a window counts.
	windowPeriod = 250 * time.Millisecond
	// minWindow is the window, in bytes, of a router that has been idle. A link of 5 Mbit/s carries
	// that much within two periods.
	minWindow = 256 << 10
)

// A window estimates how much data may be in flight on all lanes: as much as the groups have
// answered in the current and the previous period. As in the slow start of TCP, that amount doubles
// with each round trip until the link is full, provided that a round trip is shorter than a period.
// Router.mu guards period, current and previous.
type window struct {
	inFlight atomic.Int64 // bytes

	period            int64 // number of the current period
	current, previous int64 // bytes answered in that period, and in the one before
}

func (w *window) advance(now time.Duration) {
	period := int64(now / windowPeriod)
	if period == w.period {
		return
	}
	w.previous = 0
	if period == w.period+1 {
		w.previous = w.current
	}
	w.period = period
	w.current = 0
}

func (w *window) onAnswer(bytes int, now time.Duration) {
	w.advance(now)
	w.inFlight.Add(-int64(bytes))
	w.current += int64(bytes)
}

func (w *window) isFull(now time.Duration) bool {
	w.advance(now)
	return w.inFlight.Load() > max(minWindow, w.current+w.previous)
}

// InFlight counts data for Congested that the caller holds for the foreground lane, until the caller
// calls answered. Neither function blocks.
func (r *Router) InFlight(bytes int) (answered func()) {
	r.window.inFlight.Add(int64(bytes))
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.window.onAnswer(bytes, r.cfg.Monotonic())
	}
}

// Congested reports whether the data in flight may need over half a second at the recent rate. The
// router itself holds nothing back for congestion; a caller that must be able to finish its writes
// quickly does. Congested does not block.
func (r *Router) Congested() bool {
	if r.window.inFlight.Load() <= minWindow {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.window.isFull(r.cfg.Monotonic())
}
