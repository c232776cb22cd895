package client

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/client/dial"
	"dfs/internal/identity"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
)

// maxUnused is how long a connection stays open if neither the router nor the home needs it. The
// router dials several replicas but uses one, and the heartbeats of the others would be wasted.
const maxUnused = 2 * time.Second

var errUnused = errors.New("the connection is not used")

// An observer receives the events of the connections. The calls for one node are sequential.
type observer interface {
	OnUp(node ids.NodeID)
	OnDown(node ids.NodeID)
	OnMessage(node ids.NodeID, msg []byte)
}

// A session is the connections of one incarnation. It is safe for concurrent use.
type session struct {
	dialer   dial.Dialer
	first    *dial.Greeting // started the incarnation; its address is known to work from this machine
	log      *slog.Logger
	observer observer
	place    func(body []byte) error // applies a clientlink.KindPlacement frame
	learning sync.Mutex              // keeps the update of a former home from overtaking that of the present one
	ctx      context.Context         // its cause is why the session ended
	end      context.CancelCauseFunc
	running  sync.WaitGroup

	cluster        atomic.Pointer[clientlink.Cluster] // never nil
	clusterChanged chan struct{}                      // capacity 1
	homeless       chan struct{}                      // the home was lost; capacity 1
	watching       chan struct{}                      // has an element for each request of the change feed

	mu      sync.Mutex
	links   map[ids.NodeID]*link // the established connections
	wanted  map[ids.NodeID]bool  // nodes that have a goroutine; true if it must dial again
	home    ids.NodeID           // the home, or the node that is asked to become it
	problem error                // the latest failure to reach a node, while there is no home

	homeLost time.Time // when problem ceased to be nil
}

// A link is a connection to a node.
type link struct {
	*clientlink.Conn
	authority identity.Fingerprint // see dial.Greeting

	// These are guarded by session.mu.
	used bool // the router has sent something
	age  time.Duration
}

// newSession returns a session for the incarnation that g started. The caller must call start and
// close.
func newSession(d dial.Dialer, g *dial.Greeting, log *slog.Logger) *session {
	d.Hello.Incarnation = g.Incarnation
	s := &session{
		dialer: d, log: log, clusterChanged: make(chan struct{}, 1), homeless: make(chan struct{}, 1),
		links: map[ids.NodeID]*link{}, wanted: map[ids.NodeID]bool{g.Node: false},
		first: g, home: g.Node, watching: make(chan struct{}, maxWatchRequests),
	}
	s.ctx, s.end = context.WithCancelCause(context.Background())
	s.cluster.Store(&clientlink.Cluster{})
	return s
}

// start serves the first connection, and starts the background work.
func (s *session) start(o observer, place func(body []byte) error) {
	s.observer = o
	s.place = place
	s.running.Go(func() { s.maintain(s.first.Node, s.first) })
	s.running.Go(s.watchLinks)
	s.running.Go(s.keepHome)
}

// close closes all connections and waits for the session's goroutines.
func (s *session) close() {
	s.mu.Lock()
	s.end(errs.New(errs.Unavailable, "the mount has ended"))
	s.mu.Unlock()
	s.running.Wait()
}

// Dial starts connecting to a node in the background, unless there is a connection.
func (s *session) Dial(node ids.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, running := s.wanted[node]; !running && s.ctx.Err() == nil {
		s.running.Go(func() { s.maintain(node, nil) })
	}
	s.wanted[node] = s.links[node] == nil
}

// Send sends a router message without blocking. It drops the message if there is no connection.
func (s *session) Send(node ids.NodeID, msg *buffers.Ref) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.links[node]; l != nil {
		l.used = true
		l.SendMessage(msg)
	}
}

// maintain serves g, if it is not nil, and connects to node for as long as Dial has asked for it.
func (s *session) maintain(node ids.NodeID, g *dial.Greeting) {
	for backoff := dial.MinBackoff; ; backoff = min(2*backoff, dial.MaxBackoff) {
		if g == nil {
			g = s.connect(node)
		}
		if g != nil {
			start := time.Now()
			s.serve(g)
			g = nil
			if time.Since(start) > dial.MaxBackoff {
				backoff = dial.MinBackoff
			}
		}
		if !tasks.Sleep(s.ctx, backoff) || !s.stillWanted(node) {
			return
		}
	}
}

// stillWanted reports whether maintain must continue, and otherwise records that it ends.
func (s *session) stillWanted(node ids.NodeID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.wanted[node] && len(s.addressesOf(node)) > 0 {
		return true
	}
	delete(s.wanted, node)
	return false
}

