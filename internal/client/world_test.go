package client

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/client/dial"
	"dfs/internal/identity"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/linux/clock"
	"dfs/internal/node/clients"
	"dfs/internal/rpc"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

const (
	testCluster = "test"
	testShards  = 2
	testSkew    = time.Second
)

var discard = slog.New(slog.DiscardHandler)

// A world is the nodes of a cluster as a client sees them. They run the real package clients
// on one registry in memory, but have no groups: a node echoes the router's messages.
type world struct {
	*testing.T
	authority *identity.Authority
	store     registry.Memory
	nodes     []*node // node i+1
	running   sync.WaitGroup
}

// A node is the clients.Backend of one server, and the network in front of it.
type node struct {
	clients.Backend
	world   *world
	id      ids.NodeID
	address string
	server  *clients.Server
	creds   *identity.Credentials

	noQuorum atomic.Bool
	noRoutes atomic.Bool
	skew     atomic.Int64                          // added to its clock
	onAttach atomic.Pointer[func(context.Context)] // runs before the reply
	dials    atomic.Int32
	watches  atomic.Int32 // requests for the change feed that are in progress

	mu    sync.Mutex
	state network
	conns []net.Conn
}

// network is the state of the path to a node.
type network int

const (
	up       network = iota
	down             // connections are closed and refused
	silent           // all bytes are lost
	deafened         // the node's bytes are lost after the TLS handshake
)

// simulate runs test on a world whose time is virtual.
func simulate(t *testing.T, nodes int, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		var addresses []string
		for i := range nodes {
			addresses = append(addresses, fmt.Sprint("node", i+1, ":1"))
		}
		test(newWorld(t, addresses))
	})
}

// listen returns a world of one node with a real port, for the functions that make their own dialer.
func listen(t *testing.T) (*world, *node) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := newWorld(t, []string{l.Addr().String()})
	t.Cleanup(func() { l.Close() })
	w.running.Go(func() {
		for nc, err := l.Accept(); err == nil; nc, err = l.Accept() {
			_ = w.nodes[0].accept(nc) // the client sees a refusal as a closed connection
		}
	})
	return w, w.nodes[0]
}

func newWorld(t *testing.T, addresses []string) *world {
	authority, err := identity.NewAuthority(testCluster)
	w := &world{T: t, authority: authority}
	w.must(err)
	for i, address := range addresses {
		w.nodes = append(w.nodes, &node{world: w, id: ids.NodeID(i + 1), address: address})
	}
	for _, n := range w.nodes {
		n.creds = w.credentials(n.id)
		store := w.store.NewClient()
		n.server = clients.New(clients.Config{
			Self: n.id, Cluster: testCluster, Shards: testShards, MaxSkew: testSkew, Registry: store, Backend: n,
			Root:        noHistory{},
			Format:      func() dataformat.Format { return dataformat.Current },
			Promised:    func() dataformat.Format { return dataformat.Current },
			Clock:       func() time.Time { return time.Now().Add(time.Duration(n.skew.Load())) },
			Trust:       func() identity.Trust { return identity.Trust{Authority: authority.Fingerprint()} },
			ClockReport: func(bool) clock.Report { return clock.Report{} }, Logger: discard,
		})
		w.running.Go(func() { store.Run(t.Context()) })
		w.running.Go(func() { n.server.Run(t.Context()) })
	}
	t.Cleanup(func() {
		for _, n := range w.nodes {
			n.set(down)
		}
		w.running.Wait()
	})
	return w
}

func (w *world) credentials(id ids.NodeID) *identity.Credentials {
	public, key, err := ed25519.GenerateKey(nil)
	w.must(err)
	now := time.Now()
	cert, err := w.authority.Issue(identity.Name{Cluster: testCluster, Node: id, AdmittedAt: now.Unix()}, public, now)
	w.must(err)
	creds, err := identity.NewCredentials(w.authority, cert.Raw, key, time.Now)
	w.must(err)
	return creds
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) addresses() (all []string) {
	for _, n := range w.nodes {
		all = append(all, n.address)
	}
	return all
}

