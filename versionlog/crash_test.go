package versionlog

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
	"dfs/nvm/nvmtest"
	"dfs/tests/testenv"
	"dfs/versionlog/record"
)

// workload is a seeded sequence of appends and syncs that stops at the first error.
type workload struct {
	sizes     []int
	attempted int // records given to Append
	appended  int // records that Append accepted
	synced    int // records that a Sync covered
}

const workloadRecords = 30

func newWorkload(seed uint64) *workload {
	return &workload{sizes: sizesFor(rand.New(rand.NewPCG(seed, 7)), workloadRecords)}
}

// run resumes the workload at record w.appended+1.
func (w *workload) run(d nvm.Dir) error {
	l, err := Open(Config{Dir: d, SegmentSize: testSize})
	if err != nil {
		return err
	}
	rng := rand.New(rand.NewPCG(uint64(w.appended), 3))
	for w.appended < workloadRecords {
		var batch []record.Record
		for i := w.appended + 1; i <= workloadRecords && len(batch) <= rng.IntN(6); i++ {
			batch = append(batch, rec(i, w.sizes[i]))
		}
		w.attempted = w.appended + len(batch)
		if _, err := l.Append(batch); err != nil {
			return errors.Join(err, l.reader.close())
		}
		w.appended = w.attempted
		if rng.IntN(3) == 0 {
			if _, err := l.Sync(); err != nil {
				return errors.Join(err, l.reader.close())
			}
			w.synced = w.appended
		}
	}
	err = l.Close()
	if err == nil {
		w.synced = w.appended
	}
	return err
}

// recoverAndResume opens the log after a crash, checks it, and finishes the workload on it.
func (w *workload) recoverAndResume(t *testing.T, d *nvmtest.CrashableDir, rng *rand.Rand) {
	t.Helper()
	l, err := Open(Config{Dir: d, SegmentSize: testSize})
	if err != nil {
		t.Fatalf("L1: after a crash: %v", err)
	}
	n := checkPrefix(t, l, w.sizes)
	if n < w.synced || n > w.attempted {
		t.Fatalf("L1: %d records, synced %d, attempted %d", n, w.synced, w.attempted)
	}
	if l.Durable() != l.End() {
		t.Fatalf("durable %d after opening, end %d", l.Durable(), l.End())
	}
	if v, _ := l.Last(); n == 0 && v != 0 {
		t.Fatalf("empty log has last version %v", v)
	}
	// The recovered records survive another crash (L7).
	again := *w
	again.synced, again.appended, again.attempted = n, n, n
	d = d.Crash(rng)
	if err := again.run(d); err != nil {
		t.Fatalf("resume after a crash: %v", err)
	}
	l = open(t, d.Crash(rng))
	if n := checkPrefix(t, l, w.sizes); n != workloadRecords {
		t.Fatalf("L3: %d records after resuming, want %d", n, workloadRecords)
	}
}

// L1, L3, L7: power fails at each operation of a workload in turn. The interrupted write is lost,
// partial or complete, and any subset of the unsynced writes survives.
func TestCrashAtEveryOperation(t *testing.T) {
	d := nvmtest.NewCrashableDir()
	if err := newWorkload(1).run(d); err != nil {
		t.Fatal(err)
	}
	for n := range d.Ops() {
		for variant, keep := range []int{0, 10_000, 1 << 30} {
			d := nvmtest.NewCrashableDir()
			d.CutPowerAt(n, keep)
			w := newWorkload(1)
			if err := w.run(d); !errors.Is(err, errs.IO) {
				t.Fatalf("operation %d failed: workload returned %v, want errs.IO", n, err)
			}
			w.recoverAndResume(t, d.Crash(rand.New(rand.NewPCG(uint64(n), uint64(variant)))),
				rand.New(rand.NewPCG(uint64(n), 99)))
			if variant == 2 {
				w.recoverAndResume(t, d.Crash(nil), nil)
			}
		}
	}
}

