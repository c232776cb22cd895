package slow

import (
	"sort"
	"time"
)

// maxLagSamples bounds a History. At four samples a second it covers over four minutes.
const maxLagSamples = 1024

// A History converts a peer's position into a lag, from samples of a local counter that never
// decreases. The zero value is empty.
type History struct{ samples []sample }

type sample struct {
	value uint64
	at    time.Duration // when the counter was first seen at value
}

// Add records the counter's value at time now.
func (h *History) Add(value uint64, now time.Duration) {
	if n := len(h.samples); n > 0 && h.samples[n-1].value == value {
		return
	}
	if len(h.samples) == maxLagSamples {
		h.samples = append(h.samples[:0], h.samples[maxLagSamples/2:]...)
	}
	h.samples = append(h.samples, sample{value, now})
}

// Lag returns how long the counter has been greater than reached, or 0 if it is not. Lags beyond
// the oldest sample are underestimated.
func (h *History) Lag(reached uint64, now time.Duration) time.Duration {
	i := sort.Search(len(h.samples), func(i int) bool { return h.samples[i].value > reached })
	if i == len(h.samples) {
		return 0
	}
	return now - h.samples[i].at
}
