package versionlog

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/nvm/nvmtest"
	"dfs/versionlog/record"
)

// L2: ReadMany fills a range only with what ReadData returns, and leaves corrupt data to ReadData.
func TestReadMany(t *testing.T) {
	d, rng := nvmtest.NewCrashableDir(), rand.New(rand.NewPCG(3, 4))
	l := open(t, d)
	var lsns []LSN
	var sizes []int
	for i := range 600 {
		size := 1 + rng.IntN([]int{100, 100, 100, 5000, 30000}[rng.IntN(5)])
		lsns, sizes = append(lsns, l.mustAppend(t, rec(i+1, size))...), append(sizes, size)
	}
	l.mustSync(t)
	// read returns the ranges that ReadMany filled and those that it did not.
	read := func(step int) (filled, left int) {
		var ranges []DataRange
		for i := 0; i < len(lsns); i += 1 + rng.IntN(step) {
			for range 1 + rng.IntN(3) {
				off := rng.IntN(sizes[i])
				ranges = append(ranges, DataRange{uint64(lsns[i]), off, make([]byte, 1+rng.IntN(sizes[i]-off))})
			}
		}
		ranges = append(ranges, DataRange{uint64(lsns[0]), sizes[0], make([]byte, 1)},
			DataRange{uint64(l.End()), 0, make([]byte, 1)})
		rng.Shuffle(len(ranges), func(i, j int) { ranges[i], ranges[j] = ranges[j], ranges[i] })
		rest := l.ReadMany(slices.Clone(ranges))
		for _, r := range ranges {
			if slices.ContainsFunc(rest, func(o DataRange) bool { return &o.P[0] == &r.P[0] }) {
				continue
			}
			want := make([]byte, len(r.P))
			if err := l.ReadData(LSN(r.LSN), r.Off, want); err != nil || !bytes.Equal(r.P, want) {
				t.Fatalf("filled %d bytes at %d of LSN %d wrongly: %v", len(r.P), r.Off, r.LSN, err)
			}
		}
		return len(ranges) - len(rest), len(rest)
	}
	for _, step := range []int{1, 3, 20} {
		if filled, left := read(step); filled < 3*left {
			t.Errorf("filled only %d ranges, and left %d", filled, left)
		}
	}
	for i := 0; i < len(lsns); i += 7 {
		f, err := d.OpenWrite(segmentName(l.number(lsns[i])), 0)
		if err != nil {
			t.Fatal(err)
		}
		at := l.offset(lsns[i]) + int64(rec(i+1, sizes[i]).DataOffset())
		for off := 0; off < sizes[i]; off += record.BlockSize {
			if err := f.WriteAt(at+int64(off), []byte{^pattern(i+1, sizes[i])[off]}); err != nil {
				t.Fatal(err)
			}
		}
		f.Close()
	}
	if _, left := read(1); left < len(lsns)/7 {
		t.Errorf("left only %d ranges", left)
	}
}
