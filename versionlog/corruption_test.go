package versionlog

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
	"dfs/nvm/nvmtest"
	"dfs/versionlog/record"
)

// image holds the contents of a log's files by name.
type image map[string][]byte

func imageOf(t testing.TB, d nvm.Dir) image {
	t.Helper()
	entries, err := d.List()
	if err != nil {
		t.Fatal(err)
	}
	m := make(image)
	for _, e := range entries {
		f, err := d.Open(e.Name)
		if err != nil {
			t.Fatal(err)
		}
		m[e.Name] = make([]byte, e.Size)
		if _, err := f.ReadAt(m[e.Name], 0); err != nil {
			t.Fatal(err)
		}
	}
	return m
}

func (m image) dir(t testing.TB) *nvmtest.CrashableDir {
	t.Helper()
	d := nvmtest.NewCrashableDir()
	for name, b := range m {
		f, err := d.Create(name, int64(len(b)))
		if err == nil {
			err = f.WriteAt(0, b)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return d.Crash(nil)
}

// smallLog returns a two-segment log, the data sizes of its records, and the used bytes of each
// file.
func smallLog(t testing.TB) (m image, sizes []int, used map[string]int) {
	d := nvmtest.NewCrashableDir()
	l := open(t, d)
	sizes = []int{0, 0, 200, 4100, 0, testSize - 5500, 300, 0}
	for i := 1; i < len(sizes); i++ {
		l.mustAppend(t, rec(i, sizes[i]))
		if i%2 == 0 {
			l.mustSync(t)
		}
	}
	end := l.offset(l.End())
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	return imageOf(t, d), sizes, map[string]int{
		segmentName(0): testSize, segmentName(1): int(end), watermarkName: watermarkSize,
	}
}

// flip returns a copy of a directory with one bit flipped.
func flip(t *testing.T, d *nvmtest.CrashableDir, name string, at int) *nvmtest.CrashableDir {
	t.Helper()
	d = d.Crash(nil)
	f, err := d.OpenWrite(name, 0)
	if err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 1)
	if _, err := f.ReadAt(b, int64(at)); err != nil {
		t.Fatal(err)
	}
	b[0] ^= 1 << (at % 8)
	if err := errors.Join(f.WriteAt(int64(at), b), f.Persist()); err != nil {
		t.Fatal(err)
	}
	return d
}

// checkCorrupt checks that opening a corrupted log either reports the corruption or recovers every
// record intact.
func checkCorrupt(t *testing.T, d nvm.Dir, sizes []int, what string, at int) {
	t.Helper()
	l, err := Open(Config{Dir: d, VerifyAll: true})
	if err != nil {
		if !errors.Is(err, errs.Corrupt) || !strings.Contains(err.Error(), what) {
			t.Fatalf("L5: corruption at %d of %s: %v", at, what, err)
		}
		return
	}
	if n := checkPrefix(t, l, sizes); n != len(sizes)-1 {
		t.Fatalf("L5: corruption at %d of %s: only %d records", at, what, n)
	}
}

// worthFlipping skips most of the large record's data and most of the space between the watermark's
// slots.
func worthFlipping(i, used int) bool {
	return i < 700 || i > used-700 || i%4096 < 40 || i%61 == 0
}

// L2, L5: any single bit flip is either reported or harmless.
func TestFlippedBits(t *testing.T) {
	m, sizes, used := smallLog(t)
	d := m.dir(t)
	for name, n := range used {
		for i := range n {
			if worthFlipping(i, n) {
				checkCorrupt(t, flip(t, d, name, i), sizes, name, i)
			}
		}
	}
}

// L2: data that is corrupted while the log is open is never returned.
func TestFlippedBitsWhileOpen(t *testing.T) {
	m, sizes, used := smallLog(t)
	d := m.dir(t)
	for name, n := range used {
		if name == watermarkName {
			continue
		}
		for i := 0; i < n; i += 1 + i/50 {
			l := open(t, d)
			l.dir = flip(t, d, name, i)
			l.reader.init(l.dir, l.size, l.reader.zstd, l.cfg)
			k := 0
			err := l.Scan(0, func(lsn LSN, r record.Record) error {
				k++
				if !bytes.Equal(r.Data(), pattern(k, sizes[k])) {
					t.Fatalf("L2: flip at %d of %s: wrong data scanned", i, name)
				}
				return nil
			})
			if err != nil && (!errors.Is(err, errs.Corrupt) || !strings.Contains(err.Error(), name)) {
				t.Fatalf("flip at %d of %s: %v", i, name, err)
			}
			readAll(t, l, sizes)
		}
	}
}

// readAll checks that reading each record returns either the correct data or errs.Corrupt.
func readAll(t *testing.T, l *Log, sizes []int) {
	t.Helper()
	at := LSN(headerSize)
	for i := 1; i < len(sizes); i++ {
		size := LSN(len(rec(i, sizes[i])))
		if l.offset(at)+int64(size) > l.size {
			at = l.start(l.number(at)+1) + headerSize
		}
		p := make([]byte, sizes[i])
		if err := l.ReadData(at, 0, p); err == nil && !bytes.Equal(p, pattern(i, sizes[i])) {
			t.Fatalf("L2: record %d: wrong data read", i)
		} else if err != nil && !errors.Is(err, errs.Corrupt) {
			t.Fatal(err)
		}
		at += size
	}
}

// L5: missing, truncated and swapped segments are reported.
func TestMissingFiles(t *testing.T) {
	m, sizes, _ := smallLog(t)
	for name, c := range map[string]struct {
		change func(m image)
		what   string
	}{
		"last missing":  {func(m image) { delete(m, segmentName(1)) }, segmentName(1)},
		"first missing": {func(m image) { delete(m, segmentName(0)) }, ""},
		"all missing": {func(m image) {
			delete(m, segmentName(0))
			delete(m, segmentName(1))
			delete(m, segmentName(2))
		}, "all segments"},
		"first truncated": {func(m image) { m[segmentName(0)] = m[segmentName(0)][:30_000] }, segmentName(0)},
		"last truncated":  {func(m image) { m[segmentName(1)] = m[segmentName(1)][:100] }, segmentName(1)},
		"last is empty":   {func(m image) { m[segmentName(1)] = nil }, segmentName(1)},
		"exchanged": {func(m image) {
			m[segmentName(0)], m[segmentName(1)] = m[segmentName(1)], m[segmentName(0)]
		}, segmentName(0)},
		"middle missing": {func(m image) {
			m[segmentName(3)] = m[segmentName(1)]
			delete(m, segmentName(1))
			delete(m, segmentName(2))
		}, segmentName(1)},
		"header is wiped": {func(m image) { clear(m[segmentName(1)][:headerSize]) }, segmentName(1)},
	} {
		for _, withWatermark := range []bool{true, false} {
			t.Run(name, func(t *testing.T) {
				damaged := make(image)
				for file, b := range m {
					damaged[file] = bytes.Clone(b)
				}
				c.change(damaged)
				if !withWatermark {
					delete(damaged, watermarkName)
				}
				l, err := Open(Config{Dir: damaged.dir(t)})
				if withWatermark && c.what != "" &&
					(!errors.Is(err, errs.Corrupt) || !strings.Contains(err.Error(), c.what)) {
					t.Fatalf("L5: %v", err)
				}
				if err == nil && c.what != "" {
					checkPrefix(t, l, sizes)
				}
			})
		}
	}
}

// L5: a segment that disappears while the log is open is reported as corruption.
func TestMissingWhileOpen(t *testing.T) {
	m, _, _ := smallLog(t)
	d := m.dir(t)
	l := open(t, d)
	if err := d.Remove(segmentName(0)); err != nil {
		t.Fatal(err)
	}
	if err := l.ReadData(headerSize, 0, nil); !errors.Is(err, errs.Corrupt) ||
		!strings.Contains(err.Error(), segmentName(0)) {
		t.Fatalf("L5: %v", err)
	}
}

// L5: without the watermark, a later record's durable field shows that an invalid record is corrupt
// rather than torn.
func TestDurableFieldRevealsCorruption(t *testing.T) {
	m, _, _ := smallLog(t)
	delete(m, watermarkName)
	m[segmentName(0)][headerSize+10] ^= 1
	err := open(t, m.dir(t)).Scan(0, func(LSN, record.Record) error { return nil })
	if !errors.Is(err, errs.Corrupt) || !strings.Contains(err.Error(), segmentName(0)+" at offset 64") {
		t.Fatalf("L5: %v", err)
	}
	// Without the watermark, corruption of the last record is indistinguishable from a torn write.
	m, sizes, used := smallLog(t)
	delete(m, watermarkName)
	m[segmentName(1)][used[segmentName(1)]-60] ^= 1
	if n := checkPrefix(t, open(t, m.dir(t)), sizes); n != len(sizes)-2 {
		t.Fatalf("%d records", n)
	}
}

// Recovery skips zeros by the sector, yet finds a single byte after the end of the log.
func TestStrayByteIsErased(t *testing.T) {
	m, _, used := smallLog(t)
	name := segmentName(1)
	for off := testSize - sector; off > used[name]; off -= sector {
		for _, at := range []int{off - 1, off, off + unit, off + sector - 1} {
			m[name][at] = 1
			d := m.dir(t)
			m[name][at] = 0
			if open(t, d); imageOf(t, d)[name][at] != 0 {
				t.Fatalf("the byte at offset %d is still there", at)
			}
		}
	}
}

// L1: a valid record at the wrong LSN, as a misdirected write leaves it, is ignored.
func TestMisplacedRecord(t *testing.T) {
	m, sizes, used := smallLog(t)
	end := used[segmentName(1)]
	copy(m[segmentName(1)][end:], m[segmentName(0)][headerSize:][:128])
	if n := checkPrefix(t, open(t, m.dir(t)), sizes); n != len(sizes)-1 {
		t.Fatalf("%d records", n)
	}
}

// A read error is not mistaken for the end of the log. Open fails or, if the error is transient,
// recovers all records.
func TestReadErrorDoesNotEndLog(t *testing.T) {
	m, sizes, _ := smallLog(t)
	for _, lasting := range []bool{false, true} {
		for n := 0; ; n++ {
			d, reads := m.dir(t), 0
			d.SetHook(func(op nvmtest.Op) (int, error) {
				if op.Verb != nvmtest.Read {
					return op.Len, nil
				}
				reads++
				if reads == n+1 || lasting && reads > n {
					return 0, errs.New(errs.IO, "injected: %v", op)
				}
				return op.Len, nil
			})
			l, err := Open(Config{Dir: d, VerifyAll: true})
			d.SetHook(nil)
			switch {
			case err == nil && (!lasting || reads <= n):
				if found := checkPrefix(t, l, sizes); found != len(sizes)-1 {
					t.Fatalf("read %d failed, and Open found %d records", n, found)
				}
			case !errors.Is(err, errs.IO) || errors.Is(err, errs.Corrupt):
				t.Fatalf("read %d failed: Open returned %v, want errs.IO", n, err)
			}
			if reads <= n {
				break
			}
		}
	}
}

// Unrelated files in the log's directory are left alone.
func TestForeignFiles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	d, err := nvm.OpenOS(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"segment-1", "segment-000000000x", "segment-0000000000.bak", "README"} {
		if err := os.WriteFile(filepath.Join(path, name), []byte("foreign"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	l := open(t, d)
	l.mustAppend(t, rec(1, 10))
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(path, "README")); err != nil || string(got) != "foreign" {
		t.Fatalf("%q, %v", got, err)
	}
}

// L1, L2: for any segment contents, Open either reports corruption or returns a log that verifies
// and accepts appends.
func FuzzRecover(f *testing.F) {
	m, _, used := smallLog(f)
	f.Add(m[segmentName(0)][:5000], m[watermarkName][:watermarkLen])
	f.Add(m[segmentName(1)][:used[segmentName(1)]], []byte{})
	f.Add([]byte{}, []byte{})
	f.Fuzz(func(t *testing.T, seg, mark []byte) {
		file := make([]byte, testSize)
		copy(file, seg)
		marks := make([]byte, watermarkSize)
		copy(marks, mark)
		dir := image{segmentName(0): file, watermarkName: marks}.dir(t)
		// Without VerifyAll, Open leaves corrupt durable data for another replica to repair.
		l, err := Open(Config{Dir: dir, SegmentSize: testSize, VerifyAll: true})
		if err != nil {
			if !errors.Is(err, errs.Corrupt) {
				t.Fatalf("got %v, want errs.Corrupt", err)
			}
			return
		}
		count := func() (n int) {
			if err := l.Scan(0, func(LSN, record.Record) error { n++; return nil }); err != nil {
				t.Fatal(err)
			}
			return n
		}
		before := count()
		l.mustAppend(t, rec(1, 100))
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		l = open(t, l.dir)
		if n := count(); n != before+1 {
			t.Fatalf("L1: %d records, then %d", before, n)
		}
	})
}

// L3: if a crash loses the first segment's directory entry, the only valid prefix is the empty log.
func TestFirstSegmentMissing(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	l, err := Open(Config{Dir: dir, SegmentSize: MinSegmentSize})
	if err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); l.End() < LSN(MinSegmentSize)+4096; i++ {
		if _, err := l.Append([]record.Record{rec(int(i), 4096)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := dir.Remove(segmentName(0)); err != nil {
		t.Fatal(err)
	}
	l, err = Open(Config{Dir: dir, SegmentSize: MinSegmentSize})
	if err != nil {
		t.Fatal(err)
	}
	if l.End() != 0 {
		t.Errorf("L3: the log ends at %d without its first segment", l.End())
	}
}

// L2, L5: recovery continues past a record in which only the data is corrupt, even in a segment
// that it fully verifies. Reads report the corruption, and Repair fixes it.
func TestCorruptDataDoesNotEndLog(t *testing.T) {
	for _, withWatermark := range []bool{true, false} {
		m, sizes, _ := smallLog(t)
		if !withWatermark {
			delete(m, watermarkName) // later records prove that it was durable
		}
		const hit = 3 // in the first segment, which Open verifies if there is no watermark
		at := LSN(headerSize)
		for i := 1; i < hit; i++ {
			at += LSN(len(rec(i, sizes[i])))
		}
		damaged := rec(hit, sizes[hit])
		m[segmentName(0)][int(at)+damaged.DataOffset()+100] ^= 1
		l := open(t, m.dir(t))
		n := 0
		if err := l.ScanMetadata(0, func(LSN, record.Record) error {
			n++
			return nil
		}); err != nil || n != len(sizes)-1 {
			t.Fatalf("%d records of %d, %v", n, len(sizes)-1, err)
		}
		if err := l.ReadData(at, 0, make([]byte, sizes[hit])); !errors.Is(err, errs.Corrupt) {
			t.Errorf("L2: read of corrupt data: got %v, want errs.Corrupt", err)
		}
		if err := l.Repair(at, damaged); err != nil {
			t.Fatal(err)
		}
		l.mustAppend(t, rec(len(sizes), 10))
		if n := checkPrefix(t, l, append(sizes, 10)); n != len(sizes) {
			t.Errorf("%d records after the repair", n)
		}
	}
}
