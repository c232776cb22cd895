package routertest

import (
	"sync"
	"time"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/ids"
)

// link carries the messages from one router to another.
type link struct {
	deliver func([]byte)

	delivering sync.Mutex // held while a message is delivered
	mu         sync.Mutex
	queue      []*buffers.Ref
	held       bool
	arrived    chan struct{} // closed when a message is held
	draining   bool
	delay      time.Duration
}

func (c *Cluster) link(from, to ids.NodeID) *link {
	c.mu.Lock()
	defer c.mu.Unlock()
	key := [2]ids.NodeID{from, to}
	if c.links[key] == nil {
		c.links[key] = &link{deliver: func(msg []byte) { c.Router(to).OnMessage(from, msg) }}
	}
	return c.links[key]
}

func (l *link) send(msg *buffers.Ref) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue = append(l.queue, msg)
	if l.held && l.arrived != nil {
		close(l.arrived)
		l.arrived = nil
	}
	if !l.draining {
		l.draining = true
		delay := l.delay
		go func() {
			time.Sleep(delay)
			for l.deliverNext() {
			}
		}()
	}
}

func (l *link) deliverNext() bool {
	l.delivering.Lock()
	defer l.delivering.Unlock()
	l.mu.Lock()
	l.draining = len(l.queue) > 0 && !l.held
	if !l.draining {
		l.mu.Unlock()
		return false
	}
	msg := l.queue[0]
	l.queue = l.queue[1:]
	l.mu.Unlock()
	l.deliver(Transmit(msg))
	return true
}

// Transmit releases a message that a router has sent, and returns a copy for the receiver. A test's
// link calls it as late as possible, to notice if the sender has reused the buffer.
func Transmit(msg *buffers.Ref) []byte {
	defer msg.Release()
	return append(buffers.Get(len(msg.Bytes()))[:0], msg.Bytes()...)
}

// Delay makes each burst of messages from one node to another arrive late.
func (c *Cluster) Delay(from, to ids.NodeID, delay time.Duration) {
	l := c.link(from, to)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.delay = delay
}

// Hold keeps the messages from one node to another from arriving, until Reconnect. The result is
// closed when the first one is held.
func (c *Cluster) Hold(from, to ids.NodeID) <-chan struct{} {
	l := c.link(from, to)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.held = true
	l.arrived = make(chan struct{})
	return l.arrived
}

// Reconnect breaks the link between two nodes and establishes a new one.
func (c *Cluster) Reconnect(a, b ids.NodeID) { c.breakLink(a, b, true) }

// Disconnect breaks the link between two nodes, until Reconnect.
func (c *Cluster) Disconnect(a, b ids.NodeID) { c.breakLink(a, b, false) }

func (c *Cluster) breakLink(a, b ids.NodeID, reconnect bool) {
	both := []*link{c.link(a, b), c.link(b, a)}
	for _, l := range both {
		l.delivering.Lock()
		defer l.delivering.Unlock()
	}
	c.Router(a).OnDown(b)
	c.Router(b).OnDown(a)
	for _, l := range both {
		l.mu.Lock()
		l.queue = nil
		l.held = !reconnect
		l.mu.Unlock()
	}
	if reconnect {
		c.Router(a).OnUp(b)
		c.Router(b).OnUp(a)
	}
}
