package versionlog

import (
	"errors"
	"math/rand/v2"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/tests/testenv"
	"dfs/versionlog/record"
)

// L5: reads detect corrupt data. Repair durably fixes it from a matching record and rejects any
// other.
func TestRepair(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	l, err := Open(Config{Dir: dir, SegmentSize: MinSegmentSize})
	if err != nil {
		t.Fatal(err)
	}
	good := opRecord(ids.MakeVersion(1, 1), 9000)
	copyOf := append(record.Record(nil), good...)
	lsn := l.mustAppend(t, good)[0]
	l.mustSync(t)
	f, err := dir.OpenWrite(segmentName(0), MinSegmentSize)
	if err != nil {
		t.Fatal(err)
	}
	off := int64(lsn) + int64(good.DataOffset()) + 5000
	if err := errors.Join(f.WriteAt(off, []byte{1, 2, 3}), f.Persist()); err != nil {
		t.Fatal(err)
	}
	p := make([]byte, 9000)
	if err := l.ReadData(lsn, 0, p); errs.KindOf(err) != errs.Corrupt {
		t.Fatalf("L2: read of corrupt data: got %v, want errs.Corrupt", err)
	}
	var corruption *CorruptionError
	err = l.Scan(0, func(LSN, record.Record) error { return nil })
	if !errors.As(err, &corruption) || corruption.LSN != lsn || errs.KindOf(err) != errs.Corrupt {
		t.Fatalf("scan of corrupt data: %v", err)
	}
	if meta, err := l.Metadata(lsn); err != nil || meta.Header().Version != ids.MakeVersion(1, 1) {
		t.Fatalf("metadata of a record with corrupt data: %v", err)
	}
	other := opRecord(ids.MakeVersion(1, 1), 9000)
	other[other.DataOffset()] ^= 1
	for _, bad := range []record.Record{
		other, opRecord(ids.MakeVersion(1, 2), 9000), opRecord(ids.MakeVersion(1, 1), 8000),
	} {
		if err := l.Repair(lsn, bad); errs.KindOf(err) != errs.Corrupt {
			t.Errorf("Repair with a mismatched record: got %v, want errs.Corrupt", err)
		}
	}
	if err := l.Repair(lsn, copyOf); err != nil {
		t.Fatal(err)
	}
	if err := l.ReadData(lsn, 0, p); err != nil {
		t.Fatalf("after the repair: %v", err)
	}
	for seed := range testenv.Seeds(t, 0, 8) { // the repair is durable
		l, err := Open(Config{Dir: dir.Crash(rand.New(rand.NewPCG(seed, 1))), SegmentSize: MinSegmentSize})
		if err != nil {
			t.Fatalf("L5: after the repair and a crash: %v", err)
		}
		if err := l.ReadData(lsn, 0, p); err != nil {
			t.Fatalf("L5: after the repair and a crash: %v", err)
		}
		_ = l.Close()
	}
}

// An unreadable sector counts as corruption, and rewriting it repairs it.
func TestRepairUnreadable(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	l := open(t, dir)
	good := opRecord(ids.MakeVersion(1, 1), 9000)
	copyOf := append(record.Record(nil), good...)
	lsn := l.mustAppend(t, good)[0]
	l.mustSync(t)
	badSector(dir, 4096)
	p := make([]byte, 9000)
	if err := l.ReadData(lsn, 0, p); errs.KindOf(err) != errs.Corrupt {
		t.Fatalf("read of a bad sector: got %v, want errs.Corrupt", err)
	}
	if err := errors.Join(l.Repair(lsn, copyOf), l.ReadData(lsn, 0, p)); err != nil {
		t.Fatal(err)
	}
}

// L6: a failed sync during Repair stops the log. Unsynced appends to the same file may be lost, and
// the next sync would not report that.
func TestFailedRepair(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	l := open(t, dir)
	good := opRecord(ids.MakeVersion(1, 1), 9000)
	copyOf := append(record.Record(nil), good...)
	lsn := l.mustAppend(t, good)[0]
	l.mustSync(t)
	l.mustAppend(t, opRecord(ids.MakeVersion(1, 2), 100))
	dir.FailNth(0, errs.IO, false, func(op nvmtest.Op) bool { return op.Verb == nvmtest.Persist })
	if err := l.Repair(lsn, copyOf); errs.KindOf(err) != errs.IO {
		t.Fatalf("Repair = %v, want errs.IO", err)
	}
	if _, err := l.Sync(); err == nil {
		t.Error("L6: Sync succeeded after a failed sync of the same file")
	}
}
