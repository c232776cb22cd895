package clients

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// Limits on what clients may ask of a node, apart from the router.
const (
	requestTimeout = 4 * time.Second // for a Hello or a Request; the client retries
	maxGreetings   = 64              // concurrent handshakes
	maxRequests    = 16              // concurrent requests of one connection
)

// A conn is an authenticated connection of a mount.
type conn struct {
	*clientlink.Conn
	hello       *clientlink.Hello
	incarnation uint32
	address     string // the client's host

	// These are guarded by Server.mu.
	home               bool   // the client was told that this node is its home
	cluster, placement []byte // the last updates sent
}

// Greet reads the Hello of a client connection and returns the function that serves it. Until Greet
// returns, the caller must treat nc as unauthenticated and limit its lifetime. A plain connection
// is accepted only in a static cluster.
func (s *Server) Greet(nc net.Conn) (serve func(context.Context)) {
	h, err := clientlink.Read[clientlink.Hello](nc, clientlink.KindHello)
	if s.cfg.Authority != (identity.Fingerprint{}) {
		h.Key = identity.ClientKey(nc)
	}
	if err == nil {
		err = h.Check()
	}
	return func(ctx context.Context) {
		if !s.enter() {
			return
		}
		defer s.serving.Done()
		c := &conn{hello: &h, address: remoteHost(nc)}
		var r *record
		if err == nil {
			r, err = s.admit(ctx, c)
		}
		_ = nc.SetWriteDeadline(time.Now().Add(requestTimeout))
		sendErr := clientlink.Write(nc, clientlink.KindWelcome, s.welcome(r, err))
		_ = nc.SetWriteDeadline(time.Time{})
		if err != nil || sendErr != nil || h.Action == clientlink.Enroll {
			s.cfg.Logger.Debug("ended a client handshake", "from", c.address, "err", errors.Join(err, sendErr))
			return
		}
		c.Conn, c.incarnation = clientlink.NewConn(nc), r.Incarnation
		err = c.Close(s.serve(ctx, c, r.Grant))
		s.cfg.Logger.Debug("closed a client connection", "client", r.ID.ClientNumber(), "reason", err)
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

// admit performs the action of a Hello and returns the client's record.
func (s *Server) admit(ctx context.Context, c *conn) (r *record, err error) {
	select {
	case s.greetings <- struct{}{}:
		defer func() { <-s.greetings }()
	default:
		return nil, errs.New(errs.Unavailable, "too many clients are connecting")
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	switch h, impostor := c.hello, s.checkNode(c.hello); {
	case h.Cluster != s.cfg.Cluster: // not final: another cluster may have taken over an old address
		err = errs.New(errs.Unavailable, "node %d belongs to cluster %q, not to %q",
			s.cfg.Self, s.cfg.Cluster, h.Cluster)
	case s.cfg.Backend.View().Recovering:
		err = errs.New(errs.Unavailable, "node %d is finishing a recovery", s.cfg.Self)
	case impostor != nil:
		err = impostor
	case h.Action == clientlink.Enroll:
		if r, err = s.enroll(ctx, h); err == nil {
			s.cfg.Logger.Info("admitted a client", "client", r.ID.ClientNumber(), "name", h.Name, "from", c.address)
		}
	case h.Action == clientlink.Mount:
		if r, err = s.mount(ctx, h, c.address); err == nil {
			s.cfg.Logger.Info("a client mounted", "client", r.ID.ClientNumber(), "name", h.Name, "from", c.address)
		}
	default:
		r, err = s.link(ctx, h)
	}
	return r, s.explain(err)
}

// explain turns a timeout into an error that tells the client to try elsewhere.
func (s *Server) explain(err error) error {
	if errors.Is(err, errs.Interrupted) || errors.Is(err, context.DeadlineExceeded) {
		return errs.New(errs.Unavailable, "node %d is waiting for a quorum", s.cfg.Self)
	}
	return err
}

func (s *Server) welcome(r *record, err error) clientlink.Welcome {
	if err != nil {
		return clientlink.Welcome{Failure: clientlink.FailureOf(err)}
	}
	return clientlink.Welcome{
		Node: s.cfg.Self, Clock: hlc.FromTime(s.cfg.Clock()), MaxSkew: s.cfg.MaxSkew, Shards: s.cfg.Shards,
		Client: r.ID, Incarnation: r.Incarnation, Grant: r.Grant,
		ClockReport: s.cfg.ClockReport(s.cfg.Backend.View().Serving),
	}
}

// serve handles the frames of a connection, and returns why it ended.
func (s *Server) serve(ctx context.Context, c *conn, grant clientlink.Grant) error {
	if !s.add(c) {
		return errStopping
	}
	defer s.remove(c)
	gateway := s.cfg.Backend.Accept(c.hello.Client, c.incarnation, grant, func(msg []byte) {
		c.Send(clientlink.KindRouter, msg)
	})
	defer gateway.Close()
	var requests sync.WaitGroup
	defer requests.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	slots := make(chan struct{}, maxRequests)
	for {
		c.AwaitRoom()
		kind, body, err := c.Receive()
		switch {
		case err != nil:
		case kind == clientlink.KindRouter:
			err = gateway.Handle(body)
		case kind == clientlink.KindRequest:
			var req clientlink.Request
			if req, err = clientlink.Decode[clientlink.Request](body); err == nil {
				slots <- struct{}{}
				requests.Go(func() { s.answer(ctx, c, grant, req); <-slots })
			}
		default:
			err = errs.New(errs.Invalid, "unexpected frame of kind %q", kind)
		}
		if err != nil {
			return c.Close(err)
		}
	}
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
	s.conns[c.hello.Client], c.home = c, c.hello.Action == clientlink.Mount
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

func (s *Server) poke() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// answer performs a request and sends the reply.
func (s *Server) answer(ctx context.Context, c *conn, grant clientlink.Grant, req clientlink.Request) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	reply := clientlink.Reply{ID: req.ID}
	var err error
	switch req.Action {
	case clientlink.Attach:
		err = s.becomeHome(ctx, c)
	case clientlink.Detach:
		err = s.detach(ctx, c.hello.Client, c.incarnation)
	case clientlink.Fence:
		err = s.FenceSilent(ctx, req.Holder, req.Incarnation)
	case clientlink.Survey:
		reply.Overview, err = s.cfg.Backend.Overview(ctx)
	case clientlink.Watch:
		reply.Watch, err = s.cfg.Backend.Watch(ctx, req.Watch, grant.Root)
	default:
		err = errs.New(errs.NotSupported, "unknown request %q", req.Action)
	}
	reply.Failure = clientlink.FailureOf(s.explain(err))
	c.Send(clientlink.KindReply, clientlink.Encode(reply))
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
	c.home, c.cluster, c.placement, s.unserved = true, nil, nil, 0
	s.poke()
	return nil
}
