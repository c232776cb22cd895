package sim

import (
	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// conn is one connection over a link. Both ends receive its Up and Down through their inboxes.
type conn struct {
	number uint64
	broken bool // further packets are lost
}

// link is the path between two nodes. It outlives their connections and crashes.
type link struct {
	pair
	ends         [2]*linkEnd // the ends of nodes a and b, in that order
	conn         *conn       // the live connection, or nil
	attempting   bool        // a connection attempt is scheduled
	partitioned  bool
	partitionSeq uint64 // counts Partition calls, so that stale timeouts are ignored
}

// linkEnd is one node's end of a link, with its unflushed output and its inbox.
type linkEnd struct {
	link  *link
	id    ids.NodeID
	peer  ids.NodeID
	other *linkEnd
	owner *Endpoint    // nil while the node is not running
	conn  *conn        // the connection last reported by Up; nil after Down
	fence fabric.Fence // enforces F5 for the owner's writes
	out   *packet      // frames queued but not flushed; may be nil
	dirty bool         // this end is in Endpoint.dirty

	inbox    fifo[item]
	armed    bool // delivery of the first inbox item is scheduled
	clogged  bool // incoming data is held by Clog
	received uint64
	path     pipe // limits the incoming direction
}

// item is an inbox entry: a packet, or an Up or Down notification.
type item struct {
	at    Nanos
	conn  *conn
	up    bool    // if data is nil, selects Up rather than Down
	data  *packet // nil for a notification
	moved int     // bytes of data that have passed the rate limits
	err   error   // the error passed to Down
}

func newLink(x, y ids.NodeID) *link {
	l := &link{pair: pair{min(x, y), max(x, y)}}
	l.ends[0] = &linkEnd{link: l, id: l.a, peer: l.b}
	l.ends[1] = &linkEnd{link: l, id: l.b, peer: l.a}
	l.ends[0].other = l.ends[1]
	l.ends[1].other = l.ends[0]
	return l
}

func (l *link) end(id ids.NodeID) *linkEnd {
	if id == l.a {
		return l.ends[0]
	}
	return l.ends[1]
}

// canConnect reports whether a handshake over l would succeed.
func (n *Network) canConnect(l *link) bool {
	for _, e := range l.ends {
		if e.owner == nil || e.clogged || n.paused[e.id] {
			return false
		}
	}
	return !l.partitioned
}

// maybeConnect schedules a connection attempt if one could succeed.
func (n *Network) maybeConnect(l *link) {
	if l.conn != nil || l.attempting || !n.canConnect(l) {
		return
	}
	l.attempting = true
	at := n.now
	if !n.cfg.Zero {
		at += n.between(n.cfg.MinRetry, n.cfg.MaxRetry)
	}
	n.schedule(event{at: at, link: l})
}

// connect runs a scheduled connection attempt. If a fault blocks it, resumeLink schedules another
// when the fault ends.
func (n *Network) connect(l *link) {
	l.attempting = false
	if l.conn != nil || !n.canConnect(l) {
		return
	}
	n.conns++
	l.conn = &conn{number: n.conns}
	n.mix(2<<32 | n.conns)
	for _, e := range l.ends {
		n.send(e, item{conn: l.conn, up: true})
	}
}

// disconnect breaks l's connection. If keep is set, a random prefix of the data in flight still
// arrives.
func (n *Network) disconnect(l *link, keep bool, err error) {
	c := l.conn
	if c == nil {
		return
	}
	c.broken = true
	l.conn = nil
	for _, e := range l.ends {
		if e.owner == nil {
			continue
		}
		kept := 0
		if keep {
			kept = n.rng.IntN(e.inFlight(c) + 1)
		}
		e.dropInFlight(c, kept)
		n.send(e, item{conn: c, err: err})
	}
	n.maybeConnect(l)
}

// inFlight returns the number of c's packets in e's inbox.
func (e *linkEnd) inFlight(c *conn) (k int) {
	for _, it := range e.inbox.all() {
		if it.conn == c && it.data != nil {
			k++
		}
	}
	return k
}

// dropInFlight drops all but the first keep packets of c from e's inbox. It copies the payloads of
// the survivors, because the sender may reuse its memory after Down.
func (e *linkEnd) dropInFlight(c *conn, keep int) {
	all := e.inbox.all()
	k := 0
	for _, it := range all {
		if it.conn == c && it.data != nil {
			keep--
			if keep < 0 {
				continue
			}
			it.data.detach()
		}
		all[k] = it
		k++
	}
	e.inbox.truncate(k)
}

// send appends an item to e's inbox with a random delay. An item that is due sooner still waits for
// those ahead of it (F1).
func (n *Network) send(e *linkEnd, it item) {
	it.at = n.now + n.delay()
	e.inbox.push(it)
	n.arm(e)
}

// held reports whether a fault blocks the first item in e's inbox.
func (n *Network) held(e *linkEnd) bool {
	it := e.inbox.first()
	return n.paused[e.id] || it.data != nil && !it.conn.broken && (e.clogged || e.link.partitioned)
}

// arm schedules delivery of the first item in e's inbox. Each inbox has at most one scheduled
// event.
func (n *Network) arm(e *linkEnd) {
	if e.armed || e.inbox.len() == 0 || n.held(e) {
		return
	}
	e.armed = true
	n.schedule(event{at: max(n.now, e.inbox.first().at), in: e})
}

// deliver passes the first item in e's inbox to its node.
func (n *Network) deliver(e *linkEnd) {
	e.armed = false
	defer n.arm(e)
	// A fault may have started or emptied the inbox since this event was scheduled.
	if e.inbox.len() == 0 || e.inbox.first().at > n.now || n.held(e) {
		return
	}
	if n.transmit(e) {
		return
	}
	tryEarly := !e.clogged && !e.link.partitioned && n.cfg.Early > 0 && n.rng.Float64() < n.cfg.Early
	if tryEarly && n.landEarly(e) && n.rng.IntN(2) == 0 {
		e.inbox.first().at = n.now + n.delay() // let the node see the writes before any callback
		return
	}
	it := e.inbox.pop()
	ep := e.owner
	n.mix(3<<48 | uint64(e.peer)<<24 | uint64(e.id))
	n.mix(it.conn.number)
	switch {
	case it.data != nil && (e.clogged || e.link.partitioned):
		e.dropInFlight(it.conn, 0) // not held, so the connection is broken: lose the whole suffix
	case it.data != nil:
		e.received += uint64(it.data.bytes - it.moved)
		ep.receive(e.peer, it.data)
		n.recycle(it.data)
	case it.up:
		e.conn = it.conn
		e.fence.Connected()
		if ep.events.Up != nil {
			ep.events.Up(e.peer)
		}
	default:
		// queued frames must not use the next connection (F5)
		e.conn = nil
		e.out = nil
		e.fence.Disconnected()
		if ep.events.Down != nil {
			ep.events.Down(e.peer, it.err)
		}
	}
}
