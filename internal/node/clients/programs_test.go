package clients

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// program connects client 1 to a node as a program, after enrolling it. It returns both ends.
func (c *cluster) program(s *Server) (net.Conn, Program) {
	served := make(chan Program)
	s.cfg.ServeProgram = func(_ context.Context, p Program) {
		served <- p
		_, _ = io.Copy(io.Discard, p.Stream)
	}
	s.cfg.Lookup = func(ctx context.Context, key string) ([]byte, error) {
		snapshot, err := c.store.Load(ctx)
		return snapshot[key].Value, err
	}
	t, _ := identity.NewClientToken(identity.Fingerprint{}, "test", []string{"a:1"}, time.Hour, c.now)
	if err := s.RecordToken(c.t.Context(), t, clientlink.Grant{Objects: []string{"*"}}); err != nil {
		c.t.Fatal(err)
	}
	c.want(errs.OK, s, clientlink.Hello{Action: clientlink.Enroll, Token: t.Encode(), Program: true})
	nc, _, err := c.dial(s, clientlink.Hello{Action: clientlink.Call})
	if err != nil {
		c.t.Fatal(err)
	}
	return nc, <-served
}

// CN6: the node need not have heard of the revocation.
func TestProgramIsRevoked(t *testing.T) {
	c := newCluster(t)
	s := c.node(1)
	_, p := c.program(s)
	c.want(errs.AccessDenied, s, clientlink.Hello{Action: clientlink.Mount})
	c.want(errs.AccessDenied, s, clientlink.Hello{Action: clientlink.Link})
	c.want(errs.AccessDenied, s, clientlink.Hello{Action: clientlink.Call, Key: key(2)})
	if err := p.Check(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := c.node(2).Revoke(t.Context(), ids.ClientID(1)); err != nil {
		t.Fatal(err)
	}
	if err := p.Check(t.Context()); errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("after the revocation: got %v", err)
	}
}

// A node that is cut off sends its programs to the others.
func TestProgramLeavesNodeWithoutQuorum(t *testing.T) {
	c := newCluster(t)
	s := c.node(1)
	nc, p := c.program(s)
	go io.Copy(io.Discard, nc)
	c.view.Serving = false
	c.want(errs.Unavailable, s, clientlink.Hello{Action: clientlink.Call})
	for waited := clientlink.Interval; waited <= maxUnserved; waited += clientlink.Interval {
		s.tick(t.Context())
		s.inform()
		if _, err := p.Stream.Write([]byte("x")); (err != nil) != (waited == maxUnserved) {
			t.Errorf("after %v without a quorum: got %v", waited, err)
		}
	}
}
