package conn

import (
	"sync/atomic"
	"time"
)

// slowDiskDetector detects that requests which need no other node are waiting for the disk. It
// accumulates the time that they take beyond handoffCost, the cost of detaching. A fast disk stays
// below that cost.
type slowDiskDetector struct {
	excess atomic.Int64         // nanoseconds
	forced atomic.Pointer[bool] // see AssumeSlowDisk
}

const (
	handoffCost   = 100 * time.Microsecond
	slowThreshold = time.Millisecond
	maxExcess     = 10 * time.Millisecond // decays within a few hundred fast requests
)

// observe records the duration of a request.
func (s *slowDiskDetector) observe(d time.Duration) {
	s.excess.Store(max(0, min(s.excess.Load()+int64(d-handoffCost), int64(maxExcess)))) // lost updates are harmless
}

// isSlow reports whether the next request should be served detached.
func (s *slowDiskDetector) isSlow() bool {
	if slow := s.forced.Load(); slow != nil {
		return *slow
	}
	return s.excess.Load() > int64(slowThreshold)
}

// AssumeSlowDisk fixes the verdict on the disk, for tests that need requests to be served in a certain way.
func (c *Conn) AssumeSlowDisk(slow bool) { c.slow.forced.Store(&slow) }
