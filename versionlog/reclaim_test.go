package versionlog

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/nvm/nvmtest"
	"dfs/tests/testenv"
	"dfs/versionlog/record"
)

// noise is rec with data that does not compress.
func noise(i, n int) record.Record {
	r, data := rec(i, n), make([]byte, n)
	rand.NewChaCha8([32]byte{byte(i), byte(i >> 8)}).Read(data)
	return record.Build(make([]byte, len(r)), r.Header(), r.Op(), data)
}

// onSmallDisk opens a log on a disk of eight segments, of which it leaves one to other files.
func onSmallDisk(t *testing.T, dir *nvmtest.CrashableDir) *Log {
	const capacity = 8 * testSize
	dir.SetCapacity(capacity)
	l, err := Open(Config{Dir: dir, SegmentSize: testSize, KeepFree: testSize, Free: func() (int64, error) {
		files, err := dir.List()
		free := int64(capacity)
		for _, f := range files {
			free -= f.Size
		}
		return free, err
	}})
	if err == nil {
		err = l.Measure()
	}
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// L12: every segment can be compacted after the log and another application have filled the disk.
func TestCompactOnFullDisk(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	l := onSmallDisk(t, dir)
	room, dead := l.Available(), []LSN(nil)
	for i := 1; ; i++ {
		lsns, err := l.Append([]record.Record{noise(i, 2000)})
		if errors.Is(err, errs.NoSpace) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		if i%20 == 0 {
			dead = append(dead, lsns[0])
		}
		if got, want := l.Available(), room-int64(l.End()); got != want {
			t.Fatalf("Available = %d after %d records, want %d", got, i, want)
		}
	}
	l.mustSync(t)
	free, _ := l.cfg.Free()
	if free < l.cfg.KeepFree {
		t.Fatalf("L12: the log left %d bytes free", free)
	}
	if _, err := dir.Create("other", free); err != nil {
		t.Fatal(err)
	}
	opts := allBut(dead...)
	opts.Force = true
	if freed := compactAll(t, l, opts); freed < int64(len(dead)-2)*2000 {
		t.Errorf("%d bytes freed of %d dead records", freed, len(dead))
	}
	if size := dir.Size(ballastName); size != l.rewriteBytes() {
		t.Errorf("the ballast has %d bytes after compaction", size)
	}
}

// Sealing does not reduce the available space, and the log recovers from a crash at each stage.
func TestSeal(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	l := onSmallDisk(t, dir)
	live := noise(2, 5000)
	lsns := l.mustAppend(t, noise(1, 5000), live)
	l.mustSync(t)
	recovers := func() {
		t.Helper()
		for seed := range testenv.Seeds(t, 0, 10) {
			again, got := onSmallDisk(t, dir.Crash(rand.New(rand.NewPCG(seed, 1)))), make([]byte, 5000)
			again.mustAppend(t, rec(3, 10))
			if err := again.ReadData(lsns[1], 0, got); err != nil || !bytes.Equal(got, live.Data()) {
				t.Fatalf("seed %d: the live record is lost: %v", seed, err)
			}
		}
	}
	room := l.Available()
	if err := l.Seal(l.Active()); err != nil || l.Available() != room {
		t.Fatalf("Available went from %d to %d: %v", room, l.Available(), err)
	}
	recovers()
	l.mustSync(t)
	compactAll(t, l, allBut(lsns[0]))
	if l.Available() < room+4500 || l.Available() > room+5500 {
		t.Errorf("compacting 5000 dead bytes gained %d", l.Available()-room)
	}
	recovers()
}

// A power failure may keep the padding of a Seal, and lose the header of the next segment. The log then ends
// on the boundary, and its full segment is still the active one.
func TestSealAfterInterruptedSeal(t *testing.T) {
	dir := nvmtest.NewCrashableDir()
	l := open(t, dir)
	l.mustAppend(t, noise(1, 5000))
	l.mustSync(t)
	if err := l.Seal(0); err != nil {
		t.Fatal(err)
	}
	onBoundary := 0
	for seed := range uint64(50) {
		again := open(t, dir.Crash(rand.New(rand.NewPCG(seed, 1))))
		if again.End() == testSize {
			onBoundary++
		}
		if err := again.Seal(0); err != nil {
			t.Fatal(err)
		}
		again.mustSync(t)
		if got := again.Compactable(version(1)); len(got) != 1 {
			t.Fatalf("seed %d: the log ends at %d, and the compactable segments are %v", seed, again.End(), got)
		}
		again.mustAppend(t, rec(2, 10))
	}
	if onBoundary == 0 {
		t.Error("no crash has left the log on the boundary")
	}
}

// R6: the dead blocks of a live record are reclaimed, also from a compacted segment. The record
// still verifies, and reads never return an erased block.
func TestCompactErasesBlocks(t *testing.T) {
	const blocks = 12
	l, r := open(t, nvmtest.NewCrashableDir()), noise(1, blocks*record.BlockSize+100)
	lsn := l.mustAppend(t, r, noise(2, 30_000))[0]
	l.mustSync(t)
	dead := map[int]bool{}
	opts := allBut()
	opts.Force = true
	opts.LiveBlock = func(_ LSN, off int) bool { return !dead[off/record.BlockSize] }
	for _, block := range []int{3, 0, 8, 11} {
		dead[block] = true
		before, _ := l.EstimateCompaction(0, opts)
		freed := compactAll(t, l, opts)
		if after, _ := l.EstimateCompaction(0, opts); before.Dead < 3500 || freed < 3500 || after.Dead != 0 {
			t.Errorf("block %d: %d bytes were dead, %d are freed, %d remain", block, before.Dead, freed, after.Dead)
		}
		if _, err := l.Record(lsn); err != nil {
			t.Fatal(err)
		}
		for i := range blocks + 1 {
			off, got := i*record.BlockSize+50, make([]byte, 50)
			err := l.ReadData(lsn, off, got)
			if dead[i] && !errors.Is(err, errs.Stale) ||
				!dead[i] && (err != nil || !bytes.HasPrefix(r.Data()[off:], got)) {
				t.Errorf("block %d (dead: %v) reads as %x, %v", i, dead[i], got, err)
			}
		}
	}
}
