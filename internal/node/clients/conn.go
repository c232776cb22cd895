package clients

import (
	"context"
	"crypto/ed25519"
	"errors"
	"net"
	"strings"
	"time"
	"unicode"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
	"dfs/shards/registry"
)

// Limits on what clients may ask of a node, apart from the router.
const (
	requestTimeout = 4 * time.Second // for a Hello or a request; the client retries
	maxGreetings   = 64              // concurrent handshakes
	maxStrangers   = 4               // of those, the ones that check the landmark of an unknown client
)

var errTooManyStrangers = errs.New(errs.Unavailable, "too many unknown clients are connecting")

// A conn is an authenticated connection of a mount or a program.
type conn struct {
	*clientlink.Conn
	hello       *clientlink.Hello
	incarnation uint32
	mount       uint32 // see clientlink.Welcome
	generation  int    // of the authority by which the client has verified this node
	address     string // the client's host

	// These are guarded by Server.mu.
	home               bool           // the client was told that this node is its home
	cluster, placement []byte         // the last updates sent
	landmark           []byte         // likewise
	losses             control.Losses // the client's latest report
}

// Greet reads the Hello of a client connection and returns the function that serves it. Until Greet
// returns, the caller must treat nc as unauthenticated and limit its lifetime. key is the key that the
// client has proved to possess in the TLS handshake. It replaces any key that the Hello claims (CN2).
func (s *Server) Greet(nc net.Conn, key ed25519.PublicKey) (serve func(context.Context)) {
	h, err := clientlink.ReadHello(nc, s.cfg.Promised())
	h.Key = key
	if err == nil {
		err = h.Check()
	} else if errs.KindOf(err) == errs.NotSupported {
		s.cfg.Logger.Warn("refused a client that runs another version of dfs", "from", remoteHost(nc), "reason", err)
	}
	return func(ctx context.Context) {
		if !s.enter() {
			return
		}
		defer s.serving.Done()
		c := &conn{hello: &h, address: remoteHost(nc)}
		var welcome clientlink.Welcome
		if err == nil {
			welcome, err = s.admit(ctx, c)
		}
		_ = nc.SetWriteDeadline(time.Now().Add(requestTimeout))
		sendErr := clientlink.Write(nc, clientlink.KindWelcome, rpc.Reply(welcome, err))
		_ = nc.SetWriteDeadline(time.Time{})
		if err != nil || sendErr != nil || h.Action.UsesToken() {
			s.cfg.Logger.Debug("ended a client handshake", "from", c.address, "err", errors.Join(err, sendErr))
			return
		}
		c.generation = welcome.Trust.Generation
		s.mu.Lock()
		s.noteConnectionLocked(ctx, c)
		s.mu.Unlock()
		c.Conn = clientlink.NewConn(nc)
		c.incarnation = welcome.Incarnation
		c.mount = welcome.Mount
		if h.Action == clientlink.Call {
			err = c.Close(s.serveProgram(ctx, c, welcome.Grant))
		} else {
			err = c.Close(s.serve(ctx, c, welcome.Grant))
		}
		s.cfg.Logger.Debug("closed a client connection", "client", h.Client.ClientNumber(), "reason", err)
	}
}

// enter makes Run wait for the caller, or returns false if Run has ended.
func (s *Server) enter() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns != nil {
		s.serving.Add(1)
	}
	return s.conns != nil
}

func remoteHost(nc net.Conn) string {
	host, _, err := net.SplitHostPort(nc.RemoteAddr().String())
	if err != nil {
		return "localhost" // a Unix socket
	}
	return host
}

