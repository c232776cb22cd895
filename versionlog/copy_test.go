package versionlog

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/versionlog/record"
)

// L9, L1: metadata-only records and their copies survive crashes and truncation, and the data is
// readable only at the copy's LSN.
func TestMetadataOnlyRecords(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	cfg := Config{Dir: dir, SegmentSize: MinSegmentSize}
	l, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	const records = 100
	var lsns, copies []LSN
	var full []record.Record
	for i := range records {
		r := opRecord(ids.MakeVersion(1, uint64(i+1)), 20_000)
		full = append(full, bytes.Clone(r))
		if i%2 == 0 {
			r = r.WithoutData()
		}
		lsns = append(lsns, l.mustAppend(t, r)...)
	}
	p := make([]byte, 10_000)
	for i := 0; i < records; i += 4 {
		meta, err := l.Metadata(lsns[i])
		if err != nil {
			t.Fatal(err)
		}
		if _, err := CopyOf(meta, make([]byte, 20_000)); errs.KindOf(err) != errs.Corrupt {
			t.Fatalf("L2: CopyOf with wrong data: got %v, want errs.Corrupt", err)
		}
		c, err := CopyOf(meta, full[i].Data())
		if err != nil {
			t.Fatal(err)
		}
		copies = append(copies, l.mustAppend(t, c)...)
		if of, err := CopiedFrom(c); err != nil || of != lsns[i] {
			t.Fatalf("copied from %d, %v; want %d", of, err, lsns[i])
		}
		if err := l.Repair(lsns[i], full[i]); errs.KindOf(err) != errs.Corrupt {
			t.Fatalf("L9: Repair of a metadata-only record: got %v, want errs.Corrupt", err)
		}
	}
	if v, _ := l.Last(); v != ids.MakeVersion(1, records) {
		t.Fatalf("the last version is %v", v)
	}
	meta, err := l.Metadata(lsns[2])
	if err != nil {
		t.Fatal(err)
	}
	none := l.mustAppend(t, ReclaimedCopyOf(meta))[0]
	l.mustSync(t)
	cfg.Dir, cfg.VerifyAll = dir.Crash(rand.New(rand.NewPCG(1, 1))), true
	if l, err = Open(cfg); err != nil {
		t.Fatal(err)
	}
	for i, lsn := range lsns {
		at, err := l.Find(ids.MakeVersion(1, uint64(i+1)))
		if err != nil || at != lsn {
			t.Fatalf("version %d is at %d, %v; want %d", i+1, at, err, lsn)
		}
		err = l.ReadData(lsn, 5000, p)
		var metadataOnly *MetadataOnlyError
		if i%2 == 0 &&
			(!errors.As(err, &metadataOnly) || metadataOnly.LSN != lsn || errs.KindOf(err) != errs.Unavailable) ||
			i%2 == 1 && err != nil {
			t.Fatalf("L9: reading record %d: %v", i, err)
		}
		if i%4 == 0 {
			if err := l.ReadData(copies[i/4], 5000, p); err != nil || !bytes.Equal(p, full[i].Data()[5000:15_000]) {
				t.Fatalf("L9: reading the copy of record %d: %v", i, err)
			}
		}
	}
	if meta, err = l.Metadata(none); err != nil || !meta.Reclaimed() || meta.DataLen() != 20_000 {
		t.Fatalf("reclaimed copy: Reclaimed = %v, %v", meta.Reclaimed(), err)
	}
	if of, err := CopiedFrom(meta); err != nil || of != lsns[2] {
		t.Fatalf("reclaimed copy: CopiedFrom = %d, %v; want %d", of, err, lsns[2])
	}
	if err := l.ReadData(none, 5000, p); errs.KindOf(err) != errs.Stale {
		t.Fatalf("R5: read of reclaimed data: got %v, want errs.Stale", err)
	}
	if _, err := l.Find(ids.MakeVersion(1, records+1)); errs.KindOf(err) != errs.NotFound {
		t.Fatalf("Find of an absent version: got %v, want errs.NotFound", err)
	}
	count := map[record.Kind]int{}
	metadata := map[LSN]int{}
	if err := l.Scan(0, func(_ LSN, r record.Record) error { count[r.Kind()]++; return nil }); err != nil {
		t.Fatal(err)
	}
	if err := l.ScanMetadata(0, func(lsn LSN, r record.Record) error {
		metadata[lsn] = r.DataLen()
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if count[record.Op] != records || count[record.Copy] != len(copies)+1 || len(metadata) != records+len(copies)+1 ||
		metadata[lsns[3]] != 20_000 {
		t.Fatalf("Scan found %v, ScanMetadata %d records", count, len(metadata))
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if err := TruncateAfter(cfg, ids.MakeVersion(1, 50)); err != nil {
		t.Fatal(err)
	}
	if l, err = Open(cfg); err != nil {
		t.Fatal(err)
	}
	clear(count)
	if err := l.Scan(0, func(_ LSN, r record.Record) error { count[r.Kind()]++; return nil }); err != nil {
		t.Fatal(err)
	}
	if v, _ := l.Last(); v != ids.MakeVersion(1, 50) || count[record.Op] != 50 || count[record.Copy] != 50/4+1+1 {
		t.Fatalf("L8: the log ends with %v at %d; it has %v", v, l.End(), count)
	}
}

// Find extends its sample table as the active segment grows.
func TestFindWhileAppending(t *testing.T) {
	l, err := Open(Config{Dir: nvmtest.NewCrashableDir(), SegmentSize: MinSegmentSize})
	if err != nil {
		t.Fatal(err)
	}
	var lsns []LSN
	for i := range 2000 {
		lsns = append(lsns, l.mustAppend(t, opRecord(ids.MakeVersion(1, uint64(2*i+2)), i%5*100))...)
		want := i
		if i%3 == 0 {
			want = i / 2
		}
		if at, err := l.Find(ids.MakeVersion(1, uint64(2*want+2))); err != nil || at != lsns[want] {
			t.Fatalf("version %d of %d is at %d, %v; want %d", want, i, at, err, lsns[want])
		}
		if _, err := l.Find(ids.MakeVersion(1, uint64(2*want+1))); errs.KindOf(err) != errs.NotFound {
			t.Fatalf("Find of an absent version: got %v, want errs.NotFound", err)
		}
	}
}