// L1: recovery itself may be interrupted at any operation.
func TestCrashDuringRecovery(t *testing.T) {
	d := nvmtest.NewCrashableDir()
	if err := newWorkload(2).run(d); err != nil {
		t.Fatal(err)
	}
	w, half := newWorkload(2), d.Ops()/2
	d = nvmtest.NewCrashableDir()
	d.CutPowerAt(half, 30_000)
	if err := w.run(d); err == nil {
		t.Fatal("workload finished before the power failure")
	}
	for seed := range testenv.Seeds(t, 0, 10) {
		crashed := d.Crash(rand.New(rand.NewPCG(seed, 0)))
		for n := 0; ; n++ {
			d := crashed.Crash(nil)
			d.CutPowerAt(n, 100)
			l, err := Open(Config{Dir: d, SegmentSize: testSize})
			if err == nil {
				if err := l.reader.close(); err != nil {
					t.Fatal(err)
				}
				break
			}
			w.recoverAndResume(t, d.Crash(rand.New(rand.NewPCG(seed, uint64(n)))), nil)
		}
	}
}

// L1: the log recovers from a write torn at any word, for each kind of record, with and without
// padding and a new segment.
func TestTornAtEveryWord(t *testing.T) {
	small := func(kind record.Kind) func(i int) record.Record {
		return func(i int) record.Record {
			r := rec(i, 0)
			h := r.Header()
			h.Kind = kind
			op := append([]byte(nil), r.Op()...)
			r = record.Build(r, h, op)
			r.Deliver(version(i), stamp(i))
			return r
		}
	}
	data := func(n int) func(int) record.Record { return func(i int) record.Record { return rec(i, n) } }
	for name, c := range map[string]struct {
		before int // data size of the preceding record, which positions the torn one
		make   func(i int) record.Record
	}{
		"op":               {100, small(record.Op)},
		"view":             {100, small(record.View)},
		"mark":             {100, small(record.Mark)},
		"data":             {100, data(300)},
		"several blocks":   {100, data(4200)},
		"padding":          {testSize - 800, data(1000)},
		"padding of 64":    {testSize - 400, data(100)},
		"no padding":       {testSize - headerSize - 192, data(100)},
		"first in segment": {testSize - 64 - headerSize - 192, small(record.Op)},
	} {
		t.Run(name, func(t *testing.T) {
			for keep := 0; ; keep += 8 {
				d := nvmtest.NewCrashableDir()
				l := open(t, d)
				l.mustAppend(t, rec(1, 10), rec(2, c.before))
				l.mustSync(t)
				r := c.make(3)
				d.SetHook(func(op nvmtest.Op) (int, error) {
					if op.Verb != nvmtest.Write {
						return 0, nil
					}
					return keep, errs.New(errs.IO, "torn")
				})
				if _, err := l.Append([]record.Record{r}); err == nil {
					t.Fatal("Append succeeded despite the torn write")
				}
				l = open(t, d.Crash(nil))
				n := 0
				err := l.Scan(0, func(_ LSN, got record.Record) error {
					n++
					if n > 2 && !bytes.Equal(got, r) {
						t.Fatalf("L1: torn at %d of %d: not the record that was appended", keep, len(r))
					}
					return nil
				})
				if err != nil || n < 2 {
					t.Fatalf("L1: torn at %d: %d records, %v", keep, n, err)
				}
				// The torn bytes do not obstruct the next append.
				l.mustAppend(t, rec(3, 20))
				l.mustSync(t)
				if keep > len(r)+2000 {
					break
				}
			}
		})
	}
}

