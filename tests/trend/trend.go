package trend

import (
	"fmt"
	"slices"
)

// A Tolerance says by how much a median may rise. The two parts add up.
type Tolerance struct {
	Share    float64 // of the earlier median
	Absolute float64 // in the unit of the samples
}

// minSamples gives each third enough samples for a median.
const minSamples = 15

// Medians returns the median of the middle third of the samples, and that of the last third.
func Medians(samples []float64) (middle, last float64) {
	third := len(samples) / 3
	end := len(samples)
	return Median(samples[end-2*third : end-third]), Median(samples[end-third:])
}

// Check returns an error if the samples still grow, or are too few to tell.
func (t Tolerance) Check(samples []float64) error {
	if len(samples) < minSamples {
		return fmt.Errorf("%d samples are too few", len(samples))
	}
	middle, last := Medians(samples)
	limit := middle*(1+t.Share) + t.Absolute
	if last > limit {
		return fmt.Errorf("the median has grown from %.4g to %.4g, and the limit is %.4g", middle, last, limit)
	}
	return nil
}

// Median returns the middle value, or the higher of the two in the middle. It returns 0 if there is none.
func Median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(values))[len(values)/2]
}
