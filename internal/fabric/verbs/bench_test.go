package verbs

import (
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// onDevice configures the adapter named by DFS_VERBS, or an in-memory fake if it is unset.
func onDevice() func(cfg *Config) {
	name := os.Getenv("DFS_VERBS")
	if name == "" {
		return inMemory()
	}
	return func(cfg *Config) { cfg.Mode, cfg.Device = Required, name }
}

// bench is a pair of nodes with one region each. They react to writes on the reader goroutine, as
// shards does.
type bench struct {
	all    map[ids.NodeID]*Fabric
	mems   map[ids.NodeID][]byte
	onWake map[ids.NodeID]*atomic.Pointer[func()]
	broken chan error
}

// wait blocks until done is closed, or fails the benchmark if the link breaks.
func (x *bench) wait(b *testing.B, done chan struct{}) {
	select {
	case <-done:
	case err := <-x.broken:
		b.Fatalf("the link broke: %v", err)
	}
}

func newBench(b *testing.B, n int) *bench {
	ready, up := make(chan struct{}, 4), make(chan struct{}, 4)
	device := onDevice()
	x := &bench{
		broken: make(chan error, 4),
		mems:   map[ids.NodeID][]byte{},
		onWake: map[ids.NodeID]*atomic.Pointer[func()]{1: {}, 2: {}},
	}
	x.all = startCluster(b, 2, func(cfg *Config) {
		device(cfg)
		onWake := x.onWake[cfg.TCP.Self]
		cfg.TCP.Events = fabric.Events{
			Up:      func(ids.NodeID) { up <- struct{}{} },
			Down:    func(_ ids.NodeID, err error) { x.broken <- err },
			Message: func(ids.NodeID, []byte) { ready <- struct{}{} },
			Wake: func() {
				if fn := onWake.Load(); fn != nil {
					(*fn)()
				}
			},
		}
	})
	<-up
	<-up
	for id, other := range map[ids.NodeID]ids.NodeID{1: 2, 2: 1} {
		x.mems[id] = fabric.Alloc(n)
		x.all[id].Register(1, x.mems[id])
		x.all[id].Send(other, []byte("ready"))
		x.all[id].Flush()
	}
	<-ready
	<-ready
	return x
}

// last returns the last word of the first n bytes of a node's region, which a write stores last.
func (x *bench) last(id ids.NodeID, n int) *uint64 { return &fabric.Words(x.mems[id])[n/8-1] }

// pingPong runs b.N round trips of 64 bytes. Like ib_write_lat, it reports half the median
// round-trip time.
func pingPong(b *testing.B, write func(f *Fabric, to ids.NodeID, count uint64)) {
	x := newBench(b, 4096)
	done := make(chan struct{})
	var echoed uint64 // last counter that node 2 echoed
	times := make([]time.Duration, 0, b.N)
	var start time.Time
	pong := func() {
		if n := atomic.LoadUint64(x.last(2, 64)); n > echoed {
			echoed = n
			write(x.all[2], 1, n)
		}
	}
	ping := func() {
		if n := atomic.LoadUint64(x.last(1, 64)); n <= uint64(len(times)) {
			return
		}
		now := time.Now()
		times = append(times, now.Sub(start))
		if len(times) == b.N {
			close(done)
			return
		}
		start = now
		write(x.all[1], 2, uint64(len(times))+1)
	}
	x.onWake[1].Store(&ping)
	x.onWake[2].Store(&pong)
	b.ResetTimer()
	start = time.Now()
	write(x.all[1], 2, 1)
	x.wait(b, done)
	b.StopTimer()
	slices.Sort(times)
	b.ReportMetric(float64(times[len(times)/2].Nanoseconds())/2000, "p50-us")
}

// BenchmarkLatency64 measures the latency of Write, for comparison with ib_write_lat.
func BenchmarkLatency64(b *testing.B) {
	bufs := map[ids.NodeID][]byte{1: fabric.Alloc(64), 2: fabric.Alloc(64)}
	pingPong(b, func(f *Fabric, to ids.NodeID, count uint64) {
		fabric.Words(bufs[to])[7] = count
		f.Write(to, 1, 0, bufs[to])
		f.Flush()
	})
}

// BenchmarkLatencyRow measures the latency of WriteWords for a row of eight words.
func BenchmarkLatencyRow(b *testing.B) {
	pingPong(b, func(f *Fabric, to ids.NodeID, count uint64) {
		f.WriteWords(to, 1, 0, []uint64{count, 0, 0, 0, 0, 0, 0, count})
		f.Flush()
	})
}

// The bandwidth benchmarks keep a full window of zero-copy writes in flight, with a counter after
// each MiB.
func BenchmarkBandwidth64K(b *testing.B) { bandwidth(b, 64<<10, 16, true) }
func BenchmarkBandwidth1M(b *testing.B)  { bandwidth(b, 1<<20, 1, true) }

// BenchmarkCounted64K adds the cost of a counter, wakeup and acknowledgement for every write.
func BenchmarkCounted64K(b *testing.B) { bandwidth(b, 64<<10, 1, true) }

// BenchmarkCopied64K sends through the staging buffer.
func BenchmarkCopied64K(b *testing.B) { bandwidth(b, 64<<10, 16, false) }

func bandwidth(b *testing.B, size, batch int, source bool) {
	const bytes = 8 << 20 // bytes in flight; matches ib_write_bw at 64 KiB
	ahead := bytes / size
	x := newBench(b, 64+bytes)
	src := fabric.Alloc(bytes)
	if source {
		defer x.all[1].Source(src)()
	}
	done := make(chan struct{})
	var sent int
	var seen uint64
	receive := func() {
		if n := atomic.LoadUint64(x.last(2, 8)); n > seen {
			seen = n
			x.all[2].WriteWords(1, 1, 0, []uint64{n})
			x.all[2].Flush()
		}
	}
	send := func() {
		got := int(atomic.LoadUint64(x.last(1, 8)))
		if got == b.N && sent == got {
			sent++
			close(done)
		}
		for sent < b.N && sent+min(batch, b.N-sent) <= got+ahead {
			for range min(batch, b.N-sent) {
				slot := sent % ahead * size
				x.all[1].Write(2, 1, 64+slot, src[slot:slot+size])
				sent++
			}
			x.all[1].WriteWords(2, 1, 0, []uint64{uint64(sent)})
			x.all[1].Flush()
		}
	}
	b.SetBytes(int64(size))
	x.onWake[1].Store(&send)
	x.onWake[2].Store(&receive)
	b.ResetTimer()
	x.all[2].WriteWords(1, 1, 8, []uint64{1}) // wakes node 1
	x.all[2].Flush()
	x.wait(b, done)
	b.StopTimer()
}
