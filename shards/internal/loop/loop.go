package loop

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/views"
)

// A Loop is the runtime of one engine. Only the event loop may use the links: Fabric, Connected and
// the methods that send or that name connected nodes. The rest is safe for concurrent use.
type Loop struct {
	Config
	Fabric    fabric.Fabric       // set by the engine when it starts
	Connected func() []ids.NodeID // set by the engine; returns a new sorted slice, which includes Self
	Bell      *fabric.Doorbell    // rung when the event loop has work

	configured atomic.Pointer[[]views.Peer]
	inbox      inbox
	workers    workers

	failed atomic.Pointer[error] // why the replica stopped
	fatal  chan error
	closed chan struct{}
}

// Config configures a Loop.
type Config struct {
	Self      ids.NodeID
	Logger    *slog.Logger
	Monotonic func() time.Duration
	Work      func(fn func()) // runs fn in the background; default a goroutine pool
}

// New returns a loop for a group of the given configured nodes.
func New(cfg Config, nodes []views.Peer) *Loop {
	l := &Loop{Config: cfg, Bell: fabric.NewDoorbell(), fatal: make(chan error, 1), closed: make(chan struct{})}
	if l.Work == nil {
		l.Work = l.workers.do
	}
	l.SetNodes(nodes)
	return l
}

// SetNodes replaces the configured nodes.
func (l *Loop) SetNodes(nodes []views.Peer) { l.configured.Store(&nodes) }

// Peers returns the other connected nodes in ascending order.
func (l *Loop) Peers() []ids.NodeID {
	return slices.DeleteFunc(l.Connected(), func(p ids.NodeID) bool { return p == l.Self })
}

// Nodes returns the configured nodes in a new sorted slice.
func (l *Loop) Nodes() (nodes []ids.NodeID) {
	for _, p := range *l.configured.Load() {
		nodes = append(nodes, p.Node)
	}
	return nodes
}

// GroupSize returns the number of configured nodes.
func (l *Loop) GroupSize() int { return len(*l.configured.Load()) }

// AllConnected reports whether every configured node is connected. A node that is joining does not stand in
// for an absent one, which may have the only good copy of some data.
func (l *Loop) AllConnected() bool {
	connected := l.Connected()
	return !slices.ContainsFunc(l.Nodes(), func(n ids.NodeID) bool { return !slices.Contains(connected, n) })
}

// Send queues a control message.
func (l *Loop) Send(to ids.NodeID, m wire.Message) { l.Fabric.Send(to, m.Encode()) }

// Broadcast sends m to all connected peers.
func (l *Loop) Broadcast(m wire.Message) {
	for _, p := range l.Peers() {
		l.Send(p, m)
	}
}

// Respond builds a message in the background and then sends it, unless it is nil.
func (l *Loop) Respond(to ids.NodeID, build func() []byte) {
	l.Work(func() {
		msg := build()
		l.Post(func() {
			if msg != nil {
				l.Fabric.Send(to, msg)
			}
		})
	})
}

// Post schedules fn on the event loop, which drops it if the replica has failed.
func (l *Loop) Post(fn func()) {
	l.inbox.add(event{run: fn})
	l.Bell.Ring()
}

// Enqueue is like Post, for a caller that rings the bell itself.
func (l *Loop) Enqueue(fn func()) { l.inbox.add(event{run: fn}) }

// Inspect is like Post, for a function that changes nothing. RunEvents does not drop it.
func (l *Loop) Inspect(fn func()) {
	l.inbox.add(event{run: fn, evenIfFailed: true})
	l.Bell.Ring()
}

// Ask returns the result of fn, which runs on the event loop, or false if the loop is closed first.
func (l *Loop) Ask(fn func() bool) bool {
	result := make(chan bool, 1)
	l.Post(func() { result <- fn() })
	select {
	case ok := <-result:
		return ok
	case <-l.closed:
		return false
	}
}

// RunEvents runs the functions that were posted before the call. Its caller is the event loop.
func (l *Loop) RunEvents() {
	events := l.inbox.take()
	for _, e := range events {
		if l.Err() == nil || e.evenIfFailed {
			e.run()
		}
	}
	clear(events)
}
