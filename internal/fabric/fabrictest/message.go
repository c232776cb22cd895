package fabrictest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"dfs/internal/fabric"
)

// F1: messages arrive in the order sent and never overtake earlier writes.
func testMessageOrder(t *testing.T, o Open) {
	const rounds = 500
	mem := fabric.Alloc(64)
	word := &fabric.Words(mem)[0]
	var got atomic.Uint64
	h := newHarness(t, o, 2, func(n *node) {
		if n.id != 2 {
			return
		}
		n.onEvent = func(e event) {
			if e.kind != "message" {
				return
			}
			i := binary.LittleEndian.Uint64(e.msg)
			if v := atomic.LoadUint64(word); v < i {
				t.Errorf("F1: message %d arrived while the word was still %d", i, v)
			}
			if last := got.Swap(i); last+1 != i {
				t.Errorf("F1: message %d arrived after %d", i, last)
			}
		}
	})
	h.nodes[2].Register(1, mem)
	h.awaitReceiverReady()
	var msg [8]byte
	for i := uint64(1); i <= rounds; i++ {
		h.nodes[1].WriteWords(2, 1, 0, []uint64{i})
		binary.LittleEndian.PutUint64(msg[:], i) // Send must allow immediate reuse of msg
		h.nodes[1].Send(2, msg[:])
		if i%3 == 0 {
			h.nodes[1].Flush()
		}
	}
	h.nodes[1].Flush()
	h.wait("the last message", func() bool { return got.Load() == rounds })
}

// Messages of every size arrive intact.
func testMessageSizes(t *testing.T, o Open) {
	h := newHarness(t, o, 2, nil)
	rng := rand.New(rand.NewPCG(4, 4))
	var want [][]byte
	for _, n := range []int{0, 1, 23, 24, 25, 4096, 65536, 131072, 1 << 20, fabric.MaxMessage, 3} {
		msg := randomBytes(rng, n)
		want = append(want, bytes.Clone(msg))
		h.nodes[1].Send(2, msg)
		clear(msg)
		h.nodes[1].Flush()
	}
	h.wait("all messages", func() bool { return h.nodes[2].count("message", 1) == len(want) })
	for i, msg := range h.nodes[2].messages(1) {
		if !bytes.Equal(msg, want[i]) {
			t.Errorf("message %d is corrupt: got %d bytes, sent %d", i, len(msg), len(want[i]))
		}
	}
}

// A write triggers Wake even if a message follows it in the same flush.
func testWakeWithMessage(t *testing.T, o Open) {
	h := newHarness(t, o, 2, nil)
	mem := fabric.Alloc(64)
	h.nodes[2].Register(1, mem)
	h.awaitReceiverReady()
	before := h.nodes[2].wakes.Load()
	h.nodes[1].Write(2, 1, 0, []byte("bytes"))
	h.nodes[1].Send(2, []byte("and a message"))
	h.nodes[1].Flush()
	h.wait("Wake", func() bool { return h.nodes[2].wakes.Load() > before })
	h.barrier(1, 2)
	if string(mem[:5]) != "bytes" {
		t.Errorf("memory holds %q", mem[:5])
	}
}

// A stalled receiver blocks neither the sender nor traffic to other peers, and receives everything
// once it resumes.
func testSlowReceiver(t *testing.T, o Open) {
	const size, rounds = 1 << 20, 48
	h := newHarness(t, o, 3, nil)
	mem2 := fabric.Alloc(64 + size)
	mem3 := fabric.Alloc(64)
	h.nodes[2].Register(1, mem2)
	h.nodes[3].Register(1, mem3)
	h.barrierAll()
	resume := h.net.Stall(2)
	src := randomBytes(rand.New(rand.NewPCG(5, 5)), size)
	messages := h.nodes[2].count("message", 1)
	for i := uint64(1); i <= rounds; i++ {
		h.nodes[1].Write(2, 1, 64, src)
		h.nodes[1].WriteWords(2, 1, 0, []uint64{i})
		h.nodes[1].Send(2, fmt.Append(nil, i))
		h.nodes[1].WriteWords(3, 1, 0, []uint64{i})
		h.nodes[1].Flush()
	}
	third := &fabric.Words(mem3)[0]
	h.wait("node 3, while node 2 is stalled", func() bool { return atomic.LoadUint64(third) == rounds })
	if n := h.nodes[2].count("message", 1) - messages; n == rounds {
		t.Fatal("Stall did not stall node 2")
	}
	resume()
	second := &fabric.Words(mem2)[0]
	h.wait("node 2 to catch up", func() bool {
		return atomic.LoadUint64(second) == rounds && h.nodes[2].count("message", 1) == messages+rounds
	})
	if !bytes.Equal(mem2[64:], src) {
		t.Fatalf("memory differs at byte %d", firstDifference(mem2[64:], src))
	}
}
