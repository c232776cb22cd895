package shards

import (
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/views"
)

// env is the runtime that all components of a node share: the configuration, the links to the
// peers, the event queue and the means to stop. It holds no protocol state.
type env struct {
	cfg    Config
	logger *slog.Logger

	fab        fabric.Fabric                // set by Node.Start
	connected  func() []ids.NodeID          // returns a new sorted slice, which includes this node
	configured atomic.Pointer[[]views.Peer] // the configured nodes of the last view

	bell    *fabric.Doorbell // rung when Step has work
	inbox   inbox
	workers workers // the default for Config.Work

	failed  atomic.Pointer[error] // why the replica stopped
	fatal   chan error            // passes that error to Run
	stopped chan struct{}         // closed by Node.Close
}

func newEnv(cfg Config) *env {
	e := &env{
		cfg: cfg.withDefaults(), bell: fabric.NewDoorbell(), fatal: make(chan error, 1), stopped: make(chan struct{}),
	}
	e.logger = e.cfg.Logger
	if e.cfg.Work == nil {
		e.cfg.Work = e.workers.do
	}
	e.configured.Store(&e.cfg.Nodes)
	if nodes := cfg.ViewState.View.Nodes; nodes != nil {
		e.configured.Store(&nodes)
	}
	return e
}

// peers returns the other connected nodes in ascending order.
func (e *env) peers() []ids.NodeID {
	return slices.DeleteFunc(e.connected(), func(p ids.NodeID) bool { return p == e.cfg.Self.Node })
}

func (e *env) configuredIDs() (nodes []ids.NodeID) {
	for _, p := range *e.configured.Load() {
		nodes = append(nodes, p.Node)
	}
	return nodes
}

func (e *env) clusterSize() int { return len(*e.configured.Load()) }

func (e *env) allConnected() bool { return len(e.connected()) == e.clusterSize() }

// send queues a control message. Only the event loop may call it.
func (e *env) send(to ids.NodeID, m wire.Message) { e.fab.Send(to, m.Encode()) }

func (e *env) broadcast(m wire.Message) {
	for _, p := range e.peers() {
		e.send(p, m)
	}
}

// respond builds a message in the background and then sends it, unless it is nil.
func (e *env) respond(to ids.NodeID, build func() []byte) {
	e.cfg.Work(func() {
		msg := build()
		e.post(func() {
			if msg != nil {
				e.fab.Send(to, msg)
			}
		})
	})
}

// post schedules fn on the event loop, which drops it if the replica has failed. Any goroutine may
// call post.
func (e *env) post(fn func()) {
	e.inbox.add(event{run: fn})
	e.bell.Ring()
}

// fail stops the replica after an error. It acknowledges nothing from then on.
func (e *env) fail(err error) {
	if e.failed.CompareAndSwap(nil, &err) {
		e.logger.Error("replica failed; stopping", "err", err)
		e.fatal <- err
	}
}

// restart stops the replica for an expected reason, after which its owner starts a new one.
func (e *env) restart(reason error) {
	if e.failed.CompareAndSwap(nil, &reason) {
		e.logger.Warn("restarting replica", "reason", reason)
		e.fatal <- reason
	}
}

// An event is work that another goroutine hands to the event loop.
type event struct {
	run          func()
	evenIfFailed bool
}

// inbox is a double-buffered queue of events with many producers and one consumer.
type inbox struct {
	mu            sync.Mutex
	queued, taken []event
}

func (q *inbox) add(e event) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.queued = append(q.queued, e)
}

// take removes all events. The result is valid until the next call.
func (q *inbox) take() []event {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.taken, q.queued = q.queued, q.taken[:0]
	return q.taken
}
