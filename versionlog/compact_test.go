package versionlog

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/tests/testenv"
	"dfs/versionlog/record"
)

func noThrottle(int) error { return nil }

// allBut returns options under which all records except the given ones are live.
func allBut(dead ...LSN) CompactOptions {
	return CompactOptions{Live: func(lsn LSN) bool { return !slices.Contains(dead, lsn) }, Throttle: noThrottle}
}

// only returns options under which only the given records are live.
func only(live ...LSN) CompactOptions {
	return CompactOptions{Live: func(lsn LSN) bool { return slices.Contains(live, lsn) }, Throttle: noThrottle}
}

// A fixture is a log plus its original records by LSN, for comparison after compaction.
type fixture struct {
	*Log
	dir      *nvmtest.CrashableDir
	lsns     []LSN
	original map[LSN]record.Record
}

// newFixture builds a log with a mix of compressible, incompressible, empty, metadata-only and Copy
// records.
func newFixture(t testing.TB, seed uint64, records int) *fixture {
	p := &fixture{dir: nvmtest.NewCrashableDir(), original: map[LSN]record.Record{}}
	p.Log = open(t, p.dir)
	rng := rand.New(rand.NewPCG(seed, 5))
	for i := 1; i <= records; i++ {
		r := rec(i, []int{0, 1, 300, 4096, 5000, 20_000}[rng.IntN(6)])
		if rng.IntN(3) == 0 {
			for i := range r.Data() {
				r.Data()[i] = byte(rng.Uint32())
			}
			h := r.Header()
			r = record.Build(make([]byte, len(r)), h, slices.Clone(r.Op()), slices.Clone(r.Data()))
		}
		switch {
		case rng.IntN(5) == 0 && r.DataLen() > 0:
			full := r
			r = r.WithoutData()
			p.append(t, r)
			if rng.IntN(2) == 0 {
				c, err := CopyOf(r, full.Data())
				if err != nil {
					t.Fatal(err)
				}
				p.append(t, c)
			}
		default:
			p.append(t, r)
		}
	}
	p.mustSync(t)
	return p
}

func (p *fixture) append(t testing.TB, r record.Record) {
	lsn := p.mustAppend(t, r)[0]
	p.lsns, p.original[lsn] = append(p.lsns, lsn), slices.Clone(r)
}

// origin returns the LSN that determines the liveness of the record at lsn.
func (p *fixture) origin(lsn LSN) LSN {
	if of, err := CopiedFrom(p.original[lsn]); err == nil {
		return of
	}
	return lsn
}

// check compares every read path with the original records. Only dead data may be missing.
func (p *fixture) check(t testing.TB, l *Log, live func(LSN) bool) {
	t.Helper()
	var seen []LSN
	if err := l.Scan(0, func(lsn LSN, r record.Record) error {
		seen = append(seen, lsn)
		return p.same(r, lsn, live)
	}); err != nil {
		t.Fatalf("L10: scan: %v", err)
	}
	if !slices.Equal(seen, p.lsns) {
		t.Fatalf("L10: Scan found %d of %d records", len(seen), len(p.lsns))
	}
	seen = nil
	if err := l.ScanMetadata(0, func(lsn LSN, _ record.Record) error {
		seen = append(seen, lsn)
		return nil
	}); err != nil ||
		!slices.Equal(seen, p.lsns) {
		t.Fatalf("L10: ScanMetadata found %d of %d records, %v", len(seen), len(p.lsns), err)
	}
	for lsn, original := range p.original {
		r, err := l.Record(lsn)
		if err == nil {
			err = p.same(r, lsn, live)
		}
		if err != nil {
			t.Fatalf("L10: record at %d: %v", lsn, err)
		}
		if original.Kind() == record.Op {
			if at, err := l.Find(original.Header().Version); err != nil || at != lsn {
				t.Fatalf("L10: version %v is found at %d, not %d: %v", original.Header().Version, at, lsn, err)
			}
		}
		if original.MetadataOnly() || !live(p.origin(lsn)) || original.DataLen() == 0 {
			continue
		}
		b := make([]byte, (original.DataLen()+1)/2)
		if err := l.ReadData(lsn, original.DataLen()/2, b); err != nil ||
			!bytes.Equal(b, original.Data()[original.DataLen()/2:]) {
			t.Fatalf("L10: data at %d: %v", lsn, err)
		}
	}
}

