package fabrictest

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// F4: writes to an unknown region or out of bounds are counted and discarded, and later valid
// writes are still stored.
func testNoRegion(t *testing.T, o Open) {
	h := newHarness(t, o, 2, nil)
	mem := fabric.Alloc(4096)
	h.nodes[2].Register(1, mem)
	h.awaitReceiverReady()
	big := randomBytes(rand.New(rand.NewPCG(6, 6)), 200000)
	h.nodes[1].Write(2, 99, 0, []byte("no such region"))
	h.nodes[1].Write(2, 99, 0, big)
	h.nodes[1].Write(2, 1, 4090, []byte("over the end"))
	h.nodes[1].Write(2, 1, 0, big)
	h.nodes[1].Write(2, 1, 5000, []byte("x"))
	h.nodes[1].Write(2, 1, math.MaxInt, []byte("x"))
	h.nodes[1].WriteWords(2, 1, 4096, []uint64{1})
	h.nodes[1].WriteWords(2, 1, 4088, []uint64{1, 2})
	h.nodes[1].WriteWords(2, 98, 8, []uint64{1})
	h.nodes[1].WriteWords(2, 1, math.MaxInt-7, []uint64{1})
	h.barrier(1, 2)
	if d := h.nodes[2].Stats().Discarded; d != 10 {
		t.Errorf("F4: %d writes were counted as discarded, want 10", d)
	}
	if !bytes.Equal(mem, make([]byte, len(mem))) {
		t.Errorf("F4: memory changed at byte %d", firstDifference(mem, make([]byte, len(mem))))
	}
	h.nodes[1].Write(2, 1, 4092, []byte("fits"))
	h.barrier(1, 2)
	if string(mem[4092:]) != "fits" {
		t.Error("a valid write after discarded ones was not stored")
	}
}

// F4: no write lands after Deregister, even in the middle of a stream, and the ID can then be
// registered for other memory.
func testDeregister(t *testing.T, o Open) {
	h := newHarness(t, o, 2, nil)
	for round := range 20 {
		id := fabric.RegionID(100 + round)
		mem := fabric.Alloc(1 << 18)
		counter := &fabric.Words(mem)[0]
		h.nodes[2].Register(id, mem)
		h.awaitReceiverReady()
		rng := rand.New(rand.NewPCG(7, uint64(round)))
		src := randomBytes(rng, len(mem)-64)
		const writes = 30
		write := func(from, to uint64) {
			for i := from; i <= to; i++ {
				h.nodes[1].WriteWords(2, id, 0, []uint64{i})
				h.nodes[1].Write(2, id, 64, src[:len(src)>>rng.IntN(12)])
				h.nodes[1].Flush()
			}
		}
		write(1, 10)
		h.wait("some of the stream", func() bool { return atomic.LoadUint64(counter) >= uint64(1+round%10) })
		write(11, writes)
		h.nodes[2].Deregister(id)
		before := bytes.Clone(mem)
		other := fabric.Alloc(1 << 18)
		if round%2 == 0 {
			h.nodes[2].Register(id, other)
		}
		h.barrier(1, 2)
		if !bytes.Equal(mem, before) {
			t.Fatalf("F4: round %d: memory changed after Deregister, at byte %d", round, firstDifference(mem, before))
		}
		h.nodes[2].Deregister(id)
	}
	h.nodes[2].Deregister(12345) // never registered: no effect
}

// F3: Up and Down strictly alternate at both ends, whenever connections break.
func testDownOnce(t *testing.T, o Open) {
	h := newHarness(t, o, 3, nil)
	src := randomBytes(rand.New(rand.NewPCG(8, 8)), 300000)
	for round := range 12 {
		for id, nd := range h.nodes {
			for peer := range h.nodes {
				if peer != id {
					nd.Send(peer, fmt.Append(nil, round))
					nd.Write(peer, fabric.RegionID(round), 0, src)
				}
			}
			nd.Flush()
		}
		x := ids.NodeID(1 + round%3)
		h.reconnect(x, x%3+1)
	}
	for _, nd := range h.nodes {
		nd.mu.Lock()
		up := map[ids.NodeID]bool{}
		for i, e := range nd.events {
			switch {
			case e.kind == "up" && up[e.peer], e.kind == "down" && !up[e.peer], e.kind == "message" && !up[e.peer]:
				t.Errorf("F3: node %d, event %d: %s of node %d while connected is %v",
					nd.id, i, e.kind, e.peer, up[e.peer])
			case e.kind == "down" && len(e.msg) == 0:
				t.Errorf("node %d, event %d: Down for node %d has no error", nd.id, i, e.peer)
			}
			if e.kind != "message" {
				up[e.peer] = e.kind == "up"
			}
		}
		nd.mu.Unlock()
	}
}

// F3: Disconnect causes Down at both ends, followed by a new connection.
func testDisconnect(t *testing.T, o Open) {
	h := newHarness(t, o, 2, nil)
	for round := range 3 {
		h.nodes[1].Disconnect(2, fmt.Errorf("disconnected in round %d", round))
		for id, nd := range h.nodes {
			peer := 3 - id
			h.wait("down", func() bool { return nd.count("down", peer) > round })
			h.wait("another connection", func() bool { return nd.count("up", peer) > round+1 })
		}
	}
	h.nodes[1].Disconnect(77, fmt.Errorf("no such node"))
}

