package tcp

import (
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"testing"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// startPair starts two connected fabrics. Each node's Wake signals wake[id].
func startPair(b testing.TB, edit func(cfg *Config)) (one, two *Fabric, wake map[ids.NodeID]chan struct{}) {
	up := make(chan struct{}, 2)
	wake = map[ids.NodeID]chan struct{}{1: make(chan struct{}, 1), 2: make(chan struct{}, 1)}
	all := startCluster(b, 2, func(cfg *Config) {
		w := wake[cfg.Self]
		cfg.Events.Up = func(ids.NodeID) { up <- struct{}{} }
		cfg.Events.Wake = func() {
			select {
			case w <- struct{}{}:
			default:
			}
		}
		edit(cfg)
	})
	<-up
	<-up
	return all[1], all[2], wake
}

func defaultConfig(*Config) {}

// BenchmarkRoundTrip bounces a 64-byte row between two nodes. The reader goroutine replies inline,
// as it usually does in a real node.
func BenchmarkRoundTrip(b *testing.B) {
	for _, c := range []struct {
		name string
		edit func(cfg *Config)
	}{{"unix", defaultConfig}, {"TCP", forceTCP}, {"net.Conn", func(cfg *Config) { cfg.Secure = wrapConn }}} {
		b.Run(c.name, func(b *testing.B) {
			var nodes [3]*Fabric
			mem := [3][]byte{1: fabric.Alloc(64), 2: fabric.Alloc(64)}
			done := make(chan struct{})
			answer := func(id ids.NodeID) {
				trip := atomic.LoadUint64(&fabric.Words(mem[id])[0])
				if id == 1 {
					if trip == uint64(b.N) {
						close(done)
						return
					}
					trip++
				}
				nodes[id].WriteWords(3-id, 1, 0, []uint64{trip, 0, 0, 0, 0, 0, 0, 0})
				nodes[id].Flush()
			}
			nodes[1], nodes[2], _ = startPair(b, func(cfg *Config) {
				id := cfg.Self
				cfg.Events.Drained = func() { answer(id) }
				c.edit(cfg)
			})
			nodes[1].Register(1, mem[1])
			nodes[2].Register(1, mem[2])
			b.ReportAllocs()
			b.ResetTimer()
			answer(1)
			<-done
		})
	}
	b.Run("raw", func(b *testing.B) {
		x, y := sockets(b)
		go func() {
			var p [88]byte
			for range b.N {
				_, _ = io.ReadFull(y, p[:])
				_, _ = y.Write(p[:])
			}
		}()
		var p [88]byte
		b.ResetTimer()
		for range b.N {
			_, _ = x.Write(p[:])
			_, _ = io.ReadFull(x, p[:])
		}
	})
}

// echo acknowledges the counter in mem to node 1 whenever it has grown by step, and when it reaches
// last.
func echo(f *Fabric, mem []byte, wake chan struct{}, step int, last uint64) {
	row, word := make([]uint64, 8), &fabric.Words(mem)[0]
	for row[0] < last {
		<-wake
		if v := atomic.LoadUint64(word); v >= row[0]+uint64(step) || v == last {
			row[0] = v
			f.WriteWords(1, 1, 0, row)
			f.Flush()
		}
	}
}

// BenchmarkOneWay streams writes with a counter before each Flush, like a multicast sender. The
// window is 16 MiB, and the receiver acknowledges every quarter of it.
func BenchmarkOneWay(b *testing.B) {
	for _, size := range []int{256, 4 << 10, 64 << 10, 1 << 20} {
		for _, batch := range []int{1, 16} {
			b.Run(fmt.Sprintf("%dB/flush%d/unix", size, batch), func(b *testing.B) {
				benchOneWay(b, size, batch, defaultConfig)
			})
			b.Run(fmt.Sprintf("%dB/flush%d/TCP", size, batch), func(b *testing.B) {
				benchOneWay(b, size, batch, forceTCP)
			})
		}
		if size >= 64<<10 {
			b.Run(fmt.Sprintf("%dB/net.Conn", size), func(b *testing.B) {
				benchOneWay(b, size, 1, func(cfg *Config) { cfg.Secure = wrapConn })
			})
		}
		b.Run(fmt.Sprintf("%dB/raw", size), func(b *testing.B) { benchRaw(b, size) })
	}
}

func benchOneWay(b *testing.B, size, batch int, edit func(cfg *Config)) {
	const window = 16 << 20
	one, two, wake := startPair(b, edit)
	ring, back := fabric.Alloc(64+window), fabric.Alloc(64)
	one.Register(1, back)
	two.Register(1, ring)
	go echo(two, ring, wake[2], max(1, window/size/4), uint64(b.N))
	src, acked := fabric.Alloc(window), &fabric.Words(back)[0]
	counter := make([]uint64, 1)
	slots := uint64(window / size)
	b.SetBytes(int64(size))
	b.ReportAllocs()
	b.ResetTimer()
	for i := uint64(0); i < uint64(b.N); i++ {
		for i-atomic.LoadUint64(acked) >= slots {
			one.Flush()
			<-wake[1]
		}
		at := int(i%slots) * size
		one.Write(2, 1, 64+at, src[at:at+size])
		if (i+1)%uint64(batch) == 0 || i+1 == uint64(b.N) {
			counter[0] = i + 1
			one.WriteWords(2, 1, 0, counter)
			one.Flush()
		}
	}
	for atomic.LoadUint64(acked) < uint64(b.N) {
		<-wake[1]
	}
}

// benchRaw is the baseline: it copies from one ring to another over plain TCP.
func benchRaw(b *testing.B, size int) {
	const window = 16 << 20
	x, y := sockets(b)
	done := make(chan struct{})
	go func() {
		defer close(done)
		ring, at := fabric.Alloc(window), 0
		for left := b.N * size; left > 0; {
			n, err := y.Read(ring[at:min(at+max(size, 128<<10), window)])
			if err != nil {
				return
			}
			left -= n
			at = (at + n) % window
		}
	}()
	src := fabric.Alloc(window)
	b.SetBytes(int64(size))
	b.ResetTimer()
	for i := range b.N {
		at := i % (window / size) * size
		_, _ = x.Write(src[at : at+size])
	}
	<-done
}

func sockets(b *testing.B) (x, y net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	if x, err = net.Dial("tcp", l.Addr().String()); err != nil {
		b.Fatal(err)
	}
	if y, err = l.Accept(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = x.Close(); _ = y.Close() })
	return x, y
}