func (p *fixture) same(r record.Record, lsn LSN, live func(LSN) bool) error {
	original := p.original[lsn]
	switch {
	case r.Reclaimed() && (original.DataLen() == 0 || live(p.origin(lsn))):
		return fmt.Errorf("L10: record at %d lost live data", lsn)
	case r.Reclaimed():
		original = original.AsReclaimed()
	}
	if !bytes.Equal(r, original) {
		return fmt.Errorf("L10: record at %d differs from the original", lsn)
	}
	return nil
}

func compactAll(t testing.TB, l *Log, opts CompactOptions) (freed int64) {
	t.Helper()
	for _, number := range l.Compactable(^ids.Version(0)) {
		n, _, err := l.Compact(number, opts)
		if err != nil {
			t.Fatal(err)
		}
		freed += n
	}
	return freed
}

// L10: compaction removes only dead data, also when it is repeated with fewer live records and
// after reopening.
func TestCompact(t *testing.T) {
	for seed := range testenv.Seeds(t, 0, 4) {
		p := newFixture(t, seed, 100)
		rng := rand.New(rand.NewPCG(seed, 6))
		kept := map[LSN]bool{}
		for _, lsn := range p.lsns {
			kept[lsn] = rng.IntN(3) > 0
		}
		live := func(lsn LSN) bool { return kept[lsn] }
		before, _ := p.Size()
		for round := range 4 {
			freed := compactAll(t, p.Log, CompactOptions{Live: live, Throttle: noThrottle})
			after, _ := p.Size()
			if freed != before-after || round == 0 && freed == 0 {
				t.Fatalf("seed %d: %d bytes were freed, from %d to %d", seed, freed, before, after)
			}
			before = after
			p.check(t, p.Log, live)
			again, err := Open(Config{Dir: p.dir.Crash(rng), VerifyAll: round%2 == 0})
			if err != nil {
				t.Fatalf("seed %d: L10: after compaction: %v", seed, err)
			}
			p.check(t, again, live)
			if size, _ := again.Size(); size != after {
				t.Fatalf("seed %d: %d bytes after reopening, want %d", seed, size, after)
			}
			if err := again.Close(); err != nil {
				t.Fatal(err)
			}
			for lsn := range kept {
				kept[lsn] = kept[lsn] && rng.IntN(2) > 0
			}
		}
	}
}

