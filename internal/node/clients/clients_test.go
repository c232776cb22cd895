package clients

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/identity"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/internal/rpc"
	"dfs/shards/group"
	"dfs/shards/registry"
)

// cluster is the Backend of all nodes of a test. Time passes only in ticks.
type cluster struct {
	t     testing.TB
	store registry.Memory
	now   time.Time

	mu     sync.Mutex
	view   View
	events []string
}

func newCluster(t testing.TB) *cluster {
	return &cluster{t: t, now: time.Now(), view: View{Serving: true, InView: []ids.NodeID{1, 2}}}
}

func (c *cluster) note(format string, args ...any) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events = append(c.events, fmt.Sprintf(format, args...))
	return nil
}

func (*cluster) Overview(context.Context) (*control.Overview, error) { return nil, errs.NotSupported }

func (*cluster) Watch(context.Context, mountcall.WatchRequest, ids.Ino) (mountcall.WatchReply, error) {
	return mountcall.WatchReply{}, errs.NotSupported
}

// expect checks and forgets the calls of the Backend.
func (c *cluster) expect(want ...string) {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !slices.Equal(c.events, want) {
		c.t.Errorf("the backend got %q, want %q", c.events, want)
	}
	c.events = nil
}

func (c *cluster) Fence(ctx context.Context, id ids.NodeID, incarnation uint32) error {
	c.note("fence %d.%d", id.ClientNumber(), incarnation)
	return registry.Update(ctx, c.store.NewClient(), registry.FenceKey(id), func(*uint32) (*uint32, error) {
		return &incarnation, nil
	})
}

func (c *cluster) ReleaseLocks(_ context.Context, id ids.NodeID, incarnation uint32) error {
	return c.note("release %d.%d", id.ClientNumber(), incarnation)
}

func (c *cluster) RefreshRoutes(context.Context) error { return nil }
func (c *cluster) CheckNode(node ids.NodeID, _ ed25519.PublicKey, _ []byte) error {
	if !slices.Contains(c.view.Members, node) {
		return errs.AccessDenied
	}
	return nil
}

func (c *cluster) View() View                           { return c.view }
func (c *cluster) Placement() ([]byte, <-chan struct{}) { return []byte("{}"), nil }

func (c *cluster) Accept(_ ids.NodeID, _, _ uint32, grant clientlink.Grant, send func(*buffers.Ref)) Gateway {
	return echo(func([]byte) { send(buffers.Own([]byte(grant.Path))) })
}

// echo is a Gateway that answers each message with the path of its grant.
type echo func([]byte)

func (e echo) Handle(msg []byte) error { e(msg); return nil }
func (e echo) Close()                  {}

func (c *cluster) node(id ids.NodeID) *Server {
	s := New(Config{
		Self: id, Cluster: "test", Registry: c.store.NewClient(), Backend: c, Logger: slog.New(slog.DiscardHandler),
		Root:        new(history),
		Format:      func() dataformat.Format { return dataformat.Current },
		Promised:    func() dataformat.Format { return dataformat.Current },
		Trust:       func() identity.Trust { return identity.Trust{} },
		ClockReport: func(bool) clock.Report { return clock.Report{} },
		Clock:       func() time.Time { return c.now },
	})
	c.t.Cleanup(s.stop)
	return s
}

func (c *cluster) token(s *Server, client bool) identity.Token {
	t, err := identity.NewClientToken(identity.Fingerprint{}, "test", []string{"a:1"}, time.Hour, c.now)
	t.Client = client
	err = errors.Join(err, s.RecordToken(c.t.Context(), t, clientlink.Grant{Root: 7, Path: "/granted"}))
	if err != nil {
		c.t.Fatal(err)
	}
	return t
}

func key(n byte) ed25519.PublicKey { return slices.Repeat([]byte{n}, ed25519.PublicKeySize) }

// dial performs a handshake with the key of client 1, unless h has another.
func (c *cluster) dial(s *Server, h clientlink.Hello) (net.Conn, clientlink.Welcome, error) {
	near, far := net.Pipe()
	c.t.Cleanup(func() { near.Close() })
	h.Build, h.Cluster, h.Client = cmp.Or(h.Build, dataformat.Self()), "test", ids.ClientID(1)
	if h.Key == nil {
		h.Key = key(1)
	}
	proven := h.Key
	h.Key = key(1) // CN2: the server must ignore the key that a Hello claims
	go func() { s.Greet(far, proven)(context.Background()); far.Close() }()
	w, err := clientlink.Greet(near, h)
	return near, w, err
}

// want performs a handshake and checks the kind of its result.
func (c *cluster) want(kind errs.Kind, s *Server, h clientlink.Hello) clientlink.Welcome {
	c.t.Helper()
	_, w, err := c.dial(s, h)
	if errs.KindOf(err) != kind {
		c.t.Fatalf("%s: got %v, want %v", h.Action, err, kind)
	}
	return w
}

