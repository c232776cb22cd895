package budget

import "time"

// Space is reclaimed only seconds after data was overwritten, because the leader must thin the
// history and every node must compact its log.
const (
	fillTime = 8 * time.Second // new history takes at least this long to fill the free space
	burst    = 2 * time.Second // how far writers may run ahead of the allowed rate
	minFree  = 32 << 20        // less free space does not lower the rate further

	throttledRate = 1 << 20 // bytes per second of one writer while the throttle is engaged
	exemptBytes   = 1 << 10 // smaller operations are never delayed
)

// A Throttle is a leaky bucket that limits how fast history grows relative to the free space. With
// tens of gigabytes free it never engages. The zero value is ready to use.
type Throttle struct{ ahead time.Duration }

// Observe records that history grew by grown bytes in the elapsed time, leaving free bytes of disk
// space. It reports whether writers must be delayed.
func (t *Throttle) Observe(grown, free int64, elapsed time.Duration) (engaged bool) {
	cost := time.Duration(min(1, float64(grown)/float64(max(free, minFree))) * float64(fillTime))
	t.ahead = min(max(t.ahead+cost-elapsed, 0), 3*burst)
	return t.ahead > burst
}

// Delay returns the longest that an operation of the given size waits for an engaged throttle. It
// is proportional to the size, so that light writers hardly notice.
func Delay(bytes int) time.Duration {
	if bytes < exemptBytes {
		return 0
	}
	return time.Duration(bytes) * time.Second / throttledRate
}