// L10: a scan can start at the former end of a record that compaction has shortened.
func TestScanCompactedFromRecordEnd(t *testing.T) {
	for _, sparse := range []bool{false, true} {
		p := newFixture(t, 1, 80)
		compactAll(t, p.Log, CompactOptions{Live: func(LSN) bool {
			return false
		}, Throttle: noThrottle, Sparse: sparse})
		var present []LSN
		if err := p.ScanMetadata(0, func(lsn LSN, _ record.Record) error {
			present = append(present, lsn)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		for _, lsn := range p.lsns {
			after := lsn + LSN(len(p.original[lsn]))
			want := present[sort.Search(len(present), func(i int) bool { return present[i] >= after }):]
			type scanFunc func(LSN, func(LSN, record.Record) error) error
			for name, scan := range map[string]scanFunc{"Scan": p.Scan, "ScanMetadata": p.ScanMetadata} {
				var got []LSN
				if err := scan(after, func(lsn LSN, _ record.Record) error {
					got = append(got, lsn)
					return nil
				}); err != nil || !slices.Equal(got, want) {
					t.Fatalf("L10: %s from %d, sparse %v: %v, %v; want %v", name, after, sparse, got, err, want)
				}
			}
		}
	}
}

// Compaction works on every storage backend.
func TestCompactOnAllBackends(t *testing.T) {
	for name, dir := range dirs(t) {
		l := open(t, dir)
		var dead []LSN
		for i := 1; i <= 60; i++ {
			if lsn := l.mustAppend(t, rec(i, 3000))[0]; i%3 == 0 {
				dead = append(dead, lsn)
			}
		}
		l.mustSync(t)
		if compactAll(t, l, allBut(dead...)) == 0 {
			t.Fatalf("%s: nothing was compacted", name)
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		l = open(t, dir)
		n := 0
		if err := l.Scan(0, func(lsn LSN, r record.Record) error {
			n++
			if !r.Reclaimed() && !bytes.Equal(r.Data(), pattern(n, 3000)) {
				return fmt.Errorf("record %d has wrong data", n)
			}
			return nil
		}); err != nil || n != 60 {
			t.Errorf("%s: L10: %d records, %v", name, n, err)
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// L10: only inactive segments that are durable on all nodes are compactable, and truncation never
// reaches into a compacted one.
func TestCompactable(t *testing.T) {
	p := newFixture(t, 1, 150)
	last := p.number(p.End())
	if got := p.Compactable(^ids.Version(0)); len(got) != int(last) {
		t.Fatalf("%d segments are compactable, want %d", len(got), last)
	}
	for i := 1; i <= 150; i++ {
		for _, number := range p.Compactable(version(i)) {
			for lsn, r := range p.original {
				if p.number(lsn) == number && r.Kind() == record.Op && r.Header().Version > version(i) {
					t.Fatalf("L10: segment %d holds %v but is in Compactable(%v)",
						number, r.Header().Version, version(i))
				}
			}
		}
	}
	compactAll(t, p.Log, only())
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	if err := TruncateAfter(Config{Dir: p.dir}, version(3)); errs.KindOf(err) != errs.Corrupt {
		t.Fatalf("L10: truncating a compacted segment: got %v, want errs.Corrupt", err)
	}
	p.Log = open(t, p.dir)
	p.check(t, p.Log, func(LSN) bool { return false })
	if err := errors.Join(p.Close(), TruncateAfter(Config{Dir: p.dir}, version(149))); err != nil {
		t.Fatal(err)
	}
	if l := open(t, p.dir); l.last.lastVersion != version(149) {
		t.Fatalf("last version after truncation is %v", l.last.lastVersion)
	}
}

// L10: a power failure at any point of a compaction leaves either the old or the new segment.
func TestCrashDuringCompaction(t *testing.T) {
	p := newFixture(t, 3, 40)
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	live := func(lsn LSN) bool { return lsn%(2*unit) == 0 }
	whole := false
	for n := 0; !whole; n++ {
		for variant, keep := range []int{0, 3000, 1 << 30} {
			d := p.dir.Crash(nil)
			l := open(t, d)
			d.CutPowerAt(d.Ops()+n, keep)
			var err error
			for _, number := range l.Compactable(^ids.Version(0)) {
				if _, _, err = l.Compact(number, CompactOptions{Live: live, Throttle: noThrottle}); err != nil {
					break
				}
			}
			whole = err == nil
			rng := rand.New(rand.NewPCG(uint64(n), uint64(variant)))
			again, err := Open(Config{Dir: d.Crash(rng), VerifyAll: true})
			if err != nil {
				t.Fatalf("L10: operation %d: %v", n, err)
			}
			p.check(t, again, live)
			compactAll(t, again, CompactOptions{Live: live, Throttle: noThrottle})
			p.check(t, again, live)
		}
	}
}

// L2, L5: any bit flip in a compacted segment is detected. One in data affects a single record,
// which Repair fixes durably.
func TestFlippedBitsInCompacted(t *testing.T) {
	p := newFixture(t, 4, 40)
	live := func(lsn LSN) bool { return lsn%(2*unit) == 0 }
	compactAll(t, p.Log, CompactOptions{Live: live, Throttle: noThrottle})
	p.check(t, p.Log, live)
	size, compacted := p.compactedSize(0)
	if !compacted {
		t.Fatal("nothing was compacted")
	}
	repaired := 0
	for at := int64(0); at < size; at += 1 + at/60 {
		d := p.dir.Crash(nil)
		d.FlipBits(segmentName(0), at, 1<<(at%8))
		l, err := Open(Config{Dir: d})
		if err != nil {
			if errs.KindOf(err) != errs.Corrupt {
				t.Fatalf("L5: bit at %d: %v", at, err)
			}
			continue
		}
		var corruption *CorruptionError
		err = l.Scan(0, func(lsn LSN, r record.Record) error { return p.same(r, lsn, live) })
		if err == nil || errs.KindOf(err) != errs.Corrupt {
			t.Fatalf("L2: bit flip at %d was not detected: %v", at, err)
		}
		if !errors.As(err, &corruption) || l.ScanMetadata(0, func(LSN, record.Record) error { return nil }) != nil {
			continue // the flip hit metadata
		}
		for lsn := range p.original {
			if r, err := l.Record(lsn); lsn != corruption.LSN && (err != nil || p.same(r, lsn, live) != nil) {
				t.Fatalf("bit flip at %d in the data of LSN %d also affects LSN %d: %v", at, corruption.LSN, lsn, err)
			}
		}
		if err := l.Repair(corruption.LSN, p.original[corruption.LSN]); err != nil {
			t.Fatalf("L5: bit at %d: %v", at, err)
		}
		p.check(t, l, live)
		p.check(t, open(t, d.Crash(rand.New(rand.NewPCG(uint64(at), 1)))), live)
		repaired++
	}
	if repaired == 0 {
		t.Fatal("no bit flip hit data")
	}
}

// Compaction fails on corrupt live data, and succeeds after the repair.
func TestCompactCorruptData(t *testing.T) {
	p := newFixture(t, 5, 40)
	var bad LSN
	for _, lsn := range p.lsns {
		if r := p.original[lsn]; p.number(lsn) == 0 && r.Kind() == record.Op && !r.MetadataOnly() &&
			r.DataLen() > 1000 {
			bad = lsn
		}
	}
	p.dir.FlipBits(segmentName(0), int64(bad)+int64(p.original[bad].DataOffset()), 1)
	var corruption *CorruptionError
	if _, _, err := p.Compact(0, only(bad)); !errors.As(err, &corruption) || corruption.LSN != bad {
		t.Fatalf("Compact = %v, want a CorruptionError for the record", err)
	}
	if err := p.Repair(bad, p.original[bad]); err != nil {
		t.Fatal(err)
	}
	if _, _, err := p.Compact(0, only(bad)); err != nil {
		t.Fatal(err)
	}
	p.check(t, p.Log, func(lsn LSN) bool { return p.number(lsn) > 0 || lsn == bad })
}

// L5: several unreadable records in one plain or compacted segment can be repaired one at a time.
func TestCompactUnreadable(t *testing.T) {
	for _, again := range []bool{false, true} {
		p := newFixture(t, 6, 40)
		var live []LSN
		for _, lsn := range p.lsns {
			if r := p.original[lsn]; p.number(lsn) == 0 && r.Kind() == record.Op && !r.MetadataOnly() &&
				r.DataLen() > 4096 {
				live = append(live, lsn)
			}
		}
		if again {
			compactAll(t, p.Log, only(live[:3]...))
		}
		live = live[:2]
		bad := map[int64]bool{}
		for _, lsn := range live {
			at := int64(lsn) + int64(p.original[lsn].DataOffset())
			if again {
				f, err := p.reader.acquire(0)
				if err != nil {
					t.Fatal(err)
				}
				in := f.File.(*compactedFile)
				at = int64(in.data[in.dataAt(at)].fileOff)
				p.reader.release(f)
			}
			bad[at] = true
		}
		p.dir.SetHook(func(op nvmtest.Op) (int, error) {
			for at := range bad {
				switch hit := op.Name == segmentName(0) && op.Off <= at && at < op.Off+int64(op.Len); {
				case hit && op.Verb == nvmtest.Write, op.Verb == nvmtest.Rename: // the sector is replaced
					delete(bad, at)
				case hit && op.Verb == nvmtest.Read:
					return 0, errs.New(errs.IO, "injected: %v", op)
				}
			}
			return op.Len, nil
		})
		for _, lsn := range live {
			var corruption *CorruptionError
			if _, _, err := p.Compact(0, only(live...)); !errors.As(err, &corruption) || corruption.LSN != lsn ||
				errs.KindOf(err) != errs.Corrupt {
				t.Fatalf("recompacting %v: Compact = %v, want a CorruptionError at %d", again, err, lsn)
			}
			if err := p.Repair(lsn, p.original[lsn]); err != nil {
				t.Fatalf("recompacting %v: %v", again, err)
			}
		}
		if _, _, err := p.Compact(0, only(live...)); err != nil {
			t.Fatal(err)
		}
		p.check(t, p.Log, func(lsn LSN) bool { return p.number(lsn) > 0 && !again || slices.Contains(live, lsn) })
	}
}

// R1, L2: reading a compacted file with arbitrary contents fails only with errs.Corrupt.
func FuzzCompacted(f *testing.F) {
	p := newFixture(f, 6, 30)
	compactAll(f, p.Log, allBut(p.lsns[0], p.lsns[3]))
	m := imageOf(f, p.dir)
	f.Add(m[segmentName(0)], uint32(0), byte(0))
	f.Add(m[segmentName(0)], uint32(200), byte(1))
	f.Fuzz(func(t *testing.T, b []byte, at uint32, flip byte) {
		if len(b) > 0 {
			b = slices.Clone(b)
			b[int(at)%len(b)] ^= flip
		}
		d := image{segmentName(0): b}.dir(t)
		dec, err := newDecoder()
		if err != nil {
			t.Fatal(err)
		}
		file, err := openSegment(d, 0, testSize, dec)
		if err != nil {
			if errs.KindOf(err) != errs.Corrupt {
				t.Fatalf("got %v, want errs.Corrupt", err)
			}
			return
		}
		w := window{f: file, size: testSize, ahead: scanAhead}
		for off := int64(headerSize); off < testSize; {
			_, size, err := w.record(off)
			if err != nil {
				if errs.KindOf(err) != errs.Corrupt {
					t.Fatalf("got %v, want errs.Corrupt", err)
				}
				return
			}
			off += int64(size)
		}
	})
}