// admit performs the action of a Hello.
func (s *Server) admit(ctx context.Context, c *conn) (none clientlink.Welcome, err error) {
	select {
	case s.greetings <- struct{}{}:
		defer func() { <-s.greetings }()
	default:
		return none, errs.New(errs.Unavailable, "too many clients are connecting")
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var r *record
	var token string
	trust := s.cfg.Trust()
	switch h := c.hello; {
	case h.Cluster != s.cfg.Cluster: // not final: another cluster may have taken over an old address
		err = errs.New(errs.Unavailable, "node %d belongs to cluster %q, not to %q",
			s.cfg.Self, s.cfg.Cluster, h.Cluster)
	case h.Authority != trust.Authority:
		err = errs.New(errs.Unavailable, "node %d has just replaced its keys", s.cfg.Self)
	case s.cfg.Backend.View().Recovering:
		err = errs.New(errs.Unavailable, "node %d is finishing a recovery", s.cfg.Self)
	case h.To != 0 && h.To != s.cfg.Self:
		err = errs.New(errs.Unavailable, "node %d answers at the address of node %d", s.cfg.Self, h.To)
	case h.Action == clientlink.Enroll:
		if r, err = s.enroll(ctx, h); err == nil {
			s.cfg.Logger.Info("admitted a client", "client", r.ID.ClientNumber(), "name", h.Name, "from", c.address)
		}
	case h.Action == clientlink.Issue:
		r = new(record)
		token, err = s.issue(ctx, h)
	case h.Action == clientlink.Withdraw:
		r = new(record)
		err = s.withdraw(ctx, h)
	default:
		r, err = s.admitClient(ctx, c)
	}
	if err != nil {
		return none, s.explain(err)
	}
	return clientlink.Welcome{
		Node: s.cfg.Self, Clock: hlc.FromTime(s.cfg.Clock()), MaxSkew: s.cfg.MaxSkew, Shards: s.cfg.Shards,
		Client: r.ID, Incarnation: r.Incarnation, Mount: r.mount(), Grant: r.Grant, Trust: trust, Token: token,
		Format: s.cfg.Format(), ClockReport: s.cfg.ClockReport(s.cfg.Backend.View().Serving), Landmark: s.cfg.Root.Landmark(),
	}, nil
}

// admitClient is admit for a client that has enrolled before.
func (s *Server) admitClient(ctx context.Context, c *conn) (*record, error) {
	h := c.hello
	if err := s.checkLandmark(ctx, c); err != nil {
		return nil, err
	}
	switch h.Action {
	case clientlink.Mount:
		r, err := s.mount(ctx, h, c.address)
		if err == nil {
			s.cfg.Logger.Info("a client mounted", "client", r.ID.ClientNumber(), "name", h.Name, "from", c.address)
		}
		return r, err
	case clientlink.Call:
		return s.admitProgram(ctx, h)
	}
	return s.link(ctx, h)
}

// checkLandmark fails with errs.RolledBack if the client has seen a state of the registry that the cluster has
// forgotten (CN8). It precedes the look at the client's record, which would be forgotten too, and make the client
// believe that it was revoked or fenced.
//
// If the operator has given that state up, only a mount with open files must end, and gets errs.Fenced.
func (s *Server) checkLandmark(ctx context.Context, c *conn) error {
	h := c.hello
	root := s.cfg.Root
	if h.Landmark.IsZero() {
		return nil
	}
	if !s.knows(h) { // it may have to wait, and must leave the other handshakes to clients
		select {
		case s.strangers <- struct{}{}:
			defer func() { <-s.strangers }()
		default:
			return errTooManyStrangers
		}
	}
	if lacks, err := s.lacksLandmark(ctx, h); !lacks {
		return err
	}
	snapshot, err := s.cfg.Registry.Refresh(ctx) // this node may be behind
	if err != nil {
		return err
	}
	lacks, err := s.lacksLandmark(ctx, h)
	switch {
	case err != nil:
		return err
	case !lacks, h.Landmark.Time < root.Born(): // or another cluster has taken the name
		return nil
	case h.Landmark.Time >= registry.GivenUp(snapshot):
		if s.knows(h) {
			s.cfg.Logger.Warn("a client says that this cluster was rolled back", "client", h.Client.ClientNumber(),
				"name", h.Name, "from", c.address, "seen", h.Landmark)
			s.rollback.Store(&rollbackReport{h.Client, s.cfg.Clock()})
		}
		return errs.New(errs.RolledBack, "group 0 lacks %v, which this client has seen on all nodes", h.Landmark)
	case h.Action == clientlink.Link || h.Keep != 0:
		return errs.New(errs.Fenced, "a forced recovery has given up changes that this mount has seen")
	}
	return nil
}

// knows reports whether the sender of h has the key of a valid client, as far as this node has heard.
func (s *Server) knows(h *clientlink.Hello) bool {
	return s.roll().records[h.Client].checkKey(h) == nil
}

// lacksLandmark reports whether the root group lacks the landmark of h, which may take a scan of the log. A sender with
// an unknown key gets an answer too, because a rollback may have undone its admission. But anybody can be such a
// sender, so those take turns.
func (s *Server) lacksLandmark(ctx context.Context, h *clientlink.Hello) (bool, error) {
	if !s.knows(h) {
		select {
		case s.turn <- struct{}{}:
			defer func() { <-s.turn }()
		case <-ctx.Done():
			return false, errTooManyStrangers
		}
	}
	return s.cfg.Root.Lacks(h.Landmark), nil
}

// explain turns a timeout into an error that tells the client to try elsewhere.
func (s *Server) explain(err error) error {
	if errors.Is(err, errs.Interrupted) || errors.Is(err, context.DeadlineExceeded) {
		return errs.New(errs.Unavailable, "node %d is waiting for a quorum", s.cfg.Self)
	}
	return err
}

// serve handles the frames of a connection, and returns why it ended.
func (s *Server) serve(ctx context.Context, c *conn, grant clientlink.Grant) error {
	if !s.add(c) {
		return errStopping
	}
	defer s.remove(c)
	gateway := s.cfg.Backend.Accept(c.hello.Client, c.incarnation, c.mount, grant, c.SendMessage)
	defer gateway.Close()
	return c.Serve(ctx, s.handler(c, grant), gateway.Handle)
}

// add registers c in place of the client's previous connection. It returns false if Run has ended.
func (s *Server) add(c *conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns == nil {
		return false
	}
	if old := s.conns[c.hello.Client]; old != nil {
		old.Close(errs.New(errs.Unavailable, "the client has reconnected"))
	}
	s.conns[c.hello.Client] = c
	c.home = c.hello.Action == clientlink.Mount
	delete(s.silence, c.hello.Client)
	s.poke() // the record may have changed during the handshake
	return true
}

func (s *Server) remove(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns[c.hello.Client] == c {
		delete(s.conns, c.hello.Client)
	}
}

func (s *Server) poke() { tasks.Poke(s.wake) }

// handler returns the handler for the requests of a connection.
func (s *Server) handler(c *conn, grant clientlink.Grant) rpc.Handler {
	mux := rpc.Mux{}
	clientlink.Attach.Handle(mux, func(ctx context.Context, none rpc.None) (rpc.None, error) {
		return none, s.becomeHome(ctx, c)
	})
	clientlink.Detach.Handle(mux, func(ctx context.Context, none rpc.None) (rpc.None, error) {
		return none, s.detach(ctx, c.hello.Client, c.incarnation)
	})
	clientlink.Fence.Handle(mux, func(ctx context.Context, h clientlink.Holder) (none rpc.None, _ error) {
		return none, s.FenceSilent(ctx, c.hello.Client, h.ID, h.Incarnation)
	})
	clientlink.ReportLosses.Handle(mux, func(_ context.Context, l control.Losses) (none rpc.None, _ error) {
		if len(l.Cause) > clientlink.MaxName || strings.ContainsFunc(l.Cause, unicode.IsControl) {
			return none, errs.New(errs.Invalid, "malformed report of losses")
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		c.losses = l
		return none, nil
	})
	mountcall.Overview.Method.Handle(mux, func(ctx context.Context, _ rpc.None) (*control.Overview, error) {
		return s.cfg.Backend.Overview(ctx)
	})
	mountcall.Watch.Method.Handle(mux, func(
		ctx context.Context, req mountcall.WatchRequest,
	) (mountcall.WatchReply, error) {
		return s.cfg.Backend.Watch(ctx, req, grant.Root)
	})
	return func(ctx context.Context, req rpc.Request) (any, error) {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		reply, err := mux.Serve(ctx, req)
		return reply, s.explain(err)
	}
}

func (s *Server) becomeHome(ctx context.Context, c *conn) error {
	if !s.cfg.Backend.View().Serving {
		return errs.Interrupted
	}
	if err := s.attach(ctx, c.hello, c.incarnation, c.address); err != nil {
		return err
	}
	if err := s.cfg.Backend.RefreshRoutes(ctx); err != nil { // they must not be older than the last home's
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c.home = true
	c.cluster = nil
	c.placement = nil
	s.unserved = 0
	s.poke()
	return nil
}
