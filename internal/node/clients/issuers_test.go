package clients

import (
	"context"
	"path"
	"slices"
	"testing"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/registry"
)

// directories has the inode numbers of the test's filesystem.
var directories = map[string]ids.Ino{"/granted": 7, "/granted/a": 8, "/granted/b": 9, "/other": 10}

func (*cluster) Confine(_ context.Context, within clientlink.Grant, dir string) (clientlink.Grant, error) {
	dir = path.Join(within.Path, path.Clean("/"+dir))
	if directories[dir] == 0 {
		return clientlink.Grant{}, errs.NotFound
	}
	return clientlink.Grant{Root: directories[dir], Path: dir}, nil
}

func (c *cluster) NewToken(lifetime time.Duration) (identity.Token, error) {
	return identity.NewClientToken(identity.Fingerprint{}, "test", []string{"a:1"}, lifetime, c.now)
}

// issuer returns the token of an issuer for a directory.
func (c *cluster) issuer(s *Server, dir string) string {
	t, _ := c.NewToken(time.Hour)
	if err := s.RecordIssuer(c.t.Context(), t, clientlink.Grant{Root: directories[dir], Path: dir}); err != nil {
		c.t.Fatal(err)
	}
	return t.Encode()
}

func (c *cluster) order(kind errs.Kind, s *Server, a clientlink.Action, token, dir, label string) string {
	c.t.Helper()
	return c.want(kind, s, clientlink.Hello{Action: a, Token: token, Order: clientlink.Order{Path: dir, Label: label}}).Token
}

func (c *cluster) enroll(kind errs.Kind, s *Server, token string) clientlink.Welcome {
	c.t.Helper()
	return c.want(kind, s, clientlink.Hello{Action: clientlink.Enroll, Token: token})
}

// wantAdmitted checks the numbers of the clients that are not revoked.
func (c *cluster) wantAdmitted(s *Server, want ...uint32) {
	c.t.Helper()
	all, err := s.Clients(c.t.Context())
	var got []uint32
	for _, client := range all {
		if client.State != control.ClientRevoked {
			got = append(got, client.Number)
		}
	}
	if err != nil || !slices.Equal(got, want) {
		c.t.Errorf("the clients %v are admitted, want %v: %v", got, want, err)
	}
}

// CN7: only the valid token of an issuer gives orders, and it admits no client itself.
func TestIssuerToken(t *testing.T) {
	c := newCluster(t)
	one, two := c.node(1), c.node(2)
	issuer, revoked := c.issuer(one, "/granted"), c.issuer(one, "/granted")
	issued := c.want(errs.OK, two, clientlink.Hello{
		Action: clientlink.Issue, Token: issuer, Order: clientlink.Order{Path: "a", Label: "x", ReadOnly: true},
	}).Token
	if g := c.enroll(errs.OK, one, issued).Grant; g.Root != 8 || g.Label != "x" || !g.ReadOnly || g.Manager {
		t.Errorf("the client has the grant %+v", g)
	}
	c.enroll(errs.AccessDenied, one, issuer)
	c.order(errs.NotFound, one, clientlink.Issue, issuer, "../other", "x")
	if _, err := one.RevokeToken(t.Context(), revoked); err != nil {
		t.Fatal(err)
	}
	refuse := func(token string) {
		t.Helper()
		c.order(errs.AccessDenied, two, clientlink.Issue, token, "a", "x")
		c.order(errs.AccessDenied, two, clientlink.Withdraw, token, "a", "x")
	}
	for _, token := range []string{revoked, issued, c.token(one, true).Encode(), c.token(one, false).Encode()} {
		refuse(token)
	}
	c.now = c.now.Add(2 * time.Hour)
	refuse(issuer)
	c.wantAdmitted(one, 1)
}

// CN7.
func TestWithdraw(t *testing.T) {
	c := newCluster(t)
	one, two := c.node(1), c.node(2)
	issuer := c.issuer(one, "/granted")
	for _, o := range [][2]string{{"a", "x"}, {"a", "y"}, {"b", "x"}, {"", "x"}} {
		c.enroll(errs.OK, one, c.order(errs.OK, one, clientlink.Issue, issuer, o[0], o[1]))
	}
	c.enroll(errs.OK, one, c.token(one, true).Encode()) // an operator's, of the issuer's directory
	unused := c.order(errs.OK, one, clientlink.Issue, issuer, "a", "x")

	c.order(errs.OK, two, clientlink.Withdraw, issuer, "a", "x")
	c.enroll(errs.AccessDenied, one, unused)
	c.wantAdmitted(one, 2, 3, 4, 5)
	c.order(errs.NotPermitted, two, clientlink.Withdraw, issuer, "", "")
	c.order(errs.OK, two, clientlink.Withdraw, c.issuer(one, "/other"), "", "x")
	c.order(errs.OK, two, clientlink.Withdraw, issuer, "", "x")
	c.wantAdmitted(one, 2, 3, 5)
	c.order(errs.OK, two, clientlink.Withdraw, c.issuer(one, "/granted"), "a", "") // a successor
	c.wantAdmitted(one, 3, 5)
}

