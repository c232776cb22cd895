package router

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/statemachine"
)

// gateway serves the sessions of other routers from the local replicas.
type gateway struct {
	router  *Router
	remote  atomic.Int32 // len(sessions)
	pushDue atomic.Bool  // see pushSoon

	mu       sync.Mutex
	handlers map[string]Handler
	peers    map[ids.NodeID]*Peer // nodes only
	sessions []*session
	// overdrafts counts the bytes that each client has submitted with flagAdmitted since a group
	// became full; see admittedBytes. The counts outlast sessions and connections. Otherwise a
	// client could fill the disk by reconnecting.
	overdrafts map[overdraftKey]int
}

type overdraftKey struct {
	client ids.NodeID
	group  ids.Group
}

// overdraw reports whether the client of s may submit size more bytes to its full group.
func (g *gateway) overdraw(s *session, size int) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.overdrafts == nil {
		g.overdrafts = map[overdraftKey]int{}
	}
	key := overdraftKey{s.origin, s.replica.ID}
	g.overdrafts[key] += size
	return g.overdrafts[key] <= admittedBytes
}

func (g *gateway) clearOverdraft(s *session) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.overdrafts, overdraftKey{s.origin, s.replica.ID})
}

// Handle registers the handler for a method of Router.Call. Every node must register the same
// methods, because any replica may get the call.
func (r *Router) Handle(method string, fn Handler) {
	r.gateway.mu.Lock()
	defer r.gateway.mu.Unlock()
	r.gateway.handlers[method] = fn
}

func (g *gateway) handler(method string) Handler {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.handlers[method]
}

// A Peer is the gateway's end of one connection from another router. Its methods must not be called
// concurrently.
type Peer struct {
	gateway  *gateway
	id       ids.NodeID
	guard    Guard // nil for a node
	send     func(*buffers.Ref)
	sessions map[ids.Group]*session
	slots    chan struct{} // semaphore of size clientSlots
}

// Accept returns the Peer for a new connection from an authenticated client. guard must not be nil.
// send is like Config.Send.
func (r *Router) Accept(client ids.NodeID, guard Guard, send func(*buffers.Ref)) *Peer {
	return &Peer{
		gateway: &r.gateway, id: client, guard: guard, send: send, sessions: map[ids.Group]*session{},
		slots: make(chan struct{}, clientSlots),
	}
}

// peer returns the Peer of a node.
func (g *gateway) peer(node ids.NodeID) *Peer {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.peers[node] == nil {
		g.peers[node] = g.router.Accept(node, nil, func(msg *buffers.Ref) { g.router.cfg.Send(node, msg) })
	}
	return g.peers[node]
}

func (g *gateway) dropPeer(node ids.NodeID) {
	g.mu.Lock()
	p := g.peers[node]
	delete(g.peers, node)
	g.mu.Unlock()
	if p != nil {
		p.Close()
	}
}

// Handle serves one message, and owns msg. It does not wait for other nodes. An error means that
// the message is malformed or exceeds the limits of the protocol (RT7), and that the caller should
// close the connection.
func (p *Peer) Handle(msg []byte) error {
	r := p.gateway.router
	q, err := decodeRequest(msg, r.cfg.Shards)
	if err != nil {
		return err
	}
	if p.guard != nil {
		e := &q.envelope
		if e.Incarnation != p.guard.Incarnation() || q.verb == verbSubmit && e.Mount != p.guard.Mount() {
			// A fence names an incarnation, so a client could evade its fence by claiming a higher
			// number.
			return errs.New(errs.AccessDenied, "request in the name of another incarnation")
		}
	}
	if q.verb == verbSubmit && len(q.data) > 0 {
		q.envelope.Op = bytes.Clone(q.envelope.Op) // the Guard may keep parts of the operation
		q.buffer = buffers.Own(msg)
	}
	s := p.sessions[q.group]
	if q.verb == verbOpen {
		if s != nil {
			s.close()
			delete(p.sessions, q.group)
		}
		s = p.open(q)
		if s == nil {
			p.send((&response{group: q.group, session: q.session, ended: true}).message())
			return nil
		}
	}
	switch {
	case s == nil || s.id != q.session: // the session has ended, and the peer has been told
	case q.verb == verbClose:
		s.close()
	case !s.reserve(q):
		s.end()
		return errs.New(errs.Busy, "too many requests are in flight")
	case p.guard != nil:
		s.enqueue(q)
	default:
		s.handle(q)
	}
	return nil
}

// open returns a new session, or nil if this node has no serving replica of the group.
func (p *Peer) open(q *request) *session {
	g := p.gateway
	replica := g.router.replica(q.group)
	if replica == nil || !replica.Engine.Serving() || g.router.Err() != nil {
		return nil
	}
	s := &session{router: g.router, replica: replica, id: q.session, origin: p.id, peer: p}
	s.tracker = newTracker(replica, p.id, p.guard)
	p.sessions[q.group] = s
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sessions = append(g.sessions, s)
	g.remote.Add(1)
	return s
}

// Close ends the peer's sessions.
func (p *Peer) Close() {
	for _, s := range p.gateway.matching(func(s *session) bool { return s.peer == p }) {
		s.close()
	}
}

func (g *gateway) matching(match func(*session) bool) []*session {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(g.sessions), func(s *session) bool { return !match(s) })
}

func (g *gateway) remove(s *session) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sessions = slices.DeleteFunc(g.sessions, func(o *session) bool { return o == s })
	g.remote.Store(int32(len(g.sessions)))
}

func (g *gateway) endSessions(match func(*session) bool) {
	for _, s := range g.matching(match) {
		s.end()
	}
}

// tick ends the sessions whose replica has stopped serving, and lets the other sessions push their
// changes.
func (g *gateway) tick(now time.Duration) {
	for _, s := range g.matching(func(*session) bool { return true }) {
		if s.expired(now) {
			s.end()
		} else {
			s.push(now)
		}
	}
}

// pushSoon sends the urgent changes without waiting for the next tick. It does not block.
func (g *gateway) pushSoon() {
	if !g.pushDue.Swap(true) {
		g.router.cfg.Scheduler.Go(func() {
			g.pushDue.Store(false)
			for _, s := range g.matching(func(*session) bool { return true }) {
				s.push(g.router.cfg.Monotonic())
			}
		})
	}
}

// isUrgent reports whether another router is waiting for the reaction to an operation, such as the
// recall of a lease. See statemachine.CacheAdvisor.IsUrgent.
func isUrgent(replica *group.Replica, sub ids.Subgroup, op []byte) bool {
	advisor, ok := replica.Application().(statemachine.CacheAdvisor)
	return ok && advisor.IsUrgent(sub, op)
}
