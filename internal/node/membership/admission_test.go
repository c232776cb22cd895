package membership

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/internal/rpc"
	"dfs/shards/registry"
	"dfs/tests/testenv"
)

// fakeConfiguration is an in-memory cluster configuration.
type fakeConfiguration struct {
	mu      sync.Mutex
	nodes   []identity.Peer
	err     error // if set, every change fails with it
	changes int
}

func (s *fakeConfiguration) change(_ context.Context, change func([]identity.Peer) []identity.Peer) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return s.err
	}
	after := change(slices.Clone(s.nodes))
	if !slices.Equal(after, s.nodes) {
		s.changes++
	}
	s.nodes = after
	return nil
}

func (s *fakeConfiguration) all() []identity.Peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.nodes)
}

func (s *fakeConfiguration) ids() (all []ids.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.nodes {
		all = append(all, p.Node)
	}
	return all
}

// fakeRegistry is one server's access to the registry. Its hooks, if set, run before a load or a put,
// and may make it fail.
type fakeRegistry struct {
	*registry.Memory
	beforeLoad, beforePut func() error
}

func (r *fakeRegistry) Load(ctx context.Context) (registry.Snapshot, error) {
	if r.beforeLoad != nil {
		if err := r.beforeLoad(); err != nil {
			return nil, err
		}
	}
	return r.Memory.Load(ctx)
}

func (r *fakeRegistry) Put(ctx context.Context, key string, revision uint64, value []byte) error {
	if r.beforePut != nil {
		if err := r.beforePut(); err != nil {
			return err
		}
	}
	return r.Memory.Put(ctx, key, revision, value)
}

// joinServer serves join and membership requests on top of the fakes.
type joinServer struct {
	*admission
	cluster     *fakeConfiguration
	store       fakeRegistry
	serving     atomic.Pointer[admission]
	config      config.Config
	downMu      sync.Mutex
	down        []ids.NodeID // stopped nodes; guarded by downMu
	clockOffset atomic.Int64 // nanoseconds

	mu  sync.Mutex
	log strings.Builder // guarded by mu
}

func (d *joinServer) now() time.Time { return time.Now().Add(time.Duration(d.clockOffset.Load())) }

func (d *joinServer) Write(p []byte) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.log.Write(p)
}

func (d *joinServer) logged() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.log.String()
}

var second = identity.Peer{Node: 2, Addr: "127.0.0.1:2"}

// newJoinServer creates a cluster and starts a server for node 1.
func newJoinServer(t *testing.T, cluster string) *joinServer {
	t.Helper()
	made, err := Init(config.Config{
		Cluster: cluster, Data: filepath.Join(t.TempDir(), "data"), Listen: testenv.FreeAddress(t),
	})
	if err != nil {
		t.Fatal(err)
	}
	// Node 2 exists only in the configuration.
	d := &joinServer{
		cluster: &fakeConfiguration{nodes: append(made.Nodes, second)}, config: made.Config,
		store: fakeRegistry{Memory: new(registry.Memory)},
	}
	d.listen(t)
	return d
}

// newPeer starts another server for the same cluster.
func (d *joinServer) newPeer(t *testing.T) *joinServer {
	t.Helper()
	o := &joinServer{cluster: d.cluster, store: fakeRegistry{Memory: d.store.Memory}, config: d.config}
	o.config.Listen = testenv.FreeAddress(t)
	o.listen(t)
	return o
}

// listen serves requests until the test ends.
func (d *joinServer) listen(t *testing.T) {
	t.Helper()
	d.restart(t)
	l, err := net.Listen("tcp", d.config.Listen)
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	t.Cleanup(func() {
		_ = l.Close()
		serving.Wait()
	})
	serving.Go(func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			serving.Go(func() {
				defer nc.Close()
				a := d.serving.Load()
				secured, err := a.creds.Secure(context.Background(), nc, 0)
				switch {
				case err != nil:
				case identity.IsJoinConn(secured):
					a.readJoin(secured)(context.Background())
				case identity.IsMembershipConn(secured):
					a.serveMembershipConn(context.Background(), secured)
				}
			})
		}
	})
}

