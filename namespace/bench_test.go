package namespace

import (
	"fmt"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// batch is the number of operations per commit, modelling an engine under load.
const batch = 64

// run applies op(i) for i up to n, in transactions of batch operations.
func (h *harness) run(b *testing.B, n int, op func(i int) Op) {
	var tx *index.Tx
	for i := range n {
		if tx == nil {
			tx = h.x.Begin()
		}
		h.now++
		if kind, _ := Apply(dataformat.Current, tx.Writer(ids.Namespace, h.now), h.now, op(i).Encode()); kind != errs.OK {
			b.Fatal(kind)
		}
		if i%batch == batch-1 || i == n-1 {
			if err := tx.Commit(); err != nil {
				b.Fatal(err)
			}
			tx = nil
		}
	}
}

func create(i int) Op {
	return Create{Parent: 1, Name: fmt.Sprintf("file-%08d", i), Mode: 0o100644, UID: 1000, GID: 1000}
}

// forEachStore runs fn on an in-memory index and on Pebble.
func forEachStore(b *testing.B, fn func(b *testing.B, h *harness)) {
	b.Run("mem", func(b *testing.B) { fn(b, newWithRoot(b)) })
	b.Run("pebble", func(b *testing.B) {
		kv, err := index.OpenPebble(b.TempDir(), index.PebbleConfig{})
		if err != nil {
			b.Fatal(err)
		}
		h := &harness{t: b, x: index.New(kv, index.Config{}), format: dataformat.Current}
		b.Cleanup(func() { h.x.Close() })
		h.must(Init{})
		fn(b, h)
	})
}

func BenchmarkCreate(b *testing.B) {
	forEachStore(b, func(b *testing.B, h *harness) {
		b.ReportAllocs()
		h.run(b, b.N, create)
	})
}

func BenchmarkCreateUnlink(b *testing.B) {
	forEachStore(b, func(b *testing.B, h *harness) {
		b.ReportAllocs()
		h.run(b, b.N, func(i int) Op {
			switch i % 3 {
			case 0:
				return create(i)
			case 1:
				return Unlink{Parent: 1, Name: fmt.Sprintf("file-%08d", i-1)}
			default:
				return Reap{Inos: []ids.Ino{ids.Ino(2 + i/3)}}
			}
		})
	})
}

func BenchmarkLookupStat(b *testing.B) {
	forEachStore(b, func(b *testing.B, h *harness) {
		const files = 10000
		h.run(b, files, create)
		names := make([]string, files)
		for i := range names {
			names[i] = fmt.Sprintf("file-%08d", i)
		}
		b.ReportAllocs()
		r := h.r()
		for i := 0; b.Loop(); i++ {
			ino, _, err := Lookup(r, 1, names[i*7919%files])
			if err != nil {
				b.Fatal(err)
			}
			if _, err := Stat(r, ino); err != nil {
				b.Fatal(err)
			}
		}
	})
}

func BenchmarkList(b *testing.B) {
	forEachStore(b, func(b *testing.B, h *harness) {
		const files = 1000
		h.run(b, files, create)
		b.ReportAllocs()
		for b.Loop() {
			n := 0
			List(h.r(), 1, "", func(string, ids.Ino, Type) bool { n++; return true })
			if n != files {
				b.Fatal(n)
			}
		}
	})
}