// CN7.
func TestOneClientForEachLabel(t *testing.T) {
	c := newCluster(t)
	s := c.node(1)
	issuer := c.issuer(s, "/granted")
	var tokens []string
	for _, o := range [][2]string{{"a", "x"}, {"a", "y"}, {"b", "x"}, {"a", "x"}} {
		tokens = append(tokens, c.order(errs.OK, s, clientlink.Issue, issuer, o[0], o[1]))
	}
	for _, token := range append(tokens, tokens[0]) {
		c.enroll(errs.OK, s, token)
	}
	c.wantAdmitted(s, 2, 3, 4)

	before, _ := s.Tokens(t.Context())
	h := clientlink.Hello{Action: clientlink.Issue, Token: issuer, Order: clientlink.Order{Label: "x", Requires: "gone"}}
	c.want(errs.NotPermitted, s, h)
	if after, _ := s.Tokens(t.Context()); len(after) != len(before) {
		t.Errorf("a refused order has left a token: %v", after)
	}
	h.Order.Requires = "b"
	c.want(errs.OK, s, h)
}

// CN7: a token is withdrawn after a node has accepted it, and before that has registered its client.
func TestWithdrawDuringEnrolment(t *testing.T) {
	c := newCluster(t)
	one, two := c.node(1), c.node(2)
	issuer := c.issuer(one, "/granted")
	token := c.order(errs.OK, one, clientlink.Issue, issuer, "a", "x")
	parsed, _ := identity.ParseToken(token)
	one.cfg.Clock = func() time.Time { // register reads it before it writes
		snapshot, _ := one.cfg.Registry.Snapshot()
		if r, _ := registry.Get[tokenRecord](snapshot, tokenPrefix+parsed.Digest()); r.Key != "" {
			c.order(errs.OK, two, clientlink.Withdraw, issuer, "a", "x")
		}
		return c.now
	}
	c.enroll(errs.AccessDenied, one, token)
	c.wantAdmitted(two)
}

// A revoked client is forgotten after a day. It stays silent and refused, and its ID is not used again.
func TestForget(t *testing.T) {
	c := newCluster(t)
	c.view.Nodes = []identity.Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	leader, _ := c.mounted()
	lasting, _ := c.NewToken(7 * retention)
	if err := leader.RecordToken(t.Context(), lasting, clientlink.Grant{}); err != nil {
		t.Fatal(err)
	}
	first, second := ids.ClientID(1), c.enroll(errs.OK, leader, lasting.Encode()).Client
	last := c.enroll(errs.OK, leader, c.token(leader, true).Encode()).Client
	listed := func(want int) {
		t.Helper()
		c.pass(leader, time.Second)
		if all, _ := leader.Clients(t.Context()); len(all) != want {
			t.Fatalf("the clients are %v, want %d", all, want)
		}
	}
	for _, id := range []ids.NodeID{first, second, last} {
		if err := leader.Revoke(t.Context(), id); err != nil {
			t.Fatal(err)
		}
	}
	c.view.InView = []ids.NodeID{1, 2, 3}
	listed(3)
	c.now, c.view.InView = c.now.Add(retention+time.Minute), []ids.NodeID{1, 2}
	listed(3) // node 3 may still serve the client
	c.view.InView = []ids.NodeID{1, 2, 3}
	listed(1)

	c.expect("fence 1.1", "release 1.1")
	err := leader.FenceSilent(t.Context(), ids.ClientID(9), first, 1)
	snapshot, _ := leader.cfg.Registry.Snapshot()
	if _, fenced := snapshot[registry.FenceKey(first)]; fenced || err != nil || !leader.Silent(first) {
		t.Errorf("fence in the registry: %v; fencing: %v; silent: %v", fenced, err, leader.Silent(first))
	}
	c.want(errs.AccessDenied, leader, clientlink.Hello{Action: clientlink.Link, Incarnation: 1})
	c.enroll(errs.AccessDenied, leader, lasting.Encode())
	if next := c.enroll(errs.OK, leader, c.token(leader, true).Encode()).Client; next != last+1 {
		t.Errorf("the next client has the number %d", next.ClientNumber())
	}
}
