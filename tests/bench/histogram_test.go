package bench

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// Every quantile lies within two percent of the true one.
func TestQuantiles(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var h Histogram
	var all []time.Duration
	for range 10_000 {
		d := time.Duration(1) << rng.IntN(40)
		d += time.Duration(rng.Int64N(int64(d)))
		h.Add(d)
		all = append(all, d)
	}
	slices.Sort(all)
	for _, q := range []float64{0, 0.001, 0.5, 0.99, 0.999, 1} {
		want := all[max(int(q*float64(len(all))+0.999999)-1, 0)]
		if got := h.Quantile(q); got < want-want/50 || got > want+want/50 {
			t.Errorf("quantile %v is %v, want %v", q, got, want)
		}
	}
}

// Small values are exact, and extreme values are not dropped.
func TestHistogramRange(t *testing.T) {
	for d := range time.Duration(128) {
		var h Histogram
		h.Add(d)
		if got := h.Quantile(0.5); got != d {
			t.Errorf("%d became %d", d, got)
		}
	}
	var h Histogram
	h.Add(-1)
	h.Add(1<<63 - 1)
	if h.Quantile(0.5) != 0 || h.Quantile(1) < 1<<62 {
		t.Errorf("%v, %v", h.Quantile(0.5), h.Quantile(1))
	}
}

// Neither a JSON round trip nor a merge loses samples.
func TestHistogramJSON(t *testing.T) {
	var a, b Histogram
	for i := range 1000 {
		a.Add(time.Duration(i) * time.Microsecond)
	}
	text, err := json.Marshal(&a)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &b); err != nil || !b.hdr.Equals(a.hdr) {
		t.Fatalf("histogram changed in the round trip; error %v", err)
	}
	b.Merge(&a)
	if b.Count() != 2000 || b.Mean() != a.Mean() || b.Quantile(0.9) != a.Quantile(0.9) {
		t.Errorf("%+v", b.Percentiles())
	}
	if (&Histogram{}).Percentiles() != (Percentiles{}) {
		t.Error("empty histogram has nonzero percentiles")
	}
}

func BenchmarkHistogramAdd(b *testing.B) {
	var h Histogram
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		h.Add(time.Duration(i))
	}
}