// mounted returns two nodes, and client 1 mounted at the second without a connection.
func (c *cluster) mounted() (leader, home *Server) {
	leader, home = c.node(1), c.node(2)
	c.want(errs.OK, home, clientlink.Hello{Action: clientlink.Enroll, Token: c.token(leader, true).Encode()})
	h := &clientlink.Hello{Client: ids.ClientID(1), Key: key(1), Directory: "a", Nonce: "first"}
	if _, err := home.mount(c.t.Context(), h, ""); err != nil {
		c.t.Fatal(err)
	}
	return leader, home
}

// pass lets d pass on a node, and returns the state of client 1.
func (c *cluster) pass(s *Server, d time.Duration) string {
	all, _ := s.Clients(c.t.Context())
	for ; d > 0; d -= clientlink.Interval {
		s.tick(c.t.Context())
		s.serving.Wait()
		all, _ = s.Clients(c.t.Context())
	}
	return all[0].State
}

// CN1.
func TestTokens(t *testing.T) {
	c := newCluster(t)
	one, two := c.node(1), c.node(2)
	enroll := func(kind errs.Kind, s *Server, token identity.Token, k byte) uint32 {
		t.Helper()
		h := clientlink.Hello{Action: clientlink.Enroll, Token: token.Encode(), Key: key(k)}
		return c.want(kind, s, h).Client.ClientNumber()
	}
	first, second, revoked, late, join := c.token(one, true), c.token(one, true), c.token(one, true),
		c.token(one, true), c.token(one, false)
	got := []uint32{enroll(errs.OK, one, first, 1), enroll(errs.OK, two, first, 1), enroll(errs.OK, two, second, 2)}
	if !slices.Equal(got, []uint32{1, 1, 2}) {
		t.Errorf("the clients got the numbers %v", got)
	}
	enroll(errs.AccessDenied, two, first, 3)
	enroll(errs.AccessDenied, two, join, 3)
	forged := late
	forged.Expires = forged.Expires.Add(time.Hour)
	enroll(errs.AccessDenied, two, forged, 3)
	for _, which := range []string{revoked.Digest()[:shortID], join.Encode()} {
		if _, err := one.RevokeToken(t.Context(), which); err != nil {
			t.Fatal(err)
		}
	}
	enroll(errs.AccessDenied, two, revoked, 3)
	if err := two.UseJoinToken(t.Context(), join, key(3)); !errors.Is(err, errs.AccessDenied) {
		t.Errorf("using a revoked join token: %v", err)
	}
	c.now = c.now.Add(2 * retention)
	enroll(errs.AccessDenied, two, late, 3)
	c.token(two, true)
	if all, err := one.Tokens(t.Context()); err != nil || len(all) != 1 {
		t.Errorf("old tokens are still listed: %v, %v", all, err)
	}
}

// CN2: a connection needs the key and the incarnation, gets the recorded grant, and ends with a
// revocation.
func TestAuthorization(t *testing.T) {
	c := newCluster(t)
	other, home := c.mounted()
	link := clientlink.Hello{Action: clientlink.Link, Incarnation: 1}
	c.want(errs.AccessDenied, other, clientlink.Hello{Action: clientlink.Link, Incarnation: 1, Key: key(2)})
	c.want(errs.AccessDenied, other, clientlink.Hello{Action: clientlink.Mount, Nonce: "first", Key: key(2)})
	c.want(errs.Fenced, other, clientlink.Hello{Action: clientlink.Link, Incarnation: 2})
	nc, _, err := c.dial(other, link)
	if err != nil {
		t.Fatal(err)
	}
	conn := clientlink.NewConn(nc)
	conn.Send(clientlink.KindRouter, nil)
	if _, path, err := conn.Receive(); string(path) != "/granted" {
		t.Errorf("the gateway has the grant %q, %v", path, err)
	}
	// The node that revokes crashes halfway, and the leader finishes.
	err = home.update(t.Context(), ids.ClientID(1), func(r *record) error { r.Revoked = true; return nil })
	if err != nil {
		t.Fatal(err)
	}
	c.pass(other, 0)
	other.inform()
	conn.Send(clientlink.KindRouter, nil)
	if _, _, err := conn.Receive(); err == nil {
		t.Fatal("the connection outlives the revocation")
	}
	c.pass(other, clientlink.Lease)
	c.expect("fence 1.1", "release 1.1")
	c.want(errs.AccessDenied, other, link)
	c.want(errs.AccessDenied, other, clientlink.Hello{Action: clientlink.Mount, Nonce: "second"})
}