// F3, F5: data sent before a connection broke never takes effect after Down.
func testNothingAfterDown(t *testing.T, o Open) {
	mem := fabric.Alloc(1 << 20)
	counter := &fabric.Words(mem)[0]
	atDown := make(chan uint64, 1)
	h := newHarness(t, o, 2, func(n *node) {
		if n.id == 2 {
			n.onEvent = func(e event) {
				if e.kind == "down" {
					atDown <- atomic.LoadUint64(counter)
				}
			}
		}
	})
	h.nodes[2].Register(1, mem)
	h.awaitReceiverReady()
	src := randomBytes(rand.New(rand.NewPCG(9, 9)), 100000)
	const rounds = 200
	for i := uint64(1); i <= rounds; i++ {
		h.nodes[1].Write(2, 1, 64, src)
		h.nodes[1].WriteWords(2, 1, 0, []uint64{i})
		h.nodes[1].Flush()
	}
	h.reconnect(1, 2)
	h.nodes[1].WriteWords(2, 1, 0, []uint64{rounds + 1})
	h.barrier(1, 2)
	if was, is := <-atDown, atomic.LoadUint64(counter); was != is {
		t.Errorf("F3: the counter was %d at Down and is %d now", was, is)
	}
}

// F5: after a reconnect, a region holds a prefix of its writes, and the next view's region is
// writable.
func testPrefixOverReconnect(t *testing.T, o Open) {
	h := newHarness(t, o, 2, nil)
	const views, size = 8, 1 << 16
	mems := make([][]byte, views)
	for i := range mems {
		mems[i] = fabric.Alloc(64 + size)
		h.nodes[2].Register(fabric.RegionID(i), mems[i])
	}
	h.awaitReceiverReady()
	rng := rand.New(rand.NewPCG(10, 10))
	src := randomBytes(rng, size)
	stream := func(view, from, to int) {
		for at := from; at < to; {
			n := min(1+rng.IntN(2000), to-at)
			h.nodes[1].Write(2, fabric.RegionID(view), 64+at, src[at:at+n])
			at += n
			h.nodes[1].WriteWords(2, fabric.RegionID(view), 0, []uint64{uint64(at)})
			h.nodes[1].Flush()
		}
	}
	for view := range views {
		stream(view, 0, size/2)
		h.reconnect(1, 2)
		dropped := h.nodes[1].Stats().Dropped
		stream(view, size/2, size)
		h.barrier(1, 2)
		counter := int(fabric.Words(mems[view])[0])
		if counter > size/2 {
			t.Fatalf("F5: view %d continued on a new connection: counter %d", view, counter)
		}
		if !bytes.Equal(mems[view][64:64+counter], src[:counter]) {
			t.Fatalf("F1: view %d: the counter is ahead of the bytes", view)
		}
		if h.nodes[1].Stats().Dropped == dropped {
			t.Error("F5: dropped writes were not counted")
		}
	}
}

// After Close, no callback runs, the peers see Down, and sends are dropped.
func testClose(t *testing.T, o Open) {
	var closed atomic.Bool
	h := newHarness(t, o, 3, func(n *node) {
		if n.id == 1 {
			n.onEvent = func(e event) {
				if closed.Load() {
					t.Errorf("%s after Close", e.kind)
				}
			}
		}
	})
	mem := fabric.Alloc(1 << 20)
	h.nodes[1].Register(1, mem)
	h.barrierAll()
	src := randomBytes(rand.New(rand.NewPCG(11, 11)), 1<<20)
	for i := range 10 {
		h.nodes[2].Write(1, 1, 0, src)
		h.nodes[2].Send(1, fmt.Append(nil, i))
		h.nodes[2].Flush()
	}
	if err := h.nodes[1].Close(); err != nil {
		t.Fatal(err)
	}
	closed.Store(true)
	before := bytes.Clone(mem)
	h.wait("the peers to notice", func() bool { return !h.nodes[2].connected(1) && !h.nodes[3].connected(1) })
	h.barrier(2, 3)
	if !bytes.Equal(mem, before) {
		t.Error("memory changed after Close")
	}
	h.nodes[1].Send(2, []byte("too late"))
	h.nodes[1].Write(2, 1, 0, []byte("too late"))
	h.nodes[1].Flush()
	if err := h.nodes[1].Close(); err != nil {
		t.Errorf("second Close: %v", err)
	}
}

// Traffic to an unknown or disconnected node is dropped and counted.
func testNotConnected(t *testing.T, o Open) {
	h := newHarness(t, o, 2, nil)
	n := h.nodes[1]
	before := n.Stats().Dropped
	n.Send(77, []byte("dropped"))
	n.Write(77, 1, 0, []byte("dropped"))
	n.WriteWords(77, 1, 0, []uint64{1})
	n.Flush()
	if d := n.Stats().Dropped - before; d != 3 {
		t.Errorf("%d dropped, want 3", d)
	}
	_ = h.nodes[2].Close()
	h.wait("node 1 to notice", func() bool { return !n.connected(2) })
	before = n.Stats().Dropped
	n.Send(2, []byte("dropped"))
	n.WriteWords(2, 1, 0, []uint64{1})
	n.Flush()
	if d := n.Stats().Dropped - before; d != 2 {
		t.Errorf("%d dropped after the peer left, want 2", d)
	}
}
