package versionlog

import (
	"errors"
	"slices"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/nvm/nvmtest"
	"dfs/versionlog/record"
)

// badSector makes reads of 4096 bytes of the first segment fail, until they are written.
func badSector(dir *nvmtest.CrashableDir, from int64) {
	bad := true
	dir.SetHook(func(op nvmtest.Op) (int, error) {
		touched := op.Name == segmentName(0) && op.Off < from+4096 && op.Off+int64(op.Len) > from
		switch {
		case touched && op.Verb == nvmtest.Write:
			bad = false
		case touched && op.Verb == nvmtest.Read && bad:
			return 0, errs.New(errs.IO, "injected: %v", op)
		}
		return op.Len, nil
	})
}

// L5: Scan returns the records before an unreadable one, reports its LSN, and can resume there
// after the repair.
func TestScanUnreadable(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	l := open(t, dir)
	var copies []record.Record
	var lsns []LSN
	for i := range 4 {
		r := opRecord(ids.MakeVersion(1, uint64(i+1)), 9000)
		copies = append(copies, slices.Clone(r))
		lsns = append(lsns, l.mustAppend(t, r)...)
	}
	l.mustSync(t)
	badSector(dir, (int64(lsns[2])/4096+1)*4096)
	var seen []LSN
	scan := func(from LSN) error {
		return l.Scan(from, func(lsn LSN, _ record.Record) error {
			seen = append(seen, lsn)
			return nil
		})
	}
	var corruption *CorruptionError
	if err := scan(0); !errors.As(err, &corruption) || corruption.LSN != lsns[2] || errs.KindOf(err) != errs.Corrupt {
		t.Fatalf("scanned %v of %v, then got %v", seen, lsns, err)
	}
	if err := errors.Join(l.Repair(corruption.LSN, copies[2]), scan(corruption.LSN)); err != nil ||
		!slices.Equal(seen, lsns) {
		t.Errorf("scanned %v, want %v: %v", seen, lsns, err)
	}
}

// Unreadable metadata is reported too, although Repair cannot fix it. Scan resumes after the bad
// sector, or after a compacted segment whose first sector is bad.
func TestScanUnreadableMetadata(t *testing.T) {
	for _, compacted := range []bool{false, true} {
		p := newFixture(t, 1, 100)
		bad := int64(p.lsns[3])
		if compacted {
			compactAll(t, p.Log, only())
			bad = 0
		}
		badSector(p.dir, bad)
		var corruption *CorruptionError
		err := p.Scan(0, func(LSN, record.Record) error { return nil })
		if !errors.As(err, &corruption) || !corruption.InMetadata || corruption.LSN > p.lsns[3] {
			t.Fatalf("Scan = %v, want a metadata CorruptionError at or before %d", err, p.lsns[3])
		}
		var seen []LSN
		if err := p.Scan(corruption.Next, func(lsn LSN, _ record.Record) error {
			seen = append(seen, lsn)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		resume := slices.IndexFunc(p.lsns, func(lsn LSN) bool {
			return p.number(lsn) > 0 || !compacted && int64(lsn) >= (bad/sector+2)*sector
		})
		if !slices.Equal(seen, p.lsns[resume:]) {
			t.Errorf("compacted %v: scanned %d of %d records after the bad sector",
				compacted, len(seen), len(p.lsns)-resume)
		}
	}
}

// L5: corrupt metadata causes exactly one error, even if its length field is wrong. Scan resumes at
// the next record or, in a compacted segment, at the next metadata frame.
func TestScanCorruptMetadata(t *testing.T) {
	for _, compacted := range []bool{false, true} {
		p := &fixture{dir: nvmtest.NewCrashableDir(), original: map[LSN]record.Record{}}
		p.Log = open(t, p.dir)
		for i := 1; i <= 2000; i++ {
			p.append(t, rec(i, i%3))
		}
		p.mustSync(t)
		lost, at := p.lsns[3:4], int64(p.lsns[3])+52 // the dataLen field
		if compacted {
			compactAll(t, p.Log, only())
			f, err := p.reader.acquire(0)
			if err != nil {
				t.Fatal(err)
			}
			metadata := f.File.(*compactedFile).metadata
			p.reader.release(f)
			at = int64(metadata[0].fileOff) + 10
			if len(metadata) != 2 {
				t.Fatalf("%d metadata frames, want 2", len(metadata))
			}
			lost = p.lsns[:slices.Index(p.lsns, LSN(metadata[1].off))]
		}
		l := open(t, flip(t, p.dir, segmentName(0), int(at)))
		var seen []LSN
		for from, failures := LSN(0), 0; from < l.End(); {
			err := l.Scan(from, func(lsn LSN, _ record.Record) error { seen = append(seen, lsn); return nil })
			var corruption *CorruptionError
			if err == nil {
				break
			}
			failures++
			if failures > 1 || !errors.As(err, &corruption) || !corruption.InMetadata {
				t.Fatalf("compacted %v: %d errors, the last is %v", compacted, failures, err)
			}
			from = corruption.Next
		}
		want := slices.DeleteFunc(slices.Clone(p.lsns), func(lsn LSN) bool { return slices.Contains(lost, lsn) })
		if !slices.Equal(seen, want) {
			t.Errorf("compacted %v: scanned %d records, want %d of %d", compacted, len(seen), len(want), len(p.lsns))
		}
	}
}

// shortReadFile returns the bytes before a bad offset along with an error, as the kernel does.
type shortReadFile struct {
	nvm.File
	bad   int64
	reads int
}

func (f *shortReadFile) ReadAt(p []byte, off int64) (int, error) {
	f.reads++
	if off+int64(len(p)) <= f.bad {
		return f.File.ReadAt(p, off)
	}
	n, _ := f.File.ReadAt(p[:max(0, f.bad-off)], off)
	return n, errs.New(errs.IO, "injected")
}

// A disk retries a bad sector for seconds, so read-ahead must not hit it again for every preceding
// record.
func TestReadsBadSectorOnce(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	f, err := dir.Create("file", 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	bad := &shortReadFile{File: f, bad: 8192}
	w := window{f: bad, size: 1 << 20, ahead: 1 << 20}
	for off := int64(0); off < bad.bad; off += 64 {
		if _, err := w.view(off, 64); err != nil {
			t.Fatal(err)
		}
	}
	if bad.reads != 1 {
		t.Errorf("%d reads", bad.reads)
	}
	if _, err := w.view(bad.bad, 64); errs.KindOf(err) != errs.IO {
		t.Errorf("read of a bad sector: got %v, want errs.IO", err)
	}
}

// L5: ReadData reports any read error as corruption, whether it hits the segment header, the
// metadata or the data.
func TestReadErrorsAreCorruption(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	l := open(t, dir)
	lsn := l.mustAppend(t, opRecord(ids.MakeVersion(1, 1), 9000))[0]
	l.mustSync(t)
	failed := 0
	for nth := range 6 {
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		l = open(t, dir)
		dir.FailNth(nth, errs.IO, false, func(op nvmtest.Op) bool { return op.Verb == nvmtest.Read })
		err := l.ReadData(lsn, 0, make([]byte, 9000))
		dir.SetHook(nil)
		if err == nil {
			continue // the read was retried or not needed
		}
		failed++
		if errs.KindOf(err) != errs.Corrupt {
			t.Errorf("read %d fails: %v", nth, err)
		}
	}
	if failed < 2 {
		t.Errorf("%d reads failed, want at least those of the segment header and the data", failed)
	}
}