// CN2: a client that has proved no key is refused, whichever key its Hello claims.
func TestUnprovenKey(t *testing.T) {
	c := newCluster(t)
	s, _ := c.mounted()
	c.want(errs.Invalid, s, clientlink.Hello{Action: clientlink.Link, Incarnation: 1, Key: ed25519.PublicKey{}})
}

// CN3.
func TestOneMountAtATime(t *testing.T) {
	c := newCluster(t)
	s, _ := c.mounted()
	mount := func(kind errs.Kind, directory string, last uint32, nonce string) uint32 {
		t.Helper()
		h := clientlink.Hello{Action: clientlink.Mount, Directory: directory, Incarnation: last, Nonce: nonce}
		return c.want(kind, s, h).Incarnation
	}
	mount(errs.Busy, "copy", 1, "x")
	mount(errs.Busy, "a", 0, "x")
	if got := mount(errs.OK, "a", 0, "first"); got != 1 {
		t.Errorf("a repeated request started incarnation %d", got)
	}
	if got := mount(errs.OK, "a", 1, "after a crash"); got != 2 {
		t.Errorf("the second mount has incarnation %d", got)
	}
	c.want(errs.Fenced, s, clientlink.Hello{Action: clientlink.Link, Incarnation: 1})
	if err := s.detach(t.Context(), ids.ClientID(1), 2); err != nil || len(s.Members()) != 0 {
		t.Errorf("members after detaching: %v, %v", s.Members(), err)
	}
	mount(errs.OK, "copy", 1, "x")
	c.expect("release 1.2")
}

// CN4.
func TestExpiry(t *testing.T) {
	c := newCluster(t)
	leader, home := c.mounted()
	check := func(s *Server, d time.Duration, want string) {
		t.Helper()
		got := c.pass(s, d)
		if expired := want == control.ClientExpired; got != want || s.Silent(ids.ClientID(1)) != expired ||
			(len(s.Members()) == 0) != expired {
			t.Fatalf("the client is %s and the members are %v; want %s", got, s.Members(), want)
		}
	}
	almost := clientlink.Lease - clientlink.Interval
	check(leader, 2*clientlink.Lease, control.ClientMounted)
	check(home, almost, control.ClientMounted)
	c.view.Serving = false
	check(home, 2*clientlink.Lease, control.ClientMounted)
	c.view.Serving = true
	check(home, almost, control.ClientMounted)
	check(home, clientlink.Interval, control.ClientExpired)

	if err := home.attach(t.Context(), &clientlink.Hello{Client: ids.ClientID(1), Key: key(1)}, 1, ""); err != nil {
		t.Fatal(err)
	}
	c.view.InView = []ids.NodeID{1}
	check(leader, almost, control.ClientMounted)
	check(leader, clientlink.Interval, control.ClientExpired)
	c.expect()
}

// CN5.
func TestFenceOnRequest(t *testing.T) {
	c := newCluster(t)
	s, home := c.mounted()
	c.view.Silent = map[ids.NodeID]uint32{3: 50}
	fence := func(want errs.Kind, holder ids.NodeID, incarnation uint32) {
		t.Helper()
		if err := s.FenceSilent(t.Context(), ids.ClientID(9), holder, incarnation); errs.KindOf(err) != want {
			t.Errorf("fencing %d.%d: %v, want %v", holder, incarnation, err, want)
		}
	}
	fence(errs.NotPermitted, ids.ClientID(1), 1)
	fence(errs.NotPermitted, ids.ClientID(2), 0)
	fence(errs.NotPermitted, 2, 0)
	fence(errs.NotPermitted, 3, 51)
	fence(errs.OK, 3, 50)
	c.pass(home, clientlink.Lease)
	fence(errs.NotPermitted, ids.ClientID(1), 2)
	fence(errs.OK, ids.ClientID(1), 1)
	c.expect("fence 3.50", "fence 1.1")
	c.pass(s, 0)
	c.want(errs.Fenced, s, clientlink.Hello{Action: clientlink.Link, Incarnation: 1})
}

