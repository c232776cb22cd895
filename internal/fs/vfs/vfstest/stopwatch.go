package vfstest

import (
	"sync"
	"time"
)

// A stopwatch is a monotonic clock that can stand still and jump. The zero value stands at 0.
type stopwatch struct {
	mu      sync.Mutex
	elapsed time.Duration // without the time since started
	started time.Time     // zero while the clock stands still
}

func (w *stopwatch) now() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.started.IsZero() {
		return w.elapsed
	}
	return w.elapsed + time.Since(w.started)
}

func (w *stopwatch) start() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.started.IsZero() {
		w.started = time.Now()
	}
}

// stop must follow start.
func (w *stopwatch) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.elapsed += time.Since(w.started)
	w.started = time.Time{}
}

func (w *stopwatch) advance(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.elapsed += d
}
