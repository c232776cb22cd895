package clients

import (
	"context"
	"encoding/json"
	"io"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
)

// maxProgramConns bounds the connections of one program to a node. It needs only one, but the node may
// not have noticed yet that earlier ones have ended.
const maxProgramConns = 8

// A Program is an authenticated connection of a client that calls objects.
type Program struct {
	Client ids.NodeID
	Grant  clientlink.Grant
	Stream io.ReadWriteCloser
	// Check fails with errs.AccessDenied if the client has been revoked (CN6), and like Config.Lookup.
	Check func(context.Context) error
	// Admit fails with errs.Unavailable while the client has had too many operations logged that were of no
	// effect (CN9). Wasted counts one.
	Admit  func() error
	Wasted func()
}

// errOtherKind refuses a program that has the grant of a mount, or the other way round (CN6).
func errOtherKind(program bool) error {
	if program {
		return hint.Add(errs.New(errs.AccessDenied, "the token is for a mount, and gives no access to objects"),
			"create one with Node.ClientToken, or: dfs token create --client --objects NAMES")
	}
	return hint.Add(errs.New(errs.AccessDenied, "the token is for a program that calls objects, not for a mount"),
		"create one without --objects: dfs token create --client")
}

// admitProgram authenticates a connection of a program. A node without a quorum sends it to another.
func (s *Server) admitProgram(ctx context.Context, h *clientlink.Hello) (*record, error) {
	if !s.cfg.Backend.View().Serving {
		return nil, errs.Interrupted
	}
	if _, err := s.cfg.Registry.Refresh(ctx); err != nil {
		return nil, err
	}
	r := s.roll().records[h.Client]
	return r, r.checkKey(h)
}

// serveProgram serves the connection of a program, and returns why it ended.
func (s *Server) serveProgram(ctx context.Context, c *conn, grant clientlink.Grant) error {
	if err := s.addProgram(c); err != nil {
		return err
	}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.programs, c)
	}()
	key := recordKey(c.hello.Client)
	check := func(ctx context.Context) error {
		value, err := s.cfg.Lookup(ctx, key)
		if err != nil {
			return err
		}
		var r struct{ Revoked bool }
		if json.Unmarshal(value, &r) != nil || r.Revoked {
			return errs.New(errs.AccessDenied, "client %d was revoked", c.hello.Client.ClientNumber())
		}
		return nil
	}
	caller := payer{client: c.hello.Client}
	s.cfg.ServeProgram(ctx, Program{
		Client: c.hello.Client, Grant: grant, Stream: c.Stream(nil), Check: check,
		Admit:  func() error { return s.charge(caller, 0) },
		Wasted: func() { s.requests.Charge(caller, wasteCost, s.monotonic()) },
	})
	return errs.New(errs.Unavailable, "the session has ended")
}

func (s *Server) addProgram(c *conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	open := 0
	for other := range s.programs {
		if other.hello.Client == c.hello.Client {
			open++
		}
	}
	switch {
	case s.conns == nil:
		return errStopping
	case open >= maxProgramConns:
		return errs.New(errs.Unavailable, "the client has %d connections already", open)
	}
	s.programs[c] = true
	s.unserved = 0
	s.poke()
	return nil
}

// informProgramsLocked disconnects the programs that are revoked, or would do better at a node with a
// quorum. It tells the others the addresses of the nodes.
func (s *Server) informProgramsLocked(l *roll, trust identity.Trust) {
	if len(s.programs) == 0 {
		return
	}
	cluster := rpc.Marshal(clientlink.Cluster{Nodes: s.cfg.Backend.View().Nodes, Trust: trust})
	latest := rpc.Marshal(s.cfg.Root.Landmark())
	for c := range s.programs {
		if err := l.records[c.hello.Client].checkKey(c.hello); err != nil {
			c.Close(err)
		} else if c.hello.Authority != trust.Authority {
			c.Close(errNewKeys)
		} else if s.unserved >= maxUnserved {
			c.Close(errs.New(errs.Unavailable, "this node has no quorum"))
		} else {
			c.sendChanged(clientlink.KindLandmark, &c.landmark, latest)
			c.sendChanged(clientlink.KindCluster, &c.cluster, cluster)
		}
	}
}

func (s *Server) tickProgramsLocked() {
	for c := range s.programs {
		if c.Tick() >= clientlink.Lease {
			c.Close(errs.New(errs.Unavailable, "the client is silent"))
		}
	}
}

func (s *Server) closeProgramsLocked(reason error) {
	for c := range s.programs {
		c.Close(reason)
	}
}
