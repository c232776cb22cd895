package hub

import (
	"fmt"
	"testing"

	"dfs/shards/router/routertest"
)

// BenchmarkAppendAndRead appends a batch and reads it, on a group with one replica in memory.
func BenchmarkAppendAndRead(b *testing.B) {
	for _, size := range []int{256, 256 << 10} {
		b.Run(fmt.Sprint(size, "B"), func(b *testing.B) {
			w, id := newWorld(b, routertest.Config{}), stream(1)
			u, data := w.dial(1, nil), make([]byte, size)
			at := u.create(id, true)
			b.SetBytes(int64(size))
			b.ReportAllocs()
			for b.Loop() {
				applied := u.send(u.appendOp(id, true), data)
				entries, err := u.Read(w.ctx, id, at, false)
				if _, failure := applied(); err != nil || failure != nil {
					b.Fatal(err, failure)
				}
				at = entries[0].Position
			}
		})
	}
}
