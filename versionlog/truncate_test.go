package versionlog

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/nvm/nvmtest"
	"dfs/tests/testenv"
	"dfs/versionlog/record"
)

// L8: a crash at any point of a truncation leaves the log intact or fully truncated. The next Open
// completes the truncation, and may itself fail.
func TestTruncateAndCrash(t *testing.T) {
	for again := -1; again < 9; again += 2 {
		testTruncateAndCrash(t, again)
	}
	testTruncateAndCrash(t, 1000) // Open does not fail, and completes the truncation
}

// testTruncateAndCrash fails each operation of TruncateAfter in turn, then operation number again
// of the next Open (skipped if negative), and then cuts the power.
func testTruncateAndCrash(t *testing.T, again int) {
	const records, keep = 40, 17
	for fail := 0; ; fail++ {
		dir := nvmtest.NewCrashableDir()
		cfg := Config{Dir: dir, SegmentSize: MinSegmentSize}
		l, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		for i := range records {
			l.mustAppend(t, opRecord(ids.MakeVersion(1, uint64(i+1)), 20_000))
			if i%7 == 6 { // advances the durable field of later records
				l.mustSync(t)
			}
		}
		l.mustSync(t)
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		seen := 0
		dir.FailNth(fail, errs.IO, true, func(nvmtest.Op) bool { seen++; return true })
		truncErr, found := TruncateAfter(cfg, ids.MakeVersion(1, keep)), LSN(0)
		whole := seen <= fail // no fault was injected; success alone could hide a retried read
		if truncErr != nil && again >= 0 {
			dir.FailNth(again, errs.IO, true, func(nvmtest.Op) bool { return true })
			if l, err := Open(cfg); err == nil {
				found = l.End()
				_ = l.Close()
			}
		}
		dir.SetHook(nil)
		crashes := uint64(4)
		if again < 0 {
			crashes = 12
		}
		for seed := range crashes {
			rng := rand.New(rand.NewPCG(uint64(fail), seed))
			if seed == 0 {
				rng = rand.New(nvmtest.DurableOnly{})
			}
			cfg.Dir = dir.Crash(rng)
			if l, err = Open(cfg); err != nil {
				t.Fatalf("L8: operation %d, then %d: %v", fail, again, err)
			}
			if found != 0 && l.End() != found {
				t.Fatalf("L1: operation %d failed: log ended at %d before the power failure and at %d after",
					fail, found, l.End())
			}
			n := 0
			err = l.Scan(0, func(_ LSN, r record.Record) error {
				if r.Kind() == record.Op {
					n++
				}
				return nil
			})
			if err != nil || n != records && n != keep || truncErr == nil && n != keep {
				t.Fatalf("L8: operation %d failed: TruncateAfter = %v; recovered %d records, %v",
					fail, truncErr, n, err)
			}
			l.mustAppend(t, opRecord(ids.MakeVersion(2, 1), 10))
			l.mustSync(t)
			if v, _ := l.Last(); v != ids.MakeVersion(2, 1) {
				t.Fatalf("the last version is %v", v)
			}
			_ = l.Close()
		}
		if whole {
			if truncErr != nil || fail < 5 {
				t.Fatalf("%d operations, none failed: %v", fail, truncErr)
			}
			return
		}
	}
}

