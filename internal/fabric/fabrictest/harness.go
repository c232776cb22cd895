package fabrictest

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// Net is a full mesh of nodes under test.
type Net struct {
	// Nodes holds each node's fabric. The fabrics must connect to each other automatically.
	Nodes map[ids.NodeID]fabric.Fabric
	// Step runs the next pending event and reports whether there was one. It is nil if the network
	// runs on its own goroutines.
	Step func() bool
	// Break drops the connection between two nodes, possibly losing data in flight. The nodes
	// reconnect later.
	Break func(a, h ids.NodeID)
	// Stall stops a node from receiving until resume is called.
	Stall func(node ids.NodeID) (resume func())
}

// Open creates a network of nodes 1 to n. Each node uses the callbacks events(id).
type Open func(t *testing.T, n int, events func(id ids.NodeID) fabric.Events) *Net

// idleTimeout is how long wait tolerates no callbacks. It is generous because emulated RDMA is
// slow.
const idleTimeout = 2 * time.Minute

// event records one callback.
type event struct {
	kind string // "up", "down" or "message"
	peer ids.NodeID
	msg  []byte
}

// node is a fabric together with a record of its callbacks.
type node struct {
	fabric.Fabric
	id      ids.NodeID
	wakes   atomic.Uint64 // calls of Wake that followed a report of a write
	written atomic.Bool

	mu     sync.Mutex
	events []event
	// onEvent, if set, is called from the callback that records each event.
	onEvent func(e event)
	// onWake, if set, is called from Wake.
	onWake func()
}

// harness holds one test's network and nodes.
type harness struct {
	t       *testing.T
	net     *Net
	nodes   map[ids.NodeID]*node
	changed chan struct{}
}

// newHarness creates a network of n nodes and waits until all are connected. If prepare is not nil,
// it is called for each node before the network starts, to set hooks.
func newHarness(t *testing.T, open Open, n int, prepare func(n *node)) *harness {
	t.Helper()
	h := &harness{t: t, nodes: map[ids.NodeID]*node{}, changed: make(chan struct{}, 1)}
	for id := ids.NodeID(1); id <= ids.NodeID(n); id++ {
		h.nodes[id] = &node{id: id}
		if prepare != nil {
			prepare(h.nodes[id])
		}
	}
	h.net = open(t, n, func(id ids.NodeID) fabric.Events { return h.record(h.nodes[id]) })
	for id, nd := range h.nodes {
		nd.Fabric = h.net.Nodes[id]
	}
	t.Cleanup(func() {
		for _, nd := range h.nodes {
			_ = nd.Close()
		}
	})
	h.wait("all nodes to be connected", func() bool {
		for _, nd := range h.nodes {
			for peer := range h.nodes {
				if peer != nd.id && !nd.connected(peer) {
					return false
				}
			}
		}
		return true
	})
	return h
}

func (h *harness) record(nd *node) fabric.Events {
	add := func(e event) {
		nd.mu.Lock()
		nd.events = append(nd.events, e)
		on := nd.onEvent
		nd.mu.Unlock()
		if on != nil {
			on(e)
		}
		h.notify()
	}
	return fabric.Events{
		Up:              func(peer ids.NodeID) { add(event{kind: "up", peer: peer}) },
		Down:            func(peer ids.NodeID, err error) { add(event{kind: "down", peer: peer, msg: fmt.Append(nil, err)}) },
		Message:         func(peer ids.NodeID, msg []byte) { add(event{kind: "message", peer: peer, msg: msg}) },
		Written:         func(ids.NodeID, fabric.RegionID) { nd.written.Store(true) },
		WrittenAnywhere: func() { nd.written.Store(true) },
		Wake: func() {
			if nd.written.Swap(false) {
				nd.wakes.Add(1)
			}
			if nd.onWake != nil {
				nd.onWake()
			}
			h.notify()
		},
	}
}

// notify makes wait recheck its condition.
func (h *harness) notify() { tasks.Poke(h.changed) }

// wait runs the network until done returns true. what describes the condition in failure messages.
func (h *harness) wait(what string, done func() bool) {
	h.t.Helper()
	timeout := time.NewTimer(idleTimeout)
	defer timeout.Stop()
	for !done() {
		if h.net.Step != nil {
			if !h.net.Step() {
				h.t.Fatalf("waiting for %s: no events left", what)
			}
			continue
		}
		select {
		case <-h.changed:
			timeout.Reset(idleTimeout)
		case <-timeout.C:
			h.t.Fatalf("waiting for %s: no callback for %v", what, idleTimeout)
		}
	}
}

// barrier waits until everything sent so far in the given direction has arrived (F1).
func (h *harness) barrier(from, to ids.NodeID) {
	h.t.Helper()
	before := h.nodes[to].count("message", from)
	h.nodes[from].Send(to, []byte("barrier"))
	h.nodes[from].Flush()
	h.wait(fmt.Sprintf("a message from %d to %d", from, to), func() bool {
		return h.nodes[to].count("message", from) > before
	})
}

// reconnect breaks the connection between two nodes and waits until both report it up again.
func (h *harness) reconnect(x, y ids.NodeID) {
	h.t.Helper()
	ups := [2]int{h.nodes[x].count("up", y), h.nodes[y].count("up", x)}
	h.net.Break(x, y)
	h.wait("the connection to come back", func() bool {
		return h.nodes[x].count("up", y) > ups[0] && h.nodes[y].count("up", x) > ups[1] &&
			h.nodes[x].connected(y) && h.nodes[y].connected(x)
	})
}

// count returns the number of recorded events with the given kind and peer.
func (n *node) count(kind string, peer ids.NodeID) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	k := 0
	for _, e := range n.events {
		if e.kind == kind && e.peer == peer {
			k++
		}
	}
	return k
}

// connected reports whether the latest connection event for peer was Up.
func (n *node) connected(peer ids.NodeID) bool {
	return n.count("up", peer) > n.count("down", peer)
}

// messages returns the messages from peer in arrival order.
func (n *node) messages(peer ids.NodeID) (all [][]byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, e := range n.events {
		if e.kind == "message" && e.peer == peer {
			all = append(all, e.msg)
		}
	}
	return all
}
