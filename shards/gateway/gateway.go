package gateway

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/group"
	"dfs/shards/statemachine"
	"dfs/shards/wire"
)

// Config configures a Gateway. router.Config documents the fields that it shares, and has defaults for
// them. Only Scheduler, TranslateRow and Relay may be nil.
type Config struct {
	Self      ids.NodeID
	Shards    int
	Send      func(to ids.NodeID, msg *buffers.Ref)
	Query     func(r index.Reader, readData ReadData, request, p []byte) (int, error)
	Fences    FenceRegistry
	GivenUp   func() hlc.Timestamp
	Promised  func() dataformat.Format
	Logger    *slog.Logger
	Monotonic func() time.Duration
	Scheduler *tasks.Scheduler

	// Replica returns the local replica of a group, or nil.
	Replica func(ids.Group) *group.Replica
	// Format returns the newest format that this node knows to be active.
	Format func() dataformat.Format
	// AskPeer passes a request to ServePeerQuery on another node.
	AskPeer func(ctx context.Context, node ids.NodeID, request []byte) ([]byte, error)

	// TranslateRow and Relay serve the clients whose format is older than the active format (RT14). They
	// stand for the methods of a router.Translator. Either both are set, or none.
	TranslateRow func(f dataformat.Format, sub ids.Subgroup, key, value []byte) []byte
	Relay        func(ctx context.Context, q *wire.Request, p []byte) (int, error)
}

// A Handler serves Router.Call on a replica, which stays open until the handler returns. The
// Handler may block. It may run more than once for one call, because a new session repeats the
// request. The response is limited to wire.MaxResponse bytes.
type Handler func(ctx context.Context, replica *group.Replica, request []byte) ([]byte, error)

// A Gateway serves sessions from the local replicas. It is safe for concurrent use.
type Gateway struct {
	ctx     context.Context // ends when the node's router stops
	cfg     Config
	remote  atomic.Int32 // len(sessions)
	pushDue atomic.Bool  // see PushSoon

	mu       sync.Mutex
	handlers map[string]Handler
	peers    map[ids.NodeID]*Peer // nodes only
	sessions []*Session
	// overdrafts counts the bytes that each client has submitted with wire.FlagAdmitted since a group
	// became full; see admittedBytes. The counts outlast sessions and connections. Otherwise a
	// client could fill the disk by reconnecting.
	overdrafts map[overdraftKey]int
}

// New returns a Gateway that opens sessions until ctx ends. The caller must call Tick.
func New(ctx context.Context, cfg Config) *Gateway {
	return &Gateway{
		ctx: ctx, cfg: cfg, handlers: map[string]Handler{CheckLoansMethod: CheckLoans}, peers: map[ids.NodeID]*Peer{},
	}
}

var errClosed = errs.New(errs.Unavailable, "the replica was closed")

// OpenLocal returns a session for the node's own router. The session passes each response to respond, and
// reports no changes.
func (g *Gateway) OpenLocal(replica *group.Replica, id uint64, respond func(*wire.Response)) *Session {
	return &Session{gateway: g, replica: replica, id: id, origin: g.cfg.Self, local: respond}
}

type overdraftKey struct {
	client ids.NodeID
	group  ids.Group
}

// overdraw reports whether the client of s may submit size more bytes to its full group.
func (g *Gateway) overdraw(s *Session, size int) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.overdrafts == nil {
		g.overdrafts = map[overdraftKey]int{}
	}
	key := overdraftKey{s.origin, s.replica.ID}
	g.overdrafts[key] += size
	return g.overdrafts[key] <= admittedBytes
}

func (g *Gateway) clearOverdraft(s *Session) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.overdrafts, overdraftKey{s.origin, s.replica.ID})
}

// Handle registers the handler for a method of Router.Call. Every node must register the same
// methods, because any replica may get the call.
func (g *Gateway) Handle(method string, fn Handler) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.handlers[method] = fn
}

func (g *Gateway) handler(method string) Handler {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.handlers[method]
}

// A Peer is the gateway's end of one connection from another router. Its methods must not be called
// concurrently.
type Peer struct {
	gateway  *Gateway
	id       ids.NodeID
	guard    Guard // nil for a node
	send     func(*buffers.Ref)
	sessions map[ids.Group]*Session
	slots    chan struct{} // semaphore of size ClientSlots
}

// Accept returns the Peer for a new connection from an authenticated client. guard must not be nil.
// send is like Config.Send.
func (g *Gateway) Accept(client ids.NodeID, guard Guard, send func(*buffers.Ref)) *Peer {
	return &Peer{
		gateway: g, id: client, guard: guard, send: send, sessions: map[ids.Group]*Session{},
		slots: make(chan struct{}, ClientSlots),
	}
}

