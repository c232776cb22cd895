package versionlog

import (
	"errors"
	"io"
	"math/rand/v2"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/tests/testenv"
	"dfs/versionlog/record"
)

// copyLog exports a log into another directory; meanwhile is called between the pieces.
func copyLog(t testing.TB, l *Log, maxBytes int, meanwhile func()) *nvmtest.CrashableDir {
	t.Helper()
	dir := nvmtest.NewCrashableDir()
	to := NewImport(dir)
	from, err := l.Export()
	if err != nil {
		t.Fatal(err)
	}
	for {
		p, err := from.Next(make([]byte, maxBytes), nil)
		if err == io.EOF {
			break
		}
		if err := errors.Join(err, to.Put(p)); err != nil {
			t.Fatal(err)
		}
		meanwhile()
	}
	if err := errors.Join(to.Finish(from.End()), from.Close(), to.Close()); err != nil {
		t.Fatal(err)
	}
	return dir.Crash(rand.New(nvmtest.DurableOnly{}))
}

// L11: an exported log matches the source at every LSN, even if the source grows and is compacted
// meanwhile.
func TestExport(t *testing.T) {
	for seed := range testenv.Seeds(t, 0, 6) {
		p := newFixture(t, seed, 100)
		live := func(lsn LSN) bool { return lsn%(3*unit) != 0 }
		opts := CompactOptions{Live: live, Throttle: noThrottle, Sparse: seed%2 == 0}
		numbers := p.Compactable(^ids.Version(0))
		for _, number := range numbers[:len(numbers)/2] {
			if _, _, err := p.Compact(number, opts); err != nil {
				t.Fatal(err)
			}
		}
		i, had := 1000, len(p.lsns)
		dir := copyLog(t, p.Log, 10_000, func() {
			i++
			p.mustAppend(t, rec(i, 300))
			if i == 1010 {
				compactAll(t, p.Log, opts)
			}
		})
		l := open(t, dir)
		seen := 0
		err := l.Scan(0, func(lsn LSN, r record.Record) error {
			seen++
			return p.same(r, lsn, live)
		})
		if err != nil || opts.Sparse != (seen < had) || l.End() != p.lsns[had-1]+LSN(len(p.original[p.lsns[had-1]])) {
			t.Fatalf("seed %d: L11: %d records of %d, up to %d: %v", seed, seen, had, l.End(), err)
		}
		l.mustAppend(t, rec(5000, 100))
		if err := errors.Join(l.Close(), p.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

// Import rejects pieces that are out of order or out of bounds.
func TestImportRefuses(t *testing.T) {
	good := Piece{Number: 0, Size: 1 << 16, Data: make([]byte, 100)}
	for what, bad := range map[string]Piece{
		"wrong segment":    {Number: 1, Size: 1 << 16},
		"wrong offset":     {Number: 0, Size: 1 << 16, Off: 200, Data: make([]byte, 10)},
		"past the end":     {Number: 0, Size: 1 << 16, Off: 100, Data: make([]byte, 1<<16)},
		"huge":             {Number: 1, Size: 1 << 50},
		"repeated segment": good,
		"kept, but absent": {Number: 1, Kept: true},
	} {
		i := NewImport(nvmtest.NewCrashableDir())
		if what != "wrong segment" {
			if err := i.Put(good); err != nil {
				t.Fatal(err)
			}
		}
		if err := i.Put(bad); errs.KindOf(err) != errs.Corrupt {
			t.Errorf("%s: %v", what, err)
		}
		if err := i.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// L10: a sparse segment has all live records at their LSNs, and CompactionHorizon reports where the
// complete log starts.
func TestSparse(t *testing.T) {
	for seed := range testenv.Seeds(t, 0, 6) {
		p := newFixture(t, seed, 150)
		if from, after := p.CompactionHorizon(); from != 0 || after != 0 {
			t.Fatalf("CompactionHorizon = %d, %v before any compaction", from, after)
		}
		rng := rand.New(rand.NewPCG(seed, 7))
		kept := map[LSN]bool{}
		for _, lsn := range p.lsns {
			kept[lsn] = rng.IntN(4) == 0
		}
		live := func(lsn LSN) bool { return kept[lsn] }
		if seed == 0 {
			live = func(LSN) bool { return false }
		}
		if seed%2 == 0 {
			compactAll(t, p.Log, CompactOptions{Live: live, Throttle: noThrottle})
		}
		for _, lsn := range p.lsns { // cache samples of records that will be dropped
			if r := p.original[lsn]; r.Kind() == record.Op {
				if _, err := p.Find(r.Header().Version); err != nil {
					t.Fatal(err)
				}
			}
		}
		numbers := p.Compactable(^ids.Version(0))
		sparse := numbers[:len(numbers)-1]
		for _, number := range sparse {
			if _, _, err := p.Compact(number, CompactOptions{
				Live: live, Throttle: noThrottle, Sparse: true,
			}); err != nil {
				t.Fatal(err)
			}
		}
		p.checkSparse(t, p.Log, live, len(sparse))
		again, err := Open(Config{Dir: p.dir.Crash(rng), VerifyAll: true})
		if err != nil {
			t.Fatal(err)
		}
		p.checkSparse(t, again, live, len(sparse))
		if err := errors.Join(again.Close(), p.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

func (p *fixture) checkSparse(t *testing.T, l *Log, live func(LSN) bool, sparse int) {
	t.Helper()
	from, after := l.CompactionHorizon()
	last := 0
	for i, s := range l.segs {
		if s.sparse {
			last = i + 1
		}
	}
	if last == 0 || last > sparse || l.number(from) != uint64(last) {
		t.Fatalf("L10: horizon is %d, but segments up to %d are sparse", from, last)
	}
	present := map[LSN]bool{}
	if err := l.ScanMetadata(0, func(lsn LSN, _ record.Record) error { present[lsn] = true; return nil }); err != nil {
		t.Fatal(err)
	}
	for _, lsn := range p.lsns {
		original, first := p.original[lsn], l.offset(lsn) == headerSize
		needs := live(p.origin(lsn)) || !l.segs[l.number(lsn)].sparse
		if present[lsn] != (needs || first) {
			t.Fatalf("L10: record at %d: present = %v, want %v", lsn, present[lsn], needs)
		}
		if original.Kind() == record.Op && (original.Header().Version <= after) != (lsn < from) {
			t.Fatalf("L10: version %v at %d contradicts the horizon (version %v, LSN %d)",
				original.Header().Version, lsn, after, from)
		}
		next := l.End()
		for _, at := range p.lsns {
			if at >= lsn && present[at] {
				next = at
				break
			}
		}
		got := l.End()
		err := l.Scan(lsn, func(lsn LSN, _ record.Record) error { got = lsn; return errFound })
		if got != next || err != nil && err != errFound {
			t.Fatalf("L10: the first record from %d on is at %d, not %d: %v", lsn, got, next, err)
		}
		if !needs {
			if err := l.ReadData(lsn, 0, make([]byte, 1)); !first && errs.KindOf(err) != errs.Stale {
				t.Fatalf("L10: read of dropped record at %d: got %v, want errs.Stale", lsn, err)
			}
			if _, err := l.Find(original.Header().Version); original.Kind() == record.Op && !first &&
				errs.KindOf(err) != errs.NotFound {
				t.Fatalf("L10: Find of dropped version %v: got %v, want errs.NotFound", original.Header().Version, err)
			}
			continue
		}
		r, err := l.Record(lsn)
		if err == nil {
			err = p.same(r, lsn, live)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// A scan of the whole log leaves only the segments open that still have something to read.
func TestEmptySegmentsAreClosed(t *testing.T) {
	p := newFixture(t, 1, 150)
	defer p.Close()
	empty := p.Compactable(^ids.Version(0))
	compactAll(t, p.Log, CompactOptions{Live: func(LSN) bool { return false }, Throttle: noThrottle, Sparse: true})
	if err := p.Scan(p.Start(), func(LSN, record.Record) error { return nil }); err != nil {
		t.Fatal(err)
	}
	if len(empty) == 0 || len(p.reader.files) != len(p.segs)-len(empty) {
		t.Errorf("%d of %d segments are open, and %d are empty", len(p.reader.files), len(p.segs), len(empty))
	}
}
