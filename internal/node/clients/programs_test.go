package clients

import (
	"context"
	"io"
	"net"
	"runtime"
	"testing"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// program connects client 1 to a node as a program, after enrolling it. It returns both ends, once the node has
// recorded the program's build.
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
	p := <-served
	awaitWrites(s)
	return nc, p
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

// In a rolling deployment, a process of a new release starts before the process of the old release ends.
func TestProgramOfTwoReleases(t *testing.T) {
	c := newCluster(t)
	s := c.node(1)
	first, _ := c.program(s)
	go io.Copy(io.Discard, first)
	c.expectBuild("at first", s, dataformat.Self())

	next := c.programOfNextRelease(s)
	c.expectBuild("while both run", s, dataformat.Self())
	c.now = c.now.Add(buildReportPeriod)
	c.expectBuild("while both still run", s, dataformat.Self())

	first.Close()
	awaitLocked(s, func() bool { return len(s.programs) == 1 })
	c.now = c.now.Add(buildReportPeriod)
	c.expectBuild("after the old process has ended", s, next)
}

// A node cannot see the processes on other nodes. Two nodes must not keep overwriting each other's report.
func TestProgramOfTwoReleasesOnTwoNodes(t *testing.T) {
	c := newCluster(t)
	older := c.node(1)
	newer := c.node(2)
	first, _ := c.program(older)
	go io.Copy(io.Discard, first)
	next := c.programOfNextRelease(newer)
	for range 2 {
		c.expectBuild("after the report of the new process", newer, next)
		c.expectBuild("after the report of the old process", older, dataformat.Self())
		c.expectBuild("within the period", newer, dataformat.Self())
		c.now = c.now.Add(buildReportPeriod)
	}
}

// programOfNextRelease connects a further process of client 1, which c.program has enrolled. It returns its build.
func (c *cluster) programOfNextRelease(s *Server) dataformat.Build {
	next := dataformat.Self()
	next.Release = "99.0.0"
	next.Formats.Newest++
	started := make(chan struct{})
	s.cfg.ServeProgram = func(_ context.Context, p Program) {
		close(started)
		_, _ = io.Copy(io.Discard, p.Stream)
	}
	nc, _, err := c.dial(s, clientlink.Hello{Action: clientlink.Call, Build: next})
	if err != nil {
		c.t.Fatal(err)
	}
	go io.Copy(io.Discard, nc)
	<-started
	awaitWrites(s)
	return next
}

// expectBuild lets a node tick a few times, and checks the build in the record of client 1 after each tick.
func (c *cluster) expectBuild(when string, s *Server, want dataformat.Build) {
	c.t.Helper()
	for range 3 {
		if _, err := s.Clients(c.t.Context()); err != nil { // so that s has the writes of other nodes
			c.t.Fatal(err)
		}
		s.tick(c.t.Context())
		awaitWrites(s)
		if got := s.roll().records[ids.ClientID(1)].Build; got != want {
			c.t.Errorf("%s, the record has %v, want %v", when, got, want)
		}
	}
}

// awaitWrites waits for the writes to records that a handshake or a tick has started in the background.
func awaitWrites(s *Server) {
	awaitLocked(s, func() bool { return len(s.busy) == 0 })
}

// awaitLocked waits for a condition, which it tests with s.mu held.
func awaitLocked(s *Server, condition func() bool) {
	for met := false; !met; runtime.Gosched() {
		s.mu.Lock()
		met = condition()
		s.mu.Unlock()
	}
}