// restart reloads the server's state from disk.
func (d *joinServer) restart(t *testing.T) {
	t.Helper()
	c := d.config
	creds, err := datadir.LoadCredentials(c.Data, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	r, err := datadir.LoadRoster(c.Data, 1, d.cluster.nodes)
	if err != nil {
		t.Fatal(err)
	}
	d.admission = &admission{
		promised: func() dataformat.Format { return dataformat.Current },
		creds:    creds, roster: r, advertised: c.Listen, shards: 4, replicas: 3, clock: d.now,
		log: slog.New(slog.NewTextHandler(d, nil)), registry: registry.New(&d.store, nil), claimTime: time.Now,
		wrapTimeout: func(_ context.Context, err error) error { return err },
		reconfigure: func(ctx context.Context, change func([]identity.Peer) []identity.Peer) error {
			err := d.cluster.change(ctx, change)
			r.Set(d.cluster.all())
			return err
		},
		applied: func() registry.Snapshot {
			s, _ := d.store.Memory.Load(context.Background())
			return s
		},
		isRunning: func(id ids.NodeID) bool {
			d.downMu.Lock()
			defer d.downMu.Unlock()
			return !slices.Contains(d.down, id)
		},
		ring:      func() *identity.Ring { return new(identity.Ring) },
		joinSlots: make(chan struct{}, maxJoins), onAnnounce: func(context.Context, []identity.Peer) {},
	}
	d.serving.Store(d.admission)
}

// promoteAll promotes all learners, as if they had started and caught up.
func (d *joinServer) promoteAll(t *testing.T) {
	t.Helper()
	d.roster.Set(d.cluster.all())
	for _, p := range d.learners() {
		if err := d.promoteLearner(t.Context(), p); err != nil {
			t.Fatal(err)
		}
	}
}

func (d *joinServer) stop(nodes ...ids.NodeID) {
	d.downMu.Lock()
	defer d.downMu.Unlock()
	d.down = nodes
}

func (d *joinServer) token(t *testing.T, replace ids.NodeID) string {
	t.Helper()
	text, err := d.newToken(time.Hour, replace)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// joiner returns the configuration for a new node.
func joiner(t *testing.T) config.Config {
	t.Helper()
	return config.Config{Data: filepath.Join(t.TempDir(), "data"), Listen: testenv.FreeAddress(t)}
}

// Join creates a data directory with everything that the node needs to start.
func TestJoin(t *testing.T) {
	d := newJoinServer(t, "photos")
	c := joiner(t)
	made, err := Join(t.Context(), d.token(t, 0), c)
	if err != nil {
		t.Fatal(err)
	}
	want := []identity.Peer{{Node: 1, Addr: d.advertised}, second, {Node: 3, Addr: c.Listen}}
	if made.Config.ID != 3 || !reflect.DeepEqual(made.Nodes, want) || d.cluster.changes != 0 ||
		!slices.Equal(d.learners(), want[2:]) {
		t.Errorf("got node %d, nodes %v, %d configuration changes, learners %v",
			made.Config.ID, made.Nodes, d.cluster.changes, d.learners())
	}
	d.promoteAll(t)
	if !reflect.DeepEqual(d.cluster.nodes, want) || len(d.learners()) != 0 {
		t.Errorf("after promotion: configuration %v, learners %v", d.cluster.nodes, d.learners())
	}
	written, err := datadir.ReadConfig(filepath.Join(c.Data, datadir.ConfigName))
	if err != nil {
		t.Fatal(err)
	}
	dir, err := datadir.Open(written.WithDefaults())
	if err != nil {
		t.Fatal(err)
	}
	dir.Close()
	if got := dir.Identity.Nodes(); !reflect.DeepEqual(got, want) || dir.Shards != 4 {
		t.Errorf("identity has nodes %v, %d shards", got, dir.Shards)
	}
	creds, err := datadir.LoadCredentials(c.Data, time.Now)
	if err != nil || creds.Name.Node != 3 || creds.Name.Cluster != "photos" || creds.Authority().Key == nil {
		t.Errorf("credentials %+v, %v", creds, err)
	}
	for path, mode := range map[string]os.FileMode{
		"": 0o700, "keys": 0o700, "keys/node.key": 0o600, "keys/authority.key": 0o600,
	} {
		if st, err := os.Stat(filepath.Join(c.Data, path)); err != nil || st.Mode().Perm() != mode {
			t.Errorf("%s: %v, %v", path, st.Mode(), err)
		}
	}
	if !strings.Contains(d.logged(), `msg="admitted a node" new=3`) {
		t.Errorf("logged %s", d.logged())
	}
	if _, err := Init(written); errs.KindOf(err) != errs.Exists ||
		!strings.Contains(err.Error(), `is the data directory of node 3 of cluster "photos" already`) {
		t.Errorf("Init on an existing directory: %v", err)
	}
}

// ID3: a token works at any node, but only once, even across restarts. A second use is told which
// node used it. The joiner skips unavailable nodes.
func TestTokenAtAnyNode(t *testing.T) {
	d := newJoinServer(t, "photos")
	o := d.newPeer(t)
	at := func(text string, servers ...*joinServer) string {
		token, err := identity.ParseToken(text)
		if err != nil {
			t.Fatal(err)
		}
		a := d.creds.Authority()
		var addresses []string
		for _, server := range servers {
			addresses = append(addresses, server.advertised)
		}
		again, err := a.NewToken(token.Cluster, addresses, time.Hour, token.Replace, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		return again.Encode()
	}
	if token, err := identity.ParseToken(d.token(t, 0)); err != nil ||
		!slices.Equal(token.Addresses, []string{d.advertised, second.Addr}) {
		t.Errorf("token addresses: %v, %v", token.Addresses, err)
	}
	used := at(d.token(t, 0), o)
	c := joiner(t)
	made, err := Join(t.Context(), used, c)
	if err != nil || made.Config.ID != 3 {
		t.Fatalf("token issued by node 1, used at node 2: %+v, %v", made, err)
	}
	shown, err := identity.ParseToken(used)
	if err != nil {
		t.Fatal(err)
	}
	signature, _ := json.Marshal([16]byte(shown.Signature[:16]))
	if stored := d.applied()[claimsKey].Value; bytes.Contains(stored, bytes.Trim(signature, "[]")) {
		t.Errorf("ID4: a claim contains the token's signature: %s", stored)
	}
	d.restart(t)
	o.restart(t)
	if _, err := Join(t.Context(), used, joiner(t)); errs.KindOf(err) != errs.AccessDenied ||
		!strings.Contains(err.Error(), "by node 3 at "+c.Listen) {
		t.Errorf("used a second time: %v", err)
	}

	// Use one token concurrently at two nodes.
	both, start := d.token(t, 0), make(chan struct{})
	results := make(chan error, 2)
	for _, server := range []*joinServer{d, o} {
		c := joiner(t)
		token, err := identity.ParseToken(both)
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			key, err := datadir.LoadNodeKey(c.Data)
			if err == nil {
				var req identity.JoinRequest
				if req, err = identity.NewJoinRequest(token, key, c.Listen); err == nil {
					<-start
					_, err = server.admit(context.Background(), req)
				}
			}
			results <- err
		}()
	}
	close(start)
	one, other := <-results, <-results
	if (one == nil) == (other == nil) || errs.KindOf(errors.Join(one, other)) != errs.AccessDenied {
		t.Errorf("ID3: concurrent joins returned %v and %v, want exactly one success", one, other)
	}

	// The first node is down, and the second has no quorum.
	gone := &joinServer{admission: &admission{advertised: testenv.FreeAddress(t)}}
	alone := d.newPeer(t)
	alone.store.beforeLoad = func() error { return errs.New(errs.Unavailable, "no majority") }
	if made, err := Join(t.Context(), at(d.token(t, 0), gone, alone, d), joiner(t)); err != nil || made.Config.ID != 5 {
		t.Errorf("join past two unavailable nodes: %+v, %v", made, err)
	}
}

// Two nodes join concurrently with the same address, as with a copied configuration. The loser is
// told which node has it, and can reuse its token with another address.
func TestConcurrentJoinsWithSameAddress(t *testing.T) {
	d := newJoinServer(t, "photos")
	o := d.newPeer(t)
	looked := make(chan struct{}, 100)
	both := make(chan struct{})
	for _, server := range []*joinServer{d, o} {
		server.store.beforePut = func() error { // both have found the address free
			looked <- struct{}{}
			<-both
			return nil
		}
	}
	type result struct {
		token string
		c     config.Config
		made  *Created
		err   error
	}
	results, address := make(chan result, 2), testenv.FreeAddress(t)
	for _, server := range []*joinServer{d, o} {
		r := result{token: server.token(t, 0), c: joiner(t)}
		r.c.Listen = address
		go func() {
			r.made, r.err = Join(context.Background(), r.token, r.c)
			results <- r
		}()
		<-looked // start them in turn, since each briefly listens on the address
	}
	close(both)
	in, out := <-results, <-results
	if in.err != nil {
		in, out = out, in
	}
	want := fmt.Sprintf("node %d was admitted with address %s", in.made.Config.ID, address)
	if in.err != nil || errs.KindOf(out.err) != errs.Exists || !strings.Contains(out.err.Error(), want) ||
		!strings.Contains(hint.Of(out.err), fmt.Sprintf("dfs node remove %d", in.made.Config.ID)) {
		t.Fatalf("%v and %v, hint %q; want %q", in.err, out.err, hint.Of(out.err), want)
	}
	if got := d.learners(); !slices.Equal(got, []identity.Peer{{Node: in.made.Config.ID, Addr: address}}) {
		t.Errorf("learners: %v", got)
	}
	out.c.Listen = testenv.FreeAddress(t)
	if _, err := Join(t.Context(), out.token, out.c); err != nil || len(d.learners()) != 2 {
		t.Errorf("retry with another address: %v, learners %v", err, d.learners())
	}
}

// If the admitting node crashes, the joiner can retry at another node, and the next leader closes
// the claim.
func TestAdmittingNodeCrashes(t *testing.T) {
	d := newJoinServer(t, "photos")
	o := d.newPeer(t)
	c, token := joiner(t), d.token(t, 0)
	made, err := Join(t.Context(), token, c)
	if err != nil {
		t.Fatal(err)
	}
	again := func() {
		t.Helper()
		if err := os.Remove(filepath.Join(c.Data, "identity")); err != nil { // simulate a lost response
			t.Fatal(err)
		}
		o.serving.Load().advertised = d.advertised // take over the token's address
		d.serving.Store(o.serving.Load())
		if back, err := Join(t.Context(), token, c); err != nil || back.Config.ID != made.Config.ID {
			t.Fatalf("at another node: %+v, %v", back, err)
		}
	}
	again()
	// The leader promotes the learner, but crashes before closing its claim.
	d.cluster.nodes = append(d.cluster.nodes, identity.Peer{Node: 3, Addr: c.Listen})
	o.roster.Set(d.cluster.nodes)
	if len(o.claims().open()) != 1 || len(o.learners()) != 0 {
		t.Errorf("open claims %v, learners %v", o.claims().open(), o.learners())
	}
	again()
	if err := o.closeCompletedClaims(t.Context()); err != nil || len(o.claims().open()) != 0 {
		t.Errorf("got %v, open claims %v", err, o.claims().open())
	}
	again()
}

// A rejected join returns a reason and a hint, is logged, and changes nothing.
func TestJoinRefused(t *testing.T) {
	d, other := newJoinServer(t, "photos"), newJoinServer(t, "photos")
	readdress := func(text, address string) string { // reissues a token for another address
		tok, err := identity.ParseToken(text)
		if err != nil {
			t.Fatal(err)
		}
		made, err := d.creds.Authority().NewToken(tok.Cluster, []string{address}, time.Hour, tok.Replace, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		return made.Encode()
	}
	used := d.token(t, 0)
	if _, err := Join(t.Context(), used, joiner(t)); err != nil {
		t.Fatal(err)
	}
	parse := func(text string) identity.Token {
		tok, err := identity.ParseToken(text)
		if err != nil {
			t.Fatal(err)
		}
		return tok
	}
	forged := parse(d.token(t, 0))
	forged.ID[0]++
	foreign := parse(other.token(t, 0))
	foreign.Addresses = []string{d.advertised} // present another cluster's token to d
	d.clockOffset.Store(int64(-2 * time.Hour))
	old := d.token(t, 0)
	longer := parse(old)
	longer.Expires = time.Now().Add(time.Hour) // tamper with the expiry
	d.clockOffset.Store(0)
	gone := readdress(d.token(t, 0), testenv.FreeAddress(t))
	for what, c := range map[string]struct {
		token, want, hint string
		logged            string
	}{
		"used":     {used, "the token was used at", "dfs token create", "the token was used at"},
		"forged":   {forged.Encode(), "has an invalid signature", "dfs token create", "has an invalid signature"},
		"expired":  {old, "the token expired at", "dfs token create", ""},
		"changed":  {longer.Encode(), "has an invalid signature", "dfs token create", "has an invalid signature"},
		"foreign":  {foreign.Encode(), "does not belong to the cluster of the token", "dfs token create", ""},
		"damaged":  {used[:len(used)-3], "the token is damaged", "copy the whole line", ""},
		"nonsense": {"dfs", "not a token", "copy the whole line", ""},
		"down":     {gone, "connection refused", "a node of the cluster is reachable", ""},
	} {
		cfg := joiner(t)
		_, err := Join(t.Context(), c.token, cfg)
		if err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(hint.Of(err), c.hint) {
			t.Errorf("%s: %v, hint %q", what, err, hint.Of(err))
		}
		if _, err := datadir.ReadIdentity(cfg.Data); errs.KindOf(err) != errs.NotFound {
			t.Errorf("ND7: %s: an identity was written: %v", what, err)
		}
		if !strings.Contains(d.logged(), c.logged) {
			t.Errorf("%s: not logged:\n%s", what, d.logged())
		}
	}
	d.promoteAll(t)
	if !slices.Equal(d.cluster.ids(), []ids.NodeID{1, 2, 3}) {
		t.Errorf("the cluster has the nodes %v", d.cluster.ids())
	}
}

// A node that refuses for the moment gives the reason. That the token's other nodes are down does not matter then.
func TestJoinDuringRecovery(t *testing.T) {
	d := newJoinServer(t, "photos")
	d.admission.recovering = func() bool { return true }
	addresses := []string{testenv.FreeAddress(t), d.advertised, testenv.FreeAddress(t)}
	token, err := d.creds.Authority().NewToken("photos", addresses, time.Hour, 0, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	_, err = Join(t.Context(), token.Encode(), joiner(t))
	if err == nil {
		t.Fatal("the node has joined")
	}
	text := hint.Text(err)
	if !strings.Contains(text, "is recovering") || strings.Contains(text, "refused") || strings.Contains(text, "reachable") {
		t.Errorf("the join fails with: %s", text)
	}
}

// ND7: an interrupted join can be repeated with the same token, and adds only one node.
func TestJoinRetry(t *testing.T) {
	d := newJoinServer(t, "photos")
	token, c := d.token(t, 0), joiner(t)
	d.store.beforeLoad = func() error { return errs.New(errs.Unavailable, "no majority") }
	if _, err := Join(t.Context(), token, c); errs.KindOf(err) != errs.Unavailable ||
		!strings.Contains(err.Error(), "no majority") {
		t.Fatalf("without a majority: %v", err)
	}
	d.store.beforeLoad = nil
	for range 3 {
		made, err := Join(t.Context(), token, c)
		if err != nil || made.Config.ID != 3 {
			t.Fatalf("again: %+v, %v", made, err)
		}
		if err := os.Remove(filepath.Join(c.Data, "identity")); err != nil { // simulate a lost response
			t.Fatal(err)
		}
		d.promoteAll(t)
		d.restart(t)
	}
	if d.cluster.changes != 1 {
		t.Errorf("the configuration changed %d times", d.cluster.changes)
	}
	// The token is rejected with another key.
	if _, err := Join(t.Context(), token, joiner(t)); errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("another key: %v", err)
	}
	// The token cannot bring back a removed node.
	if err := d.remove(t.Context(), 3); err != nil {
		t.Fatal(err)
	}
	if _, err := Join(t.Context(), token, c); errs.KindOf(err) != errs.AccessDenied ||
		!strings.Contains(err.Error(), "has left the cluster") {
		t.Errorf("after it was removed: %v", err)
	}
	// A learner that never started can be removed.
	never := joiner(t)
	if _, err := Join(t.Context(), d.token(t, 0), never); err != nil || len(d.learners()) != 1 {
		t.Fatalf("got %v, learners %v", err, d.learners())
	}
	if err := d.remove(t.Context(), 4); err != nil || len(d.learners()) != 0 {
		t.Errorf("got %v, learners %v", err, d.learners())
	}
}

// The joiner retries at a node whose clock is behind that of the first one. The first must not
// mistake the resulting certificate for that of a replaced node.
func TestJoinRetryAtAnotherNode(t *testing.T) {
	d := newJoinServer(t, "photos")
	token, c := d.token(t, 0), joiner(t)
	d.clockOffset.Store(int64(5 * time.Second))
	if _, err := Join(t.Context(), token, c); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(c.Data, "identity")); err != nil { // simulate a lost response
		t.Fatal(err)
	}
	d.serving.Store(d.newPeer(t).admission)
	if _, err := Join(t.Context(), token, c); err != nil {
		t.Fatal(err)
	}
	creds, err := datadir.LoadCredentials(c.Data, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	if err := d.roster.Accept(creds.Name); err != nil {
		t.Errorf("the first node rejects the certificate: %v", err)
	}
}

// ND6: node IDs are not reused, even after a removal.
func TestNodeIDsAreNotReused(t *testing.T) {
	d := newJoinServer(t, "photos")
	join := func() ids.NodeID {
		t.Helper()
		made, err := Join(t.Context(), d.token(t, 0), joiner(t))
		if err != nil {
			t.Fatal(err)
		}
		return made.Config.ID
	}
	for want := ids.NodeID(3); want < 6; want++ {
		if n := join(); n != want {
			t.Errorf("ND6: node %d, want %d", n, want)
		}
	}
	d.promoteAll(t)
	for _, n := range []ids.NodeID{4, 5} {
		if err := d.remove(t.Context(), n); err != nil {
			t.Fatal(err)
		}
	}
	d.restart(t)
	if n := join(); n != 6 {
		t.Errorf("ND6: after removing the highest IDs: got node %d, want 6", n)
	}
	if err := d.remove(t.Context(), 77); errs.KindOf(err) != errs.NotFound {
		t.Errorf("removing an unknown node: %v", err)
	}
	d.cluster.nodes = d.cluster.nodes[:1]
	if err := d.remove(t.Context(), 1); errs.KindOf(err) != errs.NotPermitted {
		t.Errorf("removing the last node: %v", err)
	}
}

// A replacement gets the ID of the lost node, whose certificate is rejected from then on.
func TestReplace(t *testing.T) {
	d := newJoinServer(t, "photos")
	lost := joiner(t)
	if _, err := Join(t.Context(), d.token(t, 0), lost); err != nil {
		t.Fatal(err)
	}
	before, err := datadir.LoadCredentials(lost.Data, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	d.promoteAll(t)
	d.claimTime = func() time.Time { return time.Now().Add(5 * time.Second) }
	fresh, token := joiner(t), d.token(t, 3)
	if _, err := Join(t.Context(), token, fresh); errs.KindOf(err) != errs.Exists ||
		!strings.Contains(err.Error(), "is running") {
		t.Errorf("replacing a running node: %v", err)
	}
	d.stop(3)
	fresh.Listen = lost.Listen // a new disk in the same machine
	d.cluster.err = errs.New(errs.Unavailable, "no majority")
	if _, err := Join(t.Context(), token, fresh); errs.KindOf(err) != errs.Unavailable || len(d.learners()) != 0 {
		t.Fatalf("join while the old node cannot be removed: %v, learners %v", err, d.learners())
	}
	// node 3 is still the old one
	if err := d.closeCompletedClaims(t.Context()); err != nil || len(d.claims().open()) != 1 {
		t.Errorf("got %v, open claims %v", err, d.claims().open())
	}
	d.cluster.err = nil
	o := d.newPeer(t)
	o.stop(3)
	o.advertised = d.advertised
	d.serving.Store(o.admission) // the first server crashed
	made, err := Join(t.Context(), token, fresh)
	if err != nil || made.Config.ID != 3 {
		t.Fatalf("%+v, %v", made, err)
	}
	if got := d.cluster.ids(); !slices.Equal(got, []ids.NodeID{1, 2}) {
		t.Errorf("configuration %v still has the old node", got)
	}
	o.promoteAll(t)
	want := []identity.Peer{{Node: 1, Addr: d.advertised}, second, {Node: 3, Addr: fresh.Listen}}
	if !reflect.DeepEqual(d.cluster.nodes, want) || d.cluster.changes != 3 {
		t.Errorf("configuration %v after %d changes", d.cluster.nodes, d.cluster.changes)
	}
	if err := o.roster.Accept(before.Name); err == nil || !strings.Contains(err.Error(), "node 3 was replaced") {
		t.Errorf("old certificate: %v", err)
	}
	after, err := datadir.LoadCredentials(fresh.Data, time.Now)
	if err != nil || o.roster.Accept(after.Name) != nil {
		t.Errorf("new certificate: %v, %v", err, o.roster.Accept(after.Name))
	}
}

// An undialable or duplicate address is rejected without consuming the token.
func TestJoinAddress(t *testing.T) {
	d := newJoinServer(t, "photos")
	token := d.token(t, 0)
	for listen, want := range map[string]string{
		"": "is not HOST:PORT", "0.0.0.0:7940": "is not an address that other nodes can dial",
		"[::]:7940": "can dial", "10.0.0.1": "is not HOST:PORT",
	} {
		c := joiner(t)
		c.Listen = listen
		if _, err := Join(t.Context(), token, c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("listening on %q: %v", listen, err)
		}
	}
	taken := joiner(t)
	d.cluster.nodes = append(d.cluster.nodes, identity.Peer{Node: 3, Addr: taken.Listen})
	d.roster.Set(d.cluster.nodes)
	_, err := Join(t.Context(), token, taken)
	if errs.KindOf(err) != errs.Exists ||
		!strings.Contains(err.Error(), "node 3 of the cluster listens on "+taken.Listen) ||
		!strings.Contains(hint.Of(err), "dfs node replace 3") {
		t.Errorf("the address of another node: %v", err)
	}
	taken.Listen = testenv.FreeAddress(t)
	if made, err := Join(t.Context(), token, taken); err != nil || made.Config.ID != 4 {
		t.Errorf("on another address, with the same token: %+v, %v", made, err)
	}
	late := joiner(t)
	d.store.beforePut = func() error { // loses a race
		d.roster.Set(append(d.roster.All(), identity.Peer{Node: 9, Addr: late.Listen}))
		return nil
	}
	if _, err := Join(t.Context(), d.token(t, 0), late); errs.KindOf(err) != errs.Exists ||
		!strings.Contains(err.Error(), "node 9 of the cluster listens on") {
		t.Errorf("address taken during the join: %v", err)
	}
}

// A node without the CA key has valid credentials, but cannot issue tokens.
func TestTokenNeedsAuthorityKey(t *testing.T) {
	c := joiner(t)
	if _, err := Init(c); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(c.Data, "keys", "authority.key")); err != nil {
		t.Fatal(err)
	}
	creds, err := datadir.LoadCredentials(c.Data, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	a := &admission{promised: func() dataformat.Format { return dataformat.Current },
		creds: creds, ring: func() *identity.Ring { return new(identity.Ring) }, clock: time.Now, roster: &datadir.Roster{}}
	if _, err := a.newToken(time.Hour, 0); errs.KindOf(err) != errs.NotPermitted {
		t.Errorf("a token without the key: %v", err)
	}
}

// A node of another format learns both numbers, whatever else its request holds.
func TestJoinWithAnotherFormat(t *testing.T) {
	d := newJoinServer(t, "photos")
	const join rpc.Method[map[string]any, rpc.None] = "join"
	for _, format := range []dataformat.Format{dataformat.Current - 1, dataformat.Current + 1} {
		build := dataformat.Build{Release: "r", Formats: dataformat.Range{Oldest: format, Newest: format}}
		near, far := net.Pipe()
		go func() { d.readJoin(far)(t.Context()) }()
		_, err := join.Call(t.Context(), rpc.Over(near, maxMessage), map[string]any{"Build": build, "New": 1})
		want := fmt.Sprintf("the cluster has data format %d, which %v does not support", dataformat.Current, build)
		if errs.KindOf(err) != errs.NotSupported || !strings.Contains(err.Error(), want) || hint.Of(err) == "" {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