// addressesOf returns the addresses at which to try a node, or nil if it is not in the cluster.
func (s *session) addressesOf(node ids.NodeID) (all []string) {
	nodes := s.cluster.Load().Nodes
	if i := slices.IndexFunc(nodes, func(p identity.Peer) bool { return p.Node == node }); i >= 0 {
		all = append(all, nodes[i].Addr)
	}
	if node == s.first.Node && (all != nil || len(nodes) == 0) {
		all = slices.Compact(append([]string{s.first.Address}, all...))
	}
	return all
}

// connect tries once to connect to a node. A refusal of the mount ends the session (CM3).
func (s *session) connect(node ids.NodeID) *dial.Greeting {
	d := s.dialer
	d.Hello.To = node
	for _, address := range s.addressesOf(node) {
		g, err := d.Dial(s.ctx, address, clientlink.Link)
		switch {
		case errs.KindOf(err) == errs.NotSupported:
			// A cluster never changes its format, so this is another one, and the mount's own may return.
			s.log.Warn("a node runs another version of dfs", "address", address, "reason", err)
		case err != nil:
			s.endIfRefused(err)
		case g.Skew == nil:
			return g
		default:
			err = g.Skew
		}
		if g != nil {
			g.Conn.Close()
		}
		s.noteProblem(err)
	}
	return nil
}

// endIfRefused ends the session if a node says that the client or its incarnation is not valid, or if the
// cluster has been rolled back.
func (s *session) endIfRefused(err error) {
	if kind := errs.KindOf(err); kind == errs.AccessDenied || kind == errs.Fenced || kind == errs.RolledBack {
		s.end(dial.Refusal{Err: err})
	}
}

// serve handles the frames of a connection until it ends.
func (s *session) serve(g *dial.Greeting) {
	l := &link{Conn: clientlink.NewConn(g.Conn), authority: g.Authority}
	defer context.AfterFunc(s.ctx, func() { l.Close(context.Cause(s.ctx)) })()
	s.mu.Lock()
	s.links[g.Node] = l
	s.wanted[g.Node] = false
	s.mu.Unlock()
	s.observer.OnUp(g.Node)
	var err error
	for err == nil {
		var kind clientlink.Kind
		var body []byte
		if kind, body, err = l.Receive(); err == nil {
			err = s.handle(g.Node, kind, body)
		}
	}
	err = errs.Wrap(errs.Unavailable, l.Close(err), "lost the connection to node %d", g.Node)
	if s.ctx.Err() == nil && !errors.Is(err, errUnused) {
		s.log.Info("lost a connection", "reason", err)
	}
	s.mu.Lock()
	delete(s.links, g.Node)
	s.mu.Unlock()
	s.loseHome(g.Node, err)
	s.observer.OnDown(g.Node)
}

func (s *session) handle(node ids.NodeID, kind clientlink.Kind, body []byte) error {
	switch kind {
	case clientlink.KindRouter:
		s.observer.OnMessage(node, body)
	case clientlink.KindLandmark:
		return s.dialer.NoteLandmark(body)
	case clientlink.KindDisown:
		s.loseHome(node, errs.New(errs.Unavailable, "node %d has no quorum or has given up on this client", node))
	case clientlink.KindCluster, clientlink.KindPlacement:
		return s.learn(node, kind, body)
	default:
		return errs.New(errs.Invalid, "unexpected frame of kind %q", kind)
	}
	return nil
}

// watchLinks sends heartbeats and closes the connections that are silent, unused, or were verified by
// an authority that has been replaced.
func (s *session) watchLinks() {
	tasks.Every(s.ctx, clientlink.Interval, func() {
		authority := s.dialer.Authority()
		s.mu.Lock()
		for node, l := range s.links {
			l.age += clientlink.Interval
			switch {
			case l.Tick() >= dial.MaxSilence:
				l.Close(errors.New("the node is silent"))
			case l.authority != authority:
				l.Close(errors.New("the cluster has replaced its keys"))
			case !l.used && l.age >= maxUnused && node != s.home:
				l.Close(errUnused)
			}
		}
		s.mu.Unlock()
	})
}

// to returns the transport for requests to a node. It fails with errs.Unavailable if there is no reply.
func (s *session) to(node ids.NodeID) rpc.Transport {
	return func(ctx context.Context, request []byte) ([]byte, error) {
		s.mu.Lock()
		l := s.links[node]
		s.mu.Unlock()
		if l == nil {
			return nil, errs.New(errs.Unavailable, "not connected to node %d", node)
		}
		ctx, cancel := context.WithTimeout(ctx, dial.ReplyTimeout)
		defer cancel()
		switch reply, err := l.Call(ctx, request); {
		case err == nil, errs.KindOf(err) == errs.TooLarge:
			return reply, err
		case ctx.Err() != nil:
			return nil, errs.New(errs.Unavailable, "node %d does not answer", node)
		default: // the reason may be of a kind that the caller would take for the node's answer
			return nil, errs.New(errs.Unavailable, "lost the connection to node %d: %v", node, err)
		}
	}
}
