// Package looptest runs a component of the engine alone, under the control of a test.
package looptest

import (
	"bytes"
	"log/slog"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/loop"
	"dfs/shards/internal/wire"
	"dfs/views"
)

// A Host stands in for the engine of node 1. Background work runs at once, and posted functions run
// when the test calls Loop.RunEvents.
type Host struct {
	Loop  *loop.Loop
	Now   time.Duration // the monotonic clock
	Peers []ids.NodeID  // the connected peers, ascending
	Sent  []Message
}

// A Message is a control message that the component has sent.
type Message struct {
	To   ids.NodeID
	Body wire.Message
}

// New returns a host without links, in a group of the nodes 1 to size.
func New(size ids.NodeID) *Host {
	h := &Host{}
	nodes := make([]views.Peer, size)
	for i := range size {
		nodes[i].Node = i + 1
	}
	h.Loop = loop.New(loop.Config{
		Self: 1, Logger: slog.New(slog.DiscardHandler),
		Monotonic: func() time.Duration { return h.Now }, Work: func(fn func()) { fn() },
	}, nodes)
	h.Loop.Fabric = recorder{host: h}
	h.Loop.Connected = func() []ids.NodeID { return append([]ids.NodeID{1}, h.Peers...) }
	return h
}

// Take returns Sent and clears it.
func (h *Host) Take() (sent []Message) {
	sent = h.Sent
	h.Sent = nil
	return sent
}

type recorder struct {
	fabric.Fabric
	host *Host
}

func (r recorder) Send(to ids.NodeID, b []byte) {
	m, err := wire.Decode(bytes.Clone(b)) // the caller may reuse b
	if err != nil {
		panic(err)
	}
	r.host.Sent = append(r.host.Sent, Message{to, m})
}
