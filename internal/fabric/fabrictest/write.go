package fabrictest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// F1: a counter written after bytes becomes visible after them, for writes of any size.
func testBytesBeforeCounter(t *testing.T, o Open) {
	const size, rounds = 1 << 20, 400
	rng := rand.New(rand.NewPCG(1, 1))
	src := randomBytes(rng, size)
	mem := fabric.Alloc(64 + size)
	counter := &fabric.Words(mem)[0]
	checked := 0 // only the callback uses it
	var bad atomic.Pointer[string]
	check := func() {
		if n := int(atomic.LoadUint64(counter)); n > checked {
			if !bytes.Equal(mem[64+checked:64+n], src[checked:n]) {
				text := fmt.Sprintf("F1: counter is %d, but bytes after offset %d are missing", n, checked)
				bad.CompareAndSwap(nil, &text)
			}
			checked = n
		}
	}
	h := newHarness(t, o, 2, func(n *node) {
		if n.id == 2 {
			n.onWake = check
		}
	})
	h.nodes[2].Register(7, mem)
	h.awaitReceiverReady()
	sent := 0
	for range rounds {
		n := min(1+rng.IntN(1<<rng.IntN(17)), size-sent)
		h.nodes[1].Write(2, 7, 64+sent, src[sent:sent+n])
		sent += n
		h.nodes[1].WriteWords(2, 7, 0, []uint64{uint64(sent)})
		if rng.IntN(3) > 0 {
			h.nodes[1].Flush()
		}
	}
	h.nodes[1].Flush()
	h.wait("the last counter", func() bool { return int(atomic.LoadUint64(counter)) == sent })
	if text := bad.Load(); text != nil {
		t.Fatal(*text)
	}
}

// F2: words are stored in ascending order, so a reader that scans downwards never finds a word
// older than the one above it.
func testWordsAscending(t *testing.T, o Open) {
	const width, rounds = 24, 1000
	h := newHarness(t, o, 2, nil)
	mem := fabric.Alloc(8 * width)
	words := fabric.Words(mem)
	h.nodes[2].Register(1, mem)
	h.awaitReceiverReady()
	check := func() bool {
		above := uint64(0)
		for i := width - 1; i >= 0; i-- {
			v := atomic.LoadUint64(&words[i])
			if v < above {
				t.Errorf("F2: word %d is %d, but the word above it was already %d", i, v, above)
			}
			above = v
		}
		return above == rounds || t.Failed()
	}
	var wg sync.WaitGroup
	if h.net.Step == nil { // also poll continuously, not just on Wake
		wg.Go(func() {
			for !check() {
				runtime.Gosched()
			}
		})
	}
	row := make([]uint64, width)
	for i := uint64(1); i <= rounds; i++ {
		for k := range row {
			row[k] = i
		}
		h.nodes[1].WriteWords(2, 1, 0, row)
		h.nodes[1].Flush()
		if i%16 == 0 && h.net.Step != nil {
			h.net.Step()
			check()
		}
	}
	h.wait("the last row", check)
	wg.Wait()
}

// Large, tiny, empty and unaligned writes arrive intact and leave adjacent memory unchanged.
func testSizesAndOffsets(t *testing.T, o Open) {
	h := newHarness(t, o, 2, nil)
	const size = 12 << 20
	mem := fabric.Alloc(size)
	h.nodes[2].Register(1, mem)
	h.awaitReceiverReady()
	rng := rand.New(rand.NewPCG(2, 2))
	want := make([]byte, size)
	for _, w := range []struct{ off, n int }{
		{0, 1}, {3, 0}, {5, 7}, {63, 2}, {100, 511}, {1001, 512}, {2003, 513},
		{5001, 4095}, {9999, 4096}, {15000, 4097},
		{20001, 65536}, {100001, 131072 - 24}, {300000, 131073}, {1 << 20, 8<<20 + 13}, {size - 1, 1}, {size, 0},
	} {
		src := randomBytes(rng, w.n)
		copy(want[w.off:], src)
		h.nodes[1].Write(2, 1, w.off, src)
		if rng.IntN(2) == 0 {
			h.nodes[1].Flush()
		}
	}
	h.barrier(1, 2)
	if !bytes.Equal(mem, want) {
		t.Fatalf("memory differs at byte %d", firstDifference(mem, want))
	}
	if d := h.nodes[2].Stats().Discarded; d != 0 {
		t.Errorf("%d writes were discarded", d)
	}
}