// L8: copies for records before the truncation point survive any error or power failure. Truncated
// records lose their copies.
func TestTruncateKeepsCopies(t *testing.T) {
	const metadataOnly, keep, records = 9, 12, 30
	for fail, whole := 0, false; !whole; fail++ {
		dir := nvmtest.NewCrashableDir()
		cfg := Config{Dir: dir, SegmentSize: MinSegmentSize}
		l, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		var metadata []record.Record
		for i := range records {
			r := opRecord(ids.MakeVersion(1, uint64(i+1)), 20_000)
			if i < metadataOnly || i > keep {
				r = r.WithoutData()
			}
			l.mustAppend(t, r)
			metadata = append(metadata, r)
			if of := i - keep - 1; of >= 0 && of < metadataOnly { // one on each side of the truncation
				for _, meta := range []record.Record{metadata[of], r} {
					c, err := CopyOf(meta, opRecord(meta.Header().Version, 20_000).Data())
					if err != nil {
						t.Fatal(err)
					}
					l.mustAppend(t, c)
				}
			}
		}
		l.mustSync(t)
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		seen := 0
		dir.FailNth(fail, errs.IO, true, func(nvmtest.Op) bool { seen++; return true })
		truncErr := TruncateAfter(cfg, ids.MakeVersion(1, keep))
		whole = seen <= fail
		dir.SetHook(nil)
		for seed := range testenv.Seeds(t, 0, 6) {
			rng := rand.New(rand.NewPCG(uint64(fail), seed))
			if seed == 0 {
				rng = rand.New(nvmtest.DurableOnly{})
			}
			cfg.Dir = dir.Crash(rng)
			if l, err = Open(cfg); err != nil {
				t.Fatalf("L8: operation %d: %v", fail, err)
			}
			ops, copies := 0, map[ids.Version]bool{}
			err = l.Scan(0, func(_ LSN, r record.Record) error {
				if r.Kind() == record.Op {
					ops++
				} else if of, err := CopiedFrom(r); err != nil ||
					of != LSN(metadata[r.Header().Version.Seq()-1].Position()) {
					t.Errorf("copy of version %v refers to LSN %d, %v", r.Header().Version, of, err)
				}
				copies[r.Header().Version] = copies[r.Header().Version] || r.Kind() == record.Copy
				return nil
			})
			had := 0
			for v, is := range copies {
				if is && v.Seq() <= metadataOnly {
					had++
				}
			}
			if err != nil || ops != records && ops != keep || truncErr == nil && ops != keep || had != metadataOnly {
				t.Fatalf("L8: operation %d failed: TruncateAfter = %v; recovered %d records and %d of %d copies, %v",
					fail, truncErr, ops, had, metadataOnly, err)
			}
			_ = l.Close()
			if list, err := cfg.Dir.List(); err != nil ||
				slices.ContainsFunc(list, func(e nvm.Entry) bool {
					return e.Name == savedCopiesName || e.Name == intentName
				}) {
				t.Fatalf("temporary files remain: %v, %v", list, err)
			}
		}
	}
}

// Corrupt data on either side of the truncation point does not prevent truncation. It can be
// repaired afterwards.
func TestTruncateWithCorruptData(t *testing.T) {
	for damaged := range 5 {
		dir := nvmtest.NewCrashableDir()
		l := open(t, dir)
		var lsns []LSN
		for i := range 5 {
			lsns = append(lsns, l.mustAppend(t, opRecord(ids.MakeVersion(1, uint64(i+1)), 5000))...)
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		dir = flip(t, dir, segmentName(0), int(lsns[damaged])+1000)
		if err := TruncateAfter(Config{Dir: dir}, ids.MakeVersion(1, 3)); err != nil {
			t.Errorf("record %d corrupt: %v", damaged, err)
			continue
		}
		l = open(t, dir)
		if v, _ := l.Last(); v != ids.MakeVersion(1, 3) || l.End() != lsns[3] {
			t.Errorf("record %d corrupt: log ends at %d with version %v", damaged, l.End(), v)
		}
		_ = l.Close()
	}
}

func opRecord(v ids.Version, data int) record.Record {
	payload := make([]byte, data)
	copy(payload, fmt.Sprint(v))
	b := make(record.Record, record.Size(2, data))
	record.Build(b, record.Header{
		Origin: 1, Incarnation: 1, Counter: v.Seq(), Subgroup: 1, Kind: record.Op,
	}, []byte("op"), payload)
	b.Deliver(v, 1)
	return b
}
