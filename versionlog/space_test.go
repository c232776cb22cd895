package versionlog

import (
	"errors"
	"math/rand/v2"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/nvm/nvmtest"
	"dfs/tests/testenv"
	"dfs/versionlog/record"
)

// As the disk fills, records with data are rejected first, and others only when no space is left.
// Appends stay atomic and resume once space is available.
func TestFullDisk(t *testing.T) {
	const room = watermarkSize + 2*testSize
	d := nvmtest.NewCrashableDir()
	d.SetCapacity(room)
	sizes := make([]int, 1000)
	l := open(t, d)
	i, low := 1, 0
	for ; ; i++ {
		sizes[i] = 3000
		if _, err := l.Append([]record.Record{rec(i, sizes[i])}); errors.Is(err, errs.NoSpace) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		l.mustSync(t)
		if l.LowOnSpace() {
			low++
		}
	}
	if left := 2*testSize - int64(l.End()); left < l.cfg.ReserveBytes || left > l.cfg.ReserveBytes+3500 {
		t.Fatalf("data was refused with %d bytes left, the reserve is %d", left, l.cfg.ReserveBytes)
	}
	if low < 10 {
		t.Fatalf("LowOnSpace warned only %d records in advance", low)
	}
	small := 0
	for ; ; i, small = i+1, small+1 {
		sizes[i] = 0
		if _, err := l.Append([]record.Record{rec(i, 0)}); errors.Is(err, errs.NoSpace) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if left := 2*testSize - int64(l.End()); left >= int64(len(rec(i, 0))) || small < 100 {
		t.Fatalf("%d small records fit, %d bytes left", small, left)
	}
	// A batch is all or nothing, also after reopening.
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	l = open(t, d)
	if n := checkPrefix(t, l, sizes); n != i-1 || !l.LowOnSpace() {
		t.Fatalf("%d records of %d, low %v", n, i-1, l.LowOnSpace())
	}
	end := l.End()
	if _, err := l.Append([]record.Record{rec(i, 0), rec(i+1, 3000)}); !errors.Is(err, errs.NoSpace) || l.End() != end {
		t.Fatalf("%v, end %d, was %d", err, l.End(), end)
	}
	d.SetCapacity(room + testSize)
	sizes[i], sizes[i+1] = 0, 3000
	l.mustAppend(t, rec(i, 0), rec(i+1, 3000))
	l.mustSync(t)
	if n := checkPrefix(t, l, sizes); n != i+1 {
		t.Fatalf("%d records", n)
	}
}

// L3: without preallocation, a write itself can run out of space. Its remnants are never recovered
// as records.
func TestWriteFindsNoSpace(t *testing.T) {
	for _, first := range []int{100, testSize - 1500} { // within a segment, and into the next
		d := nvmtest.NewCrashableDir()
		l := open(t, d)
		sizes := []int{0, first, 100, 100, 100}
		l.mustAppend(t, rec(1, first))
		l.mustSync(t)
		writes := 0
		d.SetHook(func(op nvmtest.Op) (int, error) {
			if op.Verb != nvmtest.Write {
				return 0, nil
			}
			// The last write of the batch takes full effect but reports failure.
			writes++
			if writes == 1 && first > 100 {
				return 0, nil
			}
			return op.Len, errs.New(errs.NoSpace, "disk full")
		})
		if _, err := l.Append([]record.Record{
			rec(2, 100), rec(3, 100), rec(4, 1000), rec(5, 100),
		}); !errors.Is(err, errs.NoSpace) {
			t.Fatal(err)
		}
		d.SetHook(nil)
		l.mustAppend(t, rec(2, 100))
		for _, crashed := range []*nvmtest.CrashableDir{d.Crash(nil), d} {
			if n := checkPrefix(t, open(t, crashed), sizes); n != 2 {
				t.Fatalf("L3: %d records", n)
			}
		}
	}
}

// L3: bytes that a failed append wrote to the next segment do not reappear after that segment is
// recreated.
func TestNextSegmentFindsNoSpace(t *testing.T) {
	d := nvmtest.NewCrashableDir()
	l := open(t, d)
	sizes := []int{0, testSize - 2000, 100, 100, 1600}
	for i := 1; i <= 2; i++ { // the second sync makes the name of the spare durable
		l.mustAppend(t, rec(i, sizes[i]))
		l.mustSync(t)
	}
	writes := 0
	d.SetHook(func(op nvmtest.Op) (int, error) {
		if op.Verb != nvmtest.Write {
			return 0, nil
		}
		writes++
		if writes == 1 {
			return 0, nil
		}
		return op.Len, errs.New(errs.NoSpace, "disk full")
	})
	if _, err := l.Append([]record.Record{rec(3, 100), rec(4, 1900)}); !errors.Is(err, errs.NoSpace) || writes != 2 {
		t.Fatalf("%d writes, %v", writes, err)
	}
	d.SetHook(nil)
	l.mustAppend(t, rec(3, sizes[3]), rec(4, sizes[4]))
	for seed := range testenv.Seeds(t, 0, 200) {
		if n := checkPrefix(t, open(t, d.Crash(rand.New(rand.NewPCG(seed, 3)))), sizes); n < 2 {
			t.Fatalf("L1: %d records", n)
		}
	}
}

// L3: after DiscardFailedAppend, a crash cannot resurrect the failed append.
func TestDiscardFailedAppend(t *testing.T) {
	for _, batch := range [][]record.Record{{rec(2, 100)}, {rec(2, 100), rec(3, testSize-2000), rec(4, 5000)}} {
		d := nvmtest.NewCrashableDir()
		l := open(t, d)
		l.mustAppend(t, rec(1, 100))
		l.mustSync(t)
		d.SetHook(func(op nvmtest.Op) (int, error) {
			if op.Verb == nvmtest.Write {
				return op.Len, errs.New(errs.NoSpace, "disk full")
			}
			return 0, nil
		})
		if _, err := l.Append(batch); !errors.Is(err, errs.NoSpace) {
			t.Fatal(err)
		}
		if err := l.DiscardFailedAppend(); !errors.Is(err, errs.NoSpace) || l.Err() != nil {
			t.Fatalf("L6: %v, %v", err, l.Err())
		}
		d.SetHook(nil)
		if err := l.DiscardFailedAppend(); err != nil {
			t.Fatal(err)
		}
		for seed := range testenv.Seeds(t, 0, 20) {
			if n := checkPrefix(t, open(t, d.Crash(rand.New(rand.NewPCG(seed, 5)))), []int{0, 100}); n != 1 {
				t.Fatalf("L3: %d records", n)
			}
		}
	}
}

// L3, L6: erasing a failed append can itself run out of space. That is retryable too, and nothing
// is appended until it succeeds.
func TestNoSpaceToDiscard(t *testing.T) {
	for failing := range 4 {
		d := nvmtest.NewCrashableDir()
		l := open(t, d)
		sizes := []int{0, 100, 100, 100}
		l.mustAppend(t, rec(1, 100))
		l.mustSync(t)
		writes := 0
		d.SetHook(func(op nvmtest.Op) (int, error) {
			if op.Verb == nvmtest.Write {
				writes++
				if writes <= 1+failing {
					return op.Len / 2, errs.New(errs.NoSpace, "disk full")
				}
			}
			return 0, nil
		})
		for range 1 + failing {
			if _, err := l.Append([]record.Record{rec(2, 100), rec(3, 1000)}); !errors.Is(err, errs.NoSpace) {
				t.Fatalf("%v", err)
			}
			if l.Err() != nil {
				t.Fatalf("L6: %v was treated as fatal", l.Err())
			}
		}
		l.mustAppend(t, rec(2, 100))
		if n := checkPrefix(t, open(t, d.Crash(nil)), sizes); n != 2 {
			t.Fatalf("L3: %d records", n)
		}
	}
}