// The caller may reuse the slice passed to WriteWords immediately. The last write to a range wins,
// and coalescing loses no write to a different range.
func testWordsCoalesced(t *testing.T, o Open) {
	h := newHarness(t, o, 2, nil)
	mem := fabric.Alloc(4096)
	words := fabric.Words(mem)
	h.nodes[2].Register(1, mem)
	h.awaitReceiverReady()
	row := []uint64{0, 0}
	for i := uint64(1); i <= 100; i++ {
		row[0] = i
		row[1] = 2 * i
		h.nodes[1].WriteWords(2, 1, 128, row)
	}
	row[0] = 7
	row[1] = 8
	h.nodes[1].WriteWords(2, 1, 256, row)
	h.nodes[1].WriteWords(2, 1, 256, row[:1]) // shorter, so it must not replace the previous write
	row[0] = 9
	row[1] = 10
	h.nodes[1].Write(2, 1, 512, []byte("between"))
	h.nodes[1].WriteWords(2, 1, 264, row)
	row[0] = 0
	row[1] = 0
	h.barrier(1, 2)
	for i, want := range map[int]uint64{16: 100, 17: 200, 32: 7, 33: 9, 34: 10} {
		if got := atomic.LoadUint64(&words[i]); got != want {
			t.Errorf("word %d is %d, want %d", i, got, want)
		}
	}
}

// Interleaved writes to many regions each land in the right one.
func testManyRegions(t *testing.T, o Open) {
	h := newHarness(t, o, 2, nil)
	const regions = 300
	mems := make([][]byte, regions)
	for i := range mems {
		mems[i] = fabric.Alloc(1024)
		h.nodes[2].Register(fabric.RegionID(1<<40+i*3), mems[i])
	}
	h.awaitReceiverReady()
	for round := range 3 {
		for i := range mems {
			h.nodes[1].Write(2, fabric.RegionID(1<<40+i*3), 8*round, fmt.Appendf(nil, "%8d", i*10+round))
		}
		h.nodes[1].Flush()
	}
	h.barrier(1, 2)
	for i, mem := range mems {
		if want := fmt.Sprintf("%8d%8d%8d", i*10, i*10+1, i*10+2); string(mem[:24]) != want {
			t.Fatalf("region %d holds %q, want %q", i, mem[:24], want)
		}
	}
}

// Three nodes write to each other concurrently, and each receives exactly its own data.
func testAllToAll(t *testing.T, o Open) {
	const nodes, rounds, area = 3, 300, 1 << 20
	h := newHarness(t, o, nodes, nil)
	mems := map[ids.NodeID][]byte{}
	for id, nd := range h.nodes {
		mems[id] = fabric.Alloc(area * (nodes + 1))
		nd.Register(5, mems[id])
	}
	h.barrierAll()
	want := map[ids.NodeID][]byte{}
	for id := range h.nodes {
		want[id] = make([]byte, area*(nodes+1))
	}
	rng := rand.New(rand.NewPCG(3, 3))
	var keep [][]byte
	used := map[[2]ids.NodeID]int{} // bytes used per direction; writes must not overlap (F1)
	for range rounds {
		from := ids.NodeID(1 + rng.IntN(nodes))
		to := ids.NodeID(1 + rng.IntN(nodes))
		if from == to {
			continue
		}
		src := randomBytes(rng, 1+rng.IntN(9000))
		keep = append(keep, src)
		direction := [2]ids.NodeID{from, to}
		off := int(from)*area + used[direction] + rng.IntN(100)
		used[direction] = off + len(src) - int(from)*area
		copy(want[to][off:], src)
		h.nodes[from].Write(to, 5, off, src)
		if rng.IntN(4) == 0 {
			h.nodes[from].Flush()
		}
	}
	h.barrierAll()
	for id := range h.nodes {
		if !bytes.Equal(mems[id], want[id]) {
			t.Errorf("memory of node %d differs at byte %d", id, firstDifference(mems[id], want[id]))
		}
	}
	runtime.KeepAlive(keep)
}

// awaitReceiverReady has node 2 tell node 1 that its regions are registered, as a real node would
// before being written to.
func (h *harness) awaitReceiverReady() {
	h.t.Helper()
	h.barrier(2, 1)
}

func (h *harness) barrierAll() {
	h.t.Helper()
	for from := range h.nodes {
		for to := range h.nodes {
			if from != to {
				h.barrier(from, to)
			}
		}
	}
}

func randomBytes(rng *rand.Rand, n int) []byte {
	p := make([]byte, n+8)
	for i := 0; i < n; i += 8 {
		binary.LittleEndian.PutUint64(p[i:], rng.Uint64())
	}
	return p[:n]
}

func firstDifference(a, b []byte) int {
	for i := range a {
		if a[i] != b[i] {
			return i
		}
	}
	return len(a)
}
