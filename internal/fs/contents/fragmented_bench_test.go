package contents

import (
	"runtime"
	"syscall"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

const (
	manyExtents = 1_000_000
	lineBytes   = 80
)

func threadTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_THREAD, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkRemoveMillionExtents reports the CPU time of the longest operation, which is how long the
// event loop stalls. Each step is followed by a write to the neighbouring files. Use -benchtime 1x.
func BenchmarkRemoveMillionExtents(b *testing.B) {
	const size = manyExtents * lineBytes
	drop := func(i int64) Op {
		if i == 0 {
			return Drop{[]ids.Ino{5}}
		}
		return Prune{}
	}
	for name, step := range map[string]func(i int64) Op{
		"drop":              drop,
		"drop-defragmented": drop,
		"truncate":          func(int64) Op { return Truncate{Ino: 5, Size: 1} },
		"punch":             func(i int64) Op { return PunchHole{Ino: 5, Off: i * MaxUnmap * lineBytes, Len: size} },
	} {
		b.Run(name, func(b *testing.B) {
			kv, err := index.OpenPebble(b.TempDir(), index.PebbleConfig{})
			if err != nil {
				b.Fatal(err)
			}
			h := &bench{b: b, x: index.New(kv, index.Config{})}
			defer h.x.Close()
			h.apply(manyExtents, lineBytes, func(int) Op { return Append{Ino: 5} })
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			var longest, total time.Duration
			timed := func(op Op, length int) {
				began := threadTime()
				h.apply(1, length, func(int) Op { return op })
				took := threadTime() - began
				longest, total = max(longest, took), total+took
			}
			for f := (Finder{Index: h.x, Sub: shard, Ino: 5, AsOf: h.now}); name == "drop-defragmented"; {
				op, run := f.Next()
				if len(run) == 0 {
					break
				}
				timed(op, int(run.Len()))
			}
			for i := range int64(manyExtents/MaxUnmap + 2) {
				timed(step(i), 0)
				if i%100 == 77 {
					for _, ino := range []ids.Ino{4, 6} {
						timed(Append{Ino: ino}, 100)
						timed(Write{Ino: ino, Off: i/100*100 + 50}, 10)
					}
				}
			}
			if r := h.x.At(shard, hlc.Latest); HasGarbage(r) || Usage(r) > 1<<20 {
				b.Fatal("the extents remain")
			}
			b.ReportMetric(longest.Seconds()*1000, "longest-ms")
			b.ReportMetric(total.Seconds(), "total-s")
		})
	}
}
