package trend

import (
	"math"
	"math/rand/v2"
	"testing"
)

func TestCheck(t *testing.T) {
	const count = 120
	sawtooth := func(i int) float64 { return float64(i%7) * 10 }
	peaks := func(i int) float64 {
		if i%6 == 0 {
			return float64(10 * i)
		}
		return 0
	}
	for _, c := range []struct {
		name  string
		above func(i int) float64 // what sample i has above 100
		grows bool
	}{
		{"a constant", func(int) float64 { return 0 }, false},
		{"a cache that fills", func(i int) float64 { return 500 * (1 - math.Exp(-float64(i)/15)) }, false},
		{"a sawtooth", sawtooth, false},
		{"rare peaks", peaks, false},
		{"a decline", func(i int) float64 { return -float64(i) / 2 }, false},
		{"a steady leak", func(i int) float64 { return float64(i) / 3 }, true},
		{"a leak of 2 at each restart", func(i int) float64 { return float64(i / 6 * 2) }, true},
		{"a leak below a sawtooth", func(i int) float64 { return sawtooth(i) + float64(i)/2 }, true},
		{"a leak below peaks", func(i int) float64 { return peaks(count-i) + float64(i)/2 }, true},
		{"a leak that begins late", func(i int) float64 { return float64(max(i-count*2/3, 0)) }, true},
	} {
		rng := rand.New(rand.NewPCG(1, 2))
		var samples []float64
		for i := range count {
			samples = append(samples, 100+c.above(i)+4*rng.Float64())
		}
		err := Tolerance{Share: 0.05, Absolute: 2}.Check(samples)
		if (err != nil) != c.grows {
			t.Errorf("%s: got %v, want growth: %t", c.name, err, c.grows)
		}
	}
}

func TestTooFewSamples(t *testing.T) {
	if (Tolerance{}).Check(make([]float64, minSamples-1)) == nil {
		t.Error("a run without enough samples has passed")
	}
}