func (w *world) token(grant clientlink.Grant) identity.Token {
	t, err := identity.NewClientToken(w.authority.Fingerprint(), testCluster, w.addresses(), time.Hour, time.Now())
	w.must(errors.Join(err, w.nodes[0].server.RecordToken(w.Context(), t, grant)))
	return t
}

// record returns what the cluster knows about a client.
func (w *world) record(id ids.NodeID) control.Client {
	all, err := w.nodes[0].server.Clients(w.Context())
	w.must(err)
	return all[id.ClientNumber()-1]
}

// pass lets virtual time pass.
func (w *world) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// set changes the network. A connection that may have lost bytes does not continue.
func (n *node) set(state network) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.state = state; state == up || state == down {
		for _, nc := range n.conns {
			nc.Close()
		}
		n.conns = nil
	}
}

func (n *node) is(states ...network) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Contains(states, n.state)
}

// accept serves a connection.
func (n *node) accept(nc net.Conn) error {
	n.dials.Add(1)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.state == down {
		nc.Close()
		return errors.New("connection refused")
	}
	n.conns = append(n.conns, nc)
	n.world.running.Go(func() {
		defer nc.Close()
		ctx := n.world.Context()
		established := false
		cut := func() bool { return n.is(silent) || established && n.is(deafened) }
		secured, err := n.creds.Secure(ctx, lossy{nc, cut}, 0)
		established = true
		if err == nil && identity.IsClientConn(secured) {
			n.server.Greet(secured, identity.ClientKey(secured))(ctx)
		}
	})
	return nil
}

// open is dialer.open in a simulated world.
func (w *world) open(_ context.Context, address string) (net.Conn, error) {
	n := w.nodes[slices.Index(w.addresses(), address)]
	near, far := net.Pipe()
	return lossy{near, func() bool { return n.is(silent) }}, n.accept(far)
}

// lossy is a connection that loses its output and its end while cut returns true.
type lossy struct {
	net.Conn
	cut func() bool
}

func (l lossy) Write(p []byte) (int, error) {
	if l.cut() {
		return len(p), nil
	}
	return l.Conn.Write(p)
}

func (n *node) View() clients.View {
	v := clients.View{Serving: !n.noQuorum.Load()}
	for _, other := range n.world.nodes {
		v.Nodes = append(v.Nodes, identity.Peer{Node: other.id, Addr: other.address})
		v.Members = append(v.Members, other.id)
	}
	v.InView = v.Members
	return v
}

func (n *node) Fence(ctx context.Context, id ids.NodeID, incarnation uint32) error {
	return registry.Update(ctx, n.world.store.NewClient(), registry.FenceKey(id), func(*uint32) (*uint32, error) {
		return &incarnation, nil
	})
}

func (n *node) ReleaseLocks(context.Context, ids.NodeID, uint32) error { return nil }

func (n *node) RefreshRoutes(ctx context.Context) error {
	if hook := n.onAttach.Load(); hook != nil {
		(*hook)(ctx)
	}
	return nil
}

// Placement returns a map whose Born is the ID of the node, so that a test can tell who has sent it.
func (n *node) Placement() ([]byte, <-chan struct{}) {
	if n.noRoutes.Load() {
		return nil, nil
	}
	return rpc.Marshal(placement.Map{Born: hlc.Timestamp(n.id), Owner: make([]ids.Group, testShards+1)}), nil
}

func (n *node) Overview(context.Context) (*control.Overview, error) {
	return &control.Overview{Node: n.id}, nil
}

// Watch waits if the request has no cursor, and otherwise returns that and the root.
func (n *node) Watch(ctx context.Context, req mountcall.WatchRequest, root ids.Ino) (mountcall.WatchReply, error) {
	if req.After != 0 {
		return mountcall.WatchReply{Dir: root, Through: req.After}, nil
	}
	n.watches.Add(1)
	defer n.watches.Add(-1)
	<-ctx.Done()
	return mountcall.WatchReply{}, errs.Interrupted
}