// Whatever a stranger or a mounted client sends, the node survives it and admits no new client.
func FuzzConnection(f *testing.F) {
	frame := func(kind clientlink.Kind, body []byte) []byte {
		return append([]byte{byte(kind), byte(len(body)), byte(len(body) >> 8), 0, 0}, body...)
	}
	hello := clientlink.Hello{Build: dataformat.Self(), Cluster: "test", Key: key(1), Client: ids.ClientID(1)}
	hello.Action, hello.Incarnation = clientlink.Link, 1
	for _, request := range [][]byte{
		clientlink.Attach.Request(rpc.None{}), clientlink.Detach.Request(rpc.None{}),
		clientlink.Fence.Request(clientlink.Holder{ID: 2}), rpc.Method[int, int]("other").Request(0),
	} {
		id := make([]byte, 8)
		request = append(frame(clientlink.KindRequest, append(id, request...)), frame(clientlink.KindCancel, id)...)
		f.Add(append(frame(clientlink.KindHello, rpc.Marshal(hello)), request...))
	}
	hello.Action = clientlink.Enroll
	hello.Token = identity.Token{Client: true, Cluster: "test", Addresses: []string{"a:1"}}.Encode()
	f.Add(frame(clientlink.KindHello, rpc.Marshal(hello)))
	hello.Action, hello.Order = clientlink.Withdraw, clientlink.Order{Path: "a", Label: "b"}
	f.Add(frame(clientlink.KindHello, rpc.Marshal(hello)))
	f.Fuzz(func(t *testing.T, input []byte) {
		c := newCluster(t)
		s, _ := c.mounted()
		s.Greet(&scripted{input: input}, key(1))(t.Context())
		if all, err := s.Clients(t.Context()); err != nil || len(all) != 1 {
			t.Errorf("the clients are %v, %v", all, err)
		}
	})
}

// scripted is a connection that delivers fixed input and discards its output.
type scripted struct {
	net.Conn
	input []byte
}

func (s *scripted) Read(p []byte) (int, error) {
	if len(s.input) == 0 {
		return 0, net.ErrClosed
	}
	n := copy(p, s.input)
	s.input = s.input[n:]
	return n, nil
}

func (*scripted) Write(p []byte) (int, error)      { return len(p), nil }
func (*scripted) SetWriteDeadline(time.Time) error { return nil }
func (*scripted) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (*scripted) Close() error                     { return nil }

func TestNoClientDuringRecovery(t *testing.T) {
	c := newCluster(t)
	_, home := c.mounted()
	link := clientlink.Hello{Action: clientlink.Link, Incarnation: 1}
	c.view.Recovering = true
	c.want(errs.Unavailable, home, link)
	c.view.Recovering = false
	c.want(errs.OK, home, link)
}

// A forced recovery has turned the registry back, and the groups know later incarnations and clients.
func TestReserve(t *testing.T) {
	c := newCluster(t)
	_, home := c.mounted()
	reserve := func(client uint32, known group.Sender) {
		t.Helper()
		if err := home.Reserve(t.Context(), ids.ClientID(client), known); err != nil {
			t.Fatal(err)
		}
	}
	reserve(1, group.Sender{Incarnation: 5})
	reserve(2, group.Sender{Incarnation: 1})
	reserve(3, group.Sender{Fenced: 2})
	if last := home.LastID(); last != ids.ClientID(3) {
		t.Errorf("the last ID is that of client %d, want 3", last.ClientNumber())
	}
	c.want(errs.Fenced, home, clientlink.Hello{Action: clientlink.Link, Incarnation: 5})
	w := c.want(errs.OK, home, clientlink.Hello{Action: clientlink.Mount, Directory: "b", Nonce: "next"})
	if w.Incarnation != 6 {
		t.Errorf("the next mount has incarnation %d, want 6", w.Incarnation)
	}
	reserve(1, group.Sender{Incarnation: 6}) // by a slower survivor
	c.want(errs.OK, home, clientlink.Hello{Action: clientlink.Link, Incarnation: 6})
	reserve(1, group.Sender{Incarnation: 6, Fenced: 6})
	c.want(errs.Fenced, home, clientlink.Hello{Action: clientlink.Link, Incarnation: 6})
}

// CN2: an incarnation inherits only the current mount, and a fence of that mount ends it too.
func TestInheritedMount(t *testing.T) {
	c := newCluster(t)
	other, home := c.mounted()
	next := func(kind errs.Kind, last, keep uint32) clientlink.Welcome {
		t.Helper()
		return c.want(kind, home, clientlink.Hello{
			Action: clientlink.Mount, Directory: "a", Incarnation: last, Keep: keep, Nonce: fmt.Sprint(last, keep),
		})
	}
	for last := uint32(1); last <= 2; last++ {
		if w := next(errs.OK, last, 1); w.Incarnation != last+1 || w.Mount != 1 {
			t.Errorf("after incarnation %d: %+v", last, w)
		}
	}
	next(errs.Fenced, 3, 3) // its locks would be safe from a fence of the first
	if err := other.FenceSilent(t.Context(), ids.ClientID(9), ids.ClientID(1), 1); !errors.Is(err, errs.NotPermitted) {
		t.Errorf("CN5: fencing the locks of an inherited mount: %v", err)
	}
	if err := c.Fence(t.Context(), ids.ClientID(1), 1); err != nil {
		t.Fatal(err)
	}
	next(errs.Fenced, 3, 1)
	c.want(errs.Fenced, home, clientlink.Hello{Action: clientlink.Link, Incarnation: 3})
	if w := next(errs.OK, 3, 0); w.Mount != 4 {
		t.Errorf("a new mount: %+v", w)
	}
}
