package fusefs

import (
	"sync/atomic"
	"time"
)

// slowness is how much longer a reader has been busy lately with requests that need no waiting for other nodes than it
// takes to have somebody else read the next ones meanwhile: they wait for a slow disk. A fast one answers sooner than that.
type slowDiskDetector struct{ excess atomic.Int64 } // nanoseconds

const (
	handoffCost   = 100 * time.Microsecond
	slowThreshold = time.Millisecond
	maxExcess     = 10 * time.Millisecond // so that it is forgotten within a few hundred quick requests
)

// took counts a request.
func (s *slowDiskDetector) observe(d time.Duration) {
	s.excess.Store(max(0, min(s.excess.Load()+int64(d-handoffCost), int64(maxExcess)))) // one more or less does not matter
}

// lately says that the next one had better be answered apart.
func (s *slowDiskDetector) isSlow() bool { return s.excess.Load() > int64(slowThreshold) }
