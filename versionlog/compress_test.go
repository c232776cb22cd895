package versionlog

import (
	"bytes"
	"errors"
	"maps"
	"math/rand/v2"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/nvm/nvmtest"
	"dfs/versionlog/record"
)

// words is rec with data that shrinks to about a third.
func words(i, n int) record.Record {
	all := bytes.Fields([]byte("the log of a replica holds records in the order in which its group has delivered them"))
	rng := rand.New(rand.NewPCG(uint64(i), 0))
	var data []byte
	for len(data) < n {
		data = append(append(data, all[rng.IntN(len(all))]...), ' ')
	}
	r := rec(i, n)
	return record.Build(make([]byte, len(r)), r.Header(), r.Op(), data[:n])
}

func TestCompressionPays(t *testing.T) {
	oneIn := func(n int) func(int, int) record.Record {
		return func(i, size int) record.Record {
			if i%n == 0 {
				return rec(i, size)
			}
			return noise(i, size)
		}
	}
	for name, c := range map[string]struct {
		build func(i, size int) record.Record
		want  bool
	}{
		"text":                 {words, true},
		"noise":                {noise, false},
		"half of it is text":   {oneIn(2), true},
		"a tenth is text":      {oneIn(10), false},
		"the same noise again": {func(_, size int) record.Record { return noise(1, size) }, false},
	} {
		l := open(t, nvmtest.NewCrashableDir())
		for i := 1; l.Active() == 0; i++ {
			l.mustAppend(t, c.build(i, 3000))
		}
		// The padding of segment 0 and the unwritten part of segment 1 must not decide.
		for segment := range uint64(2) {
			if pays, err := l.CompressionPays(segment); err != nil || pays != c.want && (segment == 0 || !c.want) {
				t.Errorf("%s, segment %d: pays = %v, %v", name, segment, pays, err)
			}
		}
	}
}

// L10: a compressed segment has all data. Its saving is known after a restart, and after a repair.
func TestCompress(t *testing.T) {
	for name, dir := range dirs(t) {
		const size = 40_000
		l := open(t, dir)
		lsn := l.mustAppend(t, rec(1, size), rec(2, size))[0]
		l.mustSync(t)
		if err := l.Compress(0, noThrottle); err != nil {
			t.Fatal(err)
		}
		stored, _ := l.CompressedLen(lsn)
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		l = open(t, dir)
		reopened := l.Saved()
		if err := l.Repair(lsn, rec(1, size)); err != nil {
			t.Fatal(err)
		}
		if stored == 0 || stored > size/10 || reopened != size-stored || l.Saved() != reopened {
			t.Errorf("%s: %d bytes are stored; %d are saved, and %d after a repair", name, stored, reopened, l.Saved())
		}
		if n := checkPrefix(t, l, []int{0, size, size}); n != 2 {
			t.Errorf("%s: %d records", name, n)
		}
		part := make([]byte, 5000)
		if err := l.ReadData(lsn, 30_000, part); err != nil || !bytes.HasPrefix(pattern(1, size)[30_000:], part) {
			t.Errorf("%s: a read across two frames: %v", name, err)
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// Dead blocks are reclaimed although each compressed frame is smaller than its live blocks, and
// only once.
func TestDeadBlocksOfCompressedSegment(t *testing.T) {
	l := open(t, nvmtest.NewCrashableDir())
	l.mustAppend(t, words(1, 15*record.BlockSize), noise(2, 30_000))
	l.mustSync(t)
	if err := l.Compress(0, noThrottle); err != nil {
		t.Fatal(err)
	}
	before, _ := l.compactedSize(0)
	saved := l.Saved()
	opts := allBut()
	opts.LiveBlock = func(_ LSN, off int) bool { return off/record.BlockSize%2 == 0 }
	if freed := compactAll(t, l, opts); freed < before/3 || l.Saved() > saved*2/3 {
		t.Errorf("%d of %d bytes are freed, and the saving goes from %d to %d", freed, before, saved, l.Saved())
	}
	if w, err := l.EstimateCompaction(0, opts); err != nil || w.Dead != 0 {
		t.Errorf("after the compaction: %+v, %v", w, err)
	}
}

// Compression takes no space that other files need. It uses the ballast if there is one.
func TestCompressOnFullDisk(t *testing.T) {
	for _, hasBallast := range []bool{true, false} {
		dir := nvmtest.NewCrashableDir()
		l := onSmallDisk(t, dir)
		l.mustAppend(t, rec(1, 40_000), rec(2, 40_000))
		l.mustSync(t)
		left := int64(0)
		if !hasBallast {
			l.space.ballast = false
			left = l.rewriteBytes()
		}
		free, _ := l.cfg.Free()
		if _, err := dir.Create("other", free-left); err != nil {
			t.Fatal(err)
		}
		err := l.Compress(0, noThrottle)
		if l.Compacted(0) != hasBallast || errors.Is(err, errs.NoSpace) == hasBallast {
			t.Errorf("with a ballast: %v; compressed: %v, %v", hasBallast, l.Compacted(0), err)
		}
	}
}

func TestSmallReads(t *testing.T) {
	l := open(t, nvmtest.NewCrashableDir())
	lsns := l.mustAppend(t, rec(1, 100), rec(2, 40_000), rec(3, 40_000))
	for i, length := range []int{100, 40_000, record.BlockSize} {
		if err := l.ReadData(lsns[i], 0, make([]byte, length)); err != nil {
			t.Fatal(err)
		}
	}
	first := l.TakeSmallReads()
	second := l.TakeSmallReads()
	if !maps.Equal(first, map[uint64]bool{1: true}) || len(second) > 0 {
		t.Errorf("got %v, and then %v", first, second)
	}
}

// BenchmarkRandomRead reads single blocks of large records, before and after their compression.
func BenchmarkRandomRead(b *testing.B) {
	const size = 1 << 20
	l, err := Open(Config{Dir: nvmtest.NewCrashableDir(), SegmentSize: 16 * size})
	if err != nil {
		b.Fatal(err)
	}
	var lsns []LSN
	for i := 1; l.Active() == 0; i++ {
		lsns = append(lsns, l.mustAppend(b, words(i, size))...)
	}
	l.mustSync(b)
	read := func(b *testing.B) {
		p := make([]byte, record.BlockSize)
		for b.Loop() {
			if err := l.ReadData(lsns[rand.IntN(len(lsns)-1)], rand.IntN(size/len(p))*len(p), p); err != nil {
				b.Fatal(err)
			}
		}
	}
	b.Run("plain", read)
	if err := l.Compress(0, noThrottle); err != nil {
		b.Fatal(err)
	}
	b.Run("compressed", read)
}
