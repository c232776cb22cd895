package contents

import (
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// batch is the number of operations per commit, modelling an engine under load.
const batch = 64

// bench is an index with operations applied to it in batches.
type bench struct {
	b   *testing.B
	x   *index.Index
	now hlc.Timestamp
}

// apply applies op(i) for i up to n, each with length bytes of data.
func (h *bench) apply(n, length int, op func(i int) Op) {
	var tx *index.Tx
	for i := range n {
		if tx == nil {
			tx = h.x.Begin()
		}
		h.now++
		data := DataRef{LSN: uint64(h.now) * 4096, Off: 0, Len: length}
		if kind, _ := Apply(dataformat.Current, tx.Writer(shard, h.now), h.now, op(i).Encode(), data); kind != errs.OK {
			h.b.Fatal(kind)
		}
		if i%batch == batch-1 || i == n-1 {
			if err := tx.Commit(); err != nil {
				h.b.Fatal(err)
			}
			tx = nil
		}
	}
}

// forEachStore runs fn on an in-memory index and on Pebble.
func forEachStore(b *testing.B, fn func(b *testing.B, h *bench)) {
	b.Run("mem", func(b *testing.B) { fn(b, &bench{b: b, x: index.New(index.NewMem(), index.Config{})}) })
	b.Run("pebble", func(b *testing.B) {
		kv, err := index.OpenPebble(b.TempDir(), index.PebbleConfig{})
		if err != nil {
			b.Fatal(err)
		}
		h := &bench{b: b, x: index.New(kv, index.Config{})}
		b.Cleanup(func() { h.x.Close() })
		fn(b, h)
	})
}

const blocks = 1 << 14

// overwrite writes 4 KiB blocks in a scattered order.
func overwrite(i int) Op { return Write{Ino: 5, Off: int64(i*7919%blocks) * 4096} }

func BenchmarkOverwrite4K(b *testing.B) {
	forEachStore(b, func(b *testing.B, h *bench) {
		h.apply(blocks, 4096, overwrite)
		b.ResetTimer()
		b.ReportAllocs()
		h.apply(b.N, 4096, overwrite)
	})
}

// BenchmarkFirstOverwrite4K overwrites each block of a sequentially written file once. It commits
// every write separately, as for an application that syncs after each.
func BenchmarkFirstOverwrite4K(b *testing.B) {
	forEachStore(b, func(b *testing.B, h *bench) {
		b.ReportAllocs()
		for i := range b.N {
			ino := ids.Ino(5 + i/blocks)
			if i%blocks == 0 {
				b.StopTimer()
				h.apply(blocks*4096/(128<<10), 128<<10, func(i int) Op {
					return Write{Ino: ino, Off: int64(i) * 128 << 10}
				})
				b.StartTimer()
			}
			h.apply(1, 4096, func(int) Op { return Write{Ino: ino, Off: int64(i*7919%blocks) * 4096} })
		}
	})
}

func BenchmarkWriteSequential128K(b *testing.B) {
	forEachStore(b, func(b *testing.B, h *bench) {
		b.ReportAllocs()
		h.apply(b.N, 128<<10, func(i int) Op { return Write{Ino: 5, Off: int64(i) * 128 << 10} })
	})
}

func BenchmarkAppend(b *testing.B) {
	forEachStore(b, func(b *testing.B, h *bench) {
		b.ReportAllocs()
		h.apply(b.N, 100, func(int) Op { return Append{Ino: 5} })
	})
}

func BenchmarkNewFile(b *testing.B) {
	forEachStore(b, func(b *testing.B, h *bench) {
		b.ReportAllocs()
		h.apply(b.N, 4096, func(i int) Op { return Write{Ino: ids.Ino(i + 2)} })
	})
}

func benchmarkMap(b *testing.B, length int64) {
	forEachStore(b, func(b *testing.B, h *bench) {
		h.apply(blocks, 4096, overwrite)
		r := h.x.At(shard, h.now)
		b.ReportAllocs()
		for i := 0; b.Loop(); i++ {
			off := int64(i*7919%blocks) * 4096 / length * length
			if n := Map(r, 5, off, length, func(Piece) bool { return true }); n != length {
				b.Fatal(n)
			}
		}
	})
}

func BenchmarkMapOneBlock(b *testing.B)      { benchmarkMap(b, 4096) }
func BenchmarkMapInsideOfBlock(b *testing.B) { benchmarkMap(b, 512) }
func BenchmarkMap32Blocks(b *testing.B)      { benchmarkMap(b, 128<<10) }