// L6: a single failure of any operation is reported and, unless it is lack of space, stops the log.
// Records reported as durable survive.
func TestFailEveryOperation(t *testing.T) {
	for _, kind := range []errs.Kind{errs.IO, errs.NoSpace} {
		for n := 0; ; n++ {
			d, seen := nvmtest.NewCrashableDir(), 0
			d.FailNth(n, kind, n%2 == 0, func(op nvmtest.Op) bool {
				// Reading and syncing need no space.
				match := kind != errs.NoSpace || op.Verb == nvmtest.Create || op.Verb == nvmtest.Write
				if match {
					seen++
				}
				return match
			})
			w := newWorkload(3)
			err := runWithRetry(t, w, d)
			// A fatal lack of space is reported as errs.IO, so that callers do not retry.
			if err != nil && !errors.Is(err, kind) && !errors.Is(err, errs.IO) {
				t.Fatalf("operation %d: error %v, want %v", n, err, kind)
			}
			d.SetHook(nil)
			w.recoverAndResume(t, d.Crash(nil), nil)
			w.recoverAndResume(t, d.Crash(rand.New(rand.NewPCG(uint64(n), 5))), rand.New(rand.NewPCG(uint64(n), 6)))
			if seen <= n {
				break // every operation has had its turn
			}
		}
	}
}

// L4: when the log is reopened after a failed sync without a reboot, the page cache may hold bytes
// that the disk lacks. Open must rewrite them before reporting them durable.
func TestOpenAfterFailedSync(t *testing.T) {
	for seed := range testenv.Seeds(t, 0, 20) {
		d := nvmtest.NewCrashableDir()
		l := open(t, d)
		sizes := []int{0, 100, 5000, testSize - 2000, 5000}
		l.mustAppend(t, rec(1, sizes[1]))
		l.mustSync(t)
		for i := 2; i <= 4; i++ {
			l.mustAppend(t, rec(i, sizes[i]))
		}
		d.FailNth(int(seed%2), errs.IO, false, func(op nvmtest.Op) bool { return op.Verb == nvmtest.Persist })
		if _, err := l.Sync(); !errors.Is(err, errs.IO) {
			t.Fatal(err)
		}
		l = open(t, d)
		n := checkPrefix(t, l, sizes)
		if l.Durable() != l.End() {
			t.Fatalf("durable %d of %d", l.Durable(), l.End())
		}
		l = open(t, d.Crash(rand.New(rand.NewPCG(seed, 1))))
		if again := checkPrefix(t, l, sizes); again != n {
			t.Fatalf("L4: %d records were reported durable, %d survived", n, again)
		}
	}
}

// runWithRetry is like workload.run, but retries after errs.NoSpace and checks that any other error
// is sticky.
func runWithRetry(t *testing.T, w *workload, d *nvmtest.CrashableDir) error {
	l, err := Open(Config{Dir: d, SegmentSize: testSize})
	if err != nil {
		return err
	}
	for w.appended < workloadRecords {
		var batch []record.Record
		for i := w.appended + 1; i <= workloadRecords && len(batch) < 4; i++ {
			batch = append(batch, rec(i, w.sizes[i]))
		}
		w.attempted = w.appended + len(batch)
		end := l.End()
		_, err := l.Append(batch)
		if errors.Is(err, errs.NoSpace) {
			if l.End() != end {
				t.Fatalf("an append without space moved the end from %d to %d", end, l.End())
			}
			// Retry with a smaller batch, which must not expose remnants of the larger one (L3).
			w.attempted = w.appended + 1
			_, err = l.Append([]record.Record{rec(w.attempted, w.sizes[w.attempted])})
		}
		if err == nil {
			w.appended = w.attempted
			if w.appended%3 == 0 {
				if _, err = l.Sync(); err == nil {
					w.synced = w.appended
				}
			}
		}
		if err != nil {
			if _, again := l.Append([]record.Record{rec(1, 1)}); !errors.Is(again, errs.KindOf(err)) {
				t.Fatalf("L6: append after %v: %v", err, again)
			}
			if _, again := l.Sync(); !errors.Is(again, errs.KindOf(err)) {
				t.Fatalf("L6: sync after %v: %v", err, again)
			}
			return err
		}
	}
	if err = l.Close(); err == nil {
		w.synced = w.appended
	}
	return err
}