func (n *node) Accept(_ ids.NodeID, _, _ uint32, _ clientlink.Grant, send func(*buffers.Ref)) clients.Gateway {
	return echo(send)
}

type echo func(*buffers.Ref)

func (e echo) Handle(msg []byte) error { e(buffers.Own(msg)); return nil }
func (e echo) Close()                  {}

// enroll returns the dialer of a new client.
func (w *world) enroll(grant clientlink.Grant) dial.Dialer {
	_, key, err := ed25519.GenerateKey(nil)
	w.must(err)
	booted := time.Now()
	wall := clock.New(clock.Config{System: time.Now, SinceBoot: func() time.Duration { return time.Since(booted) }},
		clock.State{})
	d := dial.NewDialer(dial.State{Cluster: testCluster, Authority: w.authority.Fingerprint()}, key, "/mnt", wall)
	d.Open, d.Hello.Token = w.open, w.token(grant).Encode()
	g, err := d.Dial(w.Context(), w.nodes[0].address, clientlink.Enroll)
	w.must(err)
	g.Conn.Close()
	d.Hello.Token, d.Hello.Client, d.Hello.Directory, d.Hello.Nonce = "", g.Client, "data", rand.Text()
	w.nodes[0].dials.Store(0)
	return d
}

// A testMount is a session, and the observer that takes the place of its router.
type testMount struct {
	*session
	id ids.NodeID

	routesFrom atomic.Uint32 // the node whose placement came last
	logging    sync.Mutex
	events     []string
}

// mount starts a session whose first home is node 1.
func (w *world) mount(d dial.Dialer) *testMount {
	g, err := d.Dial(w.Context(), w.nodes[0].address, clientlink.Mount)
	w.must(err)
	m := &testMount{session: newSession(d, g, discard), id: g.Client}
	m.start(m, func(body []byte) error {
		routes, err := rpc.Unmarshal[placement.Map](body)
		m.routesFrom.Store(uint32(routes.Born))
		return err
	})
	w.Cleanup(m.close)
	synctest.Wait()
	return m
}

func (m *testMount) OnUp(node ids.NodeID)                  { m.note("up ", node) }
func (m *testMount) OnDown(node ids.NodeID)                { m.note("down ", node) }
func (m *testMount) OnMessage(node ids.NodeID, msg []byte) { m.note(string(msg)+" from ", node) }

func (m *testMount) note(event string, node ids.NodeID) {
	m.logging.Lock()
	defer m.logging.Unlock()
	m.events = append(m.events, fmt.Sprint(event, uint32(node)))
}

// expect checks and forgets what the router would have been told.
func (w *world) expect(m *testMount, want ...string) {
	w.Helper()
	synctest.Wait()
	m.logging.Lock()
	defer m.logging.Unlock()
	if !slices.Equal(m.events, want) {
		w.Errorf("the router was told %q, want %q", m.events, want)
	}
	m.events = nil
}

// expectHome checks that the client and the cluster agree on the home, and that it has sent the routes.
func (w *world) expectHome(m *testMount, want ids.NodeID) {
	w.Helper()
	home, err := m.currentHome()
	if r := w.record(m.id); err != nil || home != want || r.Home != want || r.State != control.ClientMounted {
		w.Errorf("the home is %d, %v, and the record is %+v; want node %d", home, err, r, want)
	}
	if from := m.routesFrom.Load(); ids.NodeID(from) != want {
		w.Errorf("the routes are those of node %d, want %d", from, want)
	}
}

// noHistory is a root group that has every landmark, and hands out none.
type noHistory struct{}

func (noHistory) Born() hlc.Timestamp          { return 0 }
func (noHistory) Landmark() landmark.Landmark  { return landmark.Landmark{} }
func (noHistory) Lacks(landmark.Landmark) bool { return false }
