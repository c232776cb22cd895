package multicast

import (
	"fmt"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/sst"
	"dfs/versionlog/record"
)

// benchCluster runs all members of a group on one goroutine and applies their writes immediately.
// It gives a lower bound for the cost on any fabric.
type benchCluster struct {
	tb       testing.TB
	nodes    []*testNode
	now      hlc.Timestamp
	op       []byte
	data     []byte
	perRound int // messages per sender and round
}

func newBenchCluster(tb testing.TB, n, ring, opLen, dataLen int) *benchCluster {
	f := &benchCluster{
		tb: tb, now: 1, op: make([]byte, opLen), data: make([]byte, dataLen),
		perRound: max(1, min(256, ring/8/record.Size(opLen, dataLen))),
	}
	layout := sst.Layout{Members: n}
	for i := range n {
		a := &testNode{
			id: i, index: i, rank: ids.Rank(i), clock: &hlc.Clock{},
			mem: make([]uint64, layout.Words()), snap: sst.NewSnapshot(layout),
		}
		a.table = sst.New(layout, a.rank, a.mem)
		for range n {
			a.rings = append(a.rings, make([]byte, ring))
		}
		g, err := New(Config{Table: a.table, View: 1, Rings: a.rings, Clock: a.clock})
		if err != nil {
			tb.Fatal(err)
		}
		a.g = g
		f.nodes = append(f.nodes, a)
	}
	return f
}

// send commits up to count messages to a's outbox, stopping when the ring is full.
func (f *benchCluster) send(a *testNode, count int) (sent int) {
	for sent < count {
		r, ok := a.g.Outbox().Reserve(len(f.op), len(f.data))
		if !ok {
			break
		}
		a.sent++
		record.Build(r.Buf, record.Header{Kind: record.Op, Origin: 1, Counter: a.sent}, f.op, f.data)
		a.g.Outbox().Commit(r)
		sent++
	}
	return sent
}

// round steps every member once.
func (f *benchCluster) round() {
	f.now += 1000
	for _, a := range f.nodes {
		a.g.Collect()
		if err := a.table.Snapshot(a.snap); err != nil {
			f.tb.Fatal(err)
		}
		e, err := a.g.Step(a.snap, f.now)
		if err != nil {
			f.tb.Fatal(err)
		}
		for _, b := range f.nodes {
			if a == b {
				continue
			}
			a.g.WritesFor(b.table.Self(), func(ring ids.Rank, w Range) {
				copy(b.rings[ring][w.Off:], a.rings[ring][w.Off:w.Off+w.Len])
			})
			if a.table.DirtyFor(b.table.Self()) {
				copy(b.mem[a.table.RowOffset()/8:], a.table.Row())
			}
		}
		a.table.Pushed()
		if n := len(e.Deliveries); n > 0 {
			a.seen += n
			a.g.Logged(e.Deliveries[n-1].Seq)
		}
	}
}

// run sends total messages from members 0 to senders-1, and steps until every member has delivered
// them.
func (f *benchCluster) run(senders, total int) {
	want := f.nodes[0].seen + total
	for sent, rounds := 0, 0; ; rounds++ {
		done := true
		for i, a := range f.nodes {
			if i < senders && sent < total {
				sent += f.send(a, min(f.perRound, total-sent))
			}
			done = done && a.seen == want
		}
		if done {
			return
		}
		if rounds > 1000+10*total {
			f.tb.Fatalf("stuck after delivering %d of %d messages", f.nodes[0].seen, want)
		}
		f.round()
	}
}

// Sending and delivering do not allocate in the steady state.
func TestSteadyPathAllocatesNothing(t *testing.T) {
	for _, senders := range []int{1, 3} {
		f := newBenchCluster(t, 3, 1<<16, 32, 600)
		f.run(senders, 2000) // warm up: grow the buffers and wrap the rings
		if n := testing.AllocsPerRun(100, func() { f.run(senders, 50) }); n != 0 {
			t.Errorf("%d senders: %v allocations", senders, n)
		}
	}
}

// BenchmarkGroup measures the full path of a message: build, publish, copy, receive, acknowledge,
// deliver and release. One operation is one message delivered by all members.
func BenchmarkGroup(b *testing.B) {
	for _, c := range []struct {
		n, senders, op, data int
	}{
		{3, 1, 64, 0}, {3, 3, 64, 0}, {3, 1, 256, 0}, {3, 3, 256, 0}, {3, 3, 64, 4 << 10},
		{3, 3, 64, 64 << 10}, {3, 3, 64, 1 << 20},
		{1, 1, 64, 0}, {5, 5, 64, 0}, {8, 8, 64, 0}, {16, 16, 64, 0}, {16, 1, 64, 0},
	} {
		b.Run(fmt.Sprintf("n=%d/senders=%d/size=%d", c.n, c.senders, c.op+c.data), func(b *testing.B) {
			ring := 16 << 20
			if c.n > 3 {
				ring = 1 << 20 // there are n*n rings
			}
			f := newBenchCluster(b, c.n, ring, c.op, c.data)
			f.run(c.senders, 1000)
			b.ReportAllocs()
			b.SetBytes(int64(c.op + c.data))
			b.ResetTimer()
			f.run(c.senders, b.N)
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "msg/s")
		})
	}
}

// BenchmarkOneMessage measures delivering an unbatched message to three members.
func BenchmarkOneMessage(b *testing.B) {
	f := newBenchCluster(b, 3, 1<<20, 64, 0)
	f.run(1, 1000)
	for b.Loop() {
		f.run(1, 1)
	}
}

// BenchmarkIdleStep measures a step that has no work.
func BenchmarkIdleStep(b *testing.B) {
	for _, n := range []int{3, 16} {
		b.Run(fmt.Sprintf("n=%d", n), func(b *testing.B) {
			f := newBenchCluster(b, n, 1<<16, 64, 0)
			f.run(1, 10)
			a := f.nodes[0]
			for b.Loop() {
				a.g.Collect()
				if err := a.table.Snapshot(a.snap); err != nil {
					b.Fatal(err)
				}
				if _, err := a.g.Step(a.snap, f.now); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
