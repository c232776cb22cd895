package bench

import (
	"encoding/json"
	"math"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// significantDigits is the precision of a Histogram. Two digits bound the error at one percent.
const significantDigits = 2

// Histogram is an HDR histogram of durations. The zero value is empty and ready to use. Copies
// of a non-empty Histogram share its samples. It is not safe for concurrent use.
type Histogram struct {
	hdr *hdrhistogram.Histogram // in nanoseconds; allocated by samples
}

// samples returns the underlying histogram, allocating it on first use.
func (h *Histogram) samples() *hdrhistogram.Histogram {
	if h.hdr == nil {
		h.hdr = hdrhistogram.New(1, math.MaxInt64, significantDigits)
	}
	return h.hdr
}

// Add records a sample. A negative duration counts as 0.
func (h *Histogram) Add(d time.Duration) {
	_ = h.samples().RecordValue(int64(max(d, 0))) // always in range
}

// Merge adds all samples of o to h.
func (h *Histogram) Merge(o *Histogram) { h.samples().Merge(o.samples()) }

// Count returns the number of samples.
func (h *Histogram) Count() uint64 { return uint64(h.samples().TotalCount()) }

// Mean returns the approximate mean, or 0 if h is empty.
func (h *Histogram) Mean() time.Duration { return time.Duration(h.samples().Mean()) }

// Quantile returns the q-quantile for q in [0, 1], or 0 if h is empty.
func (h *Histogram) Quantile(q float64) time.Duration {
	return time.Duration(h.samples().ValueAtPercentile(100 * q))
}

// MarshalJSON implements json.Marshaler, so that a worker can send h to its parent.
func (h *Histogram) MarshalJSON() ([]byte, error) { return json.Marshal(h.samples().Export()) }

// UnmarshalJSON implements json.Unmarshaler.
func (h *Histogram) UnmarshalJSON(b []byte) error {
	var s hdrhistogram.Snapshot
	if err := json.Unmarshal(b, &s); err != nil {
		return err
	}
	if err := s.Validate(); err != nil {
		return err
	}
	h.hdr = hdrhistogram.Import(&s)
	return nil
}

// Percentiles summarizes a Histogram of N samples.
type Percentiles struct {
	P50  time.Duration `json:"p50_ns"`
	P99  time.Duration `json:"p99_ns"`
	P999 time.Duration `json:"p999_ns"`
	Mean time.Duration `json:"mean_ns"`
	N    uint64        `json:"n"`
}

// Percentiles returns the summary of h, which is all zeros if h is empty.
func (h *Histogram) Percentiles() Percentiles {
	return Percentiles{
		P50: h.Quantile(0.5), P99: h.Quantile(0.99), P999: h.Quantile(0.999), Mean: h.Mean(), N: h.Count(),
	}
}