// Peer returns the Peer of a node.
func (g *Gateway) Peer(node ids.NodeID) *Peer {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.peers[node] == nil {
		g.peers[node] = g.Accept(node, nil, func(msg *buffers.Ref) { g.cfg.Send(node, msg) })
	}
	return g.peers[node]
}

// DropPeer closes the Peer of a node whose link has broken.
func (g *Gateway) DropPeer(node ids.NodeID) {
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
	q, err := wire.DecodeRequest(msg, p.gateway.cfg.Shards)
	if err != nil {
		return err
	}
	if p.guard != nil {
		e := &q.Envelope
		if e.Incarnation != p.guard.Incarnation() || q.Verb == wire.VerbSubmit && e.Mount != p.guard.Mount() {
			// A fence names an incarnation, so a client could evade its fence by claiming a higher
			// number.
			return errs.New(errs.AccessDenied, "request in the name of another incarnation")
		}
	}
	if q.Verb == wire.VerbSubmit && len(q.Data) > 0 {
		q.Envelope.Op = bytes.Clone(q.Envelope.Op) // the Guard may keep parts of the operation
		q.Buffer = buffers.Own(msg)
	}
	s := p.sessions[q.Group]
	if q.Verb == wire.VerbOpen {
		if s != nil {
			s.Close()
			delete(p.sessions, q.Group)
		}
		s = p.open(q)
		if s == nil {
			p.send((&wire.Response{Group: q.Group, Session: q.Session, Ended: true}).Message())
			return nil
		}
	}
	switch {
	case s == nil || s.id != q.Session: // the session has ended, and the peer has been told
	case q.Verb == wire.VerbClose:
		s.Close()
	case !s.reserve(q):
		s.end()
		return errs.New(errs.Busy, "too many requests are in flight")
	case p.guard != nil:
		s.enqueue(q)
	default:
		s.Handle(q)
	}
	return nil
}

// open returns a new session, or nil if this node has no serving replica of the group.
func (p *Peer) open(q *wire.Request) *Session {
	g := p.gateway
	replica := g.cfg.Replica(q.Group)
	if replica == nil || !replica.Engine.Serving() || g.ctx.Err() != nil {
		return nil
	}
	s := &Session{gateway: g, replica: replica, id: q.Session, origin: p.id, peer: p}
	s.tracker = newTracker(replica, p.id, p.guard)
	p.sessions[q.Group] = s
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sessions = append(g.sessions, s)
	g.remote.Add(1)
	return s
}

// Close ends the peer's sessions.
func (p *Peer) Close() {
	for _, s := range p.gateway.matching(func(s *Session) bool { return s.peer == p }) {
		s.Close()
	}
}

func (g *Gateway) matching(match func(*Session) bool) []*Session {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(g.sessions), func(s *Session) bool { return !match(s) })
}

func (g *Gateway) remove(s *Session) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sessions = slices.DeleteFunc(g.sessions, func(o *Session) bool { return o == s })
	g.remote.Store(int32(len(g.sessions)))
}

// HasSessions reports whether any other router has a session here. It does not block.
func (g *Gateway) HasSessions() bool { return g.remote.Load() > 0 }

// EndSessions ends the sessions of other routers at a replica, or at all replicas if replica is nil.
func (g *Gateway) EndSessions(replica *group.Replica) {
	for _, s := range g.matching(func(s *Session) bool { return replica == nil || s.replica == replica }) {
		s.end()
	}
}

// Tick ends the sessions whose replica has stopped serving, and lets the other sessions push their
// changes.
func (g *Gateway) Tick(now time.Duration) {
	for _, s := range g.matching(func(*Session) bool { return true }) {
		if s.Expired(now) {
			s.end()
		} else {
			s.push(now)
		}
	}
}

// PushSoon sends the urgent changes without waiting for the next tick. It does not block.
func (g *Gateway) PushSoon() {
	if !g.pushDue.Swap(true) {
		g.cfg.Scheduler.Go(func() {
			g.pushDue.Store(false)
			for _, s := range g.matching(func(*Session) bool { return true }) {
				s.push(g.cfg.Monotonic())
			}
		})
	}
}

// IsUrgent reports whether another router is waiting for the reaction to an operation, such as the
// recall of a lease. See statemachine.CacheAdvisor.IsUrgent.
func IsUrgent(replica *group.Replica, sub ids.Subgroup, op []byte) bool {
	advisor, ok := replica.Application().(statemachine.CacheAdvisor)
	return ok && advisor.IsUrgent(sub, op)
}
