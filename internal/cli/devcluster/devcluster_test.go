package devcluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/internal/rpc"
	"dfs/tests/program"
	"dfs/tests/testenv"

	"golang.org/x/sys/unix"
)

// fakeEnv makes the test binary act as "dfs node" without a filesystem, so that the tests can use
// it as the node binary. Marker files next to a node's configuration inject faults: "fail" at
// startup, "wait" for peers, or "die" on the next control request. Each control request removes one
// entry of "wait", if it has any, and the node serves once the last is gone.
const fakeEnv = "DFS_DEVCLUSTER_FAKE_NODE"

func TestMain(m *testing.M) {
	if os.Getenv(fakeEnv) != "" {
		if err := fakeNode(os.Args[len(os.Args)-1]); err != nil {
			fmt.Printf("%s%v\n%s%s\n", ErrorPrefix, err, HintPrefix, hint.Of(err))
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Setenv(fakeEnv, "1")
	os.Exit(m.Run())
}

func fakeNode(configPath string) error {
	hasMarker := func(what string) bool {
		_, err := os.Stat(filepath.Join(filepath.Dir(configPath), what))
		return err == nil
	}
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, unix.SIGTERM)
	config, err := datadir.ReadConfig(configPath)
	if err != nil {
		return err
	}
	if hasMarker("fail") {
		return hint.Add(errs.New(errs.Busy, "port in use"), "ss -ltn")
	}
	config.Listen = ""
	data, err := datadir.Open(config)
	if err != nil {
		return err
	}
	defer data.Close()
	server, err := control.Serve(config.Data, func(context.Context, rpc.Request) (any, error) {
		if os.Remove(filepath.Join(filepath.Dir(configPath), "die")) == nil {
			os.Exit(1)
		}
		phase, wait := control.Serving, filepath.Join(filepath.Dir(configPath), "wait")
		if steps, _ := os.ReadDir(wait); len(steps) > 0 {
			os.Remove(filepath.Join(wait, steps[0].Name()))
			os.Remove(wait) // fails until it is empty
		}
		if hasMarker("wait") {
			phase = control.Waiting
		}
		status := &control.Status{Node: config.ID, Phase: phase, Reason: "no peers", Incarnation: data.Incarnation}
		return status, nil
	})
	if err != nil {
		return err
	}
	defer server.Close()
	<-terminated
	return nil
}

// testBinary returns the path of the running test binary.
func testBinary(t *testing.T) string {
	t.Helper()
	path, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// create returns a cluster with data directories for fake nodes.
func create(t *testing.T, nodes int) *Cluster {
	t.Helper()
	c := createNew(t, nodes)
	for _, n := range c.Nodes {
		if err := membership.InitStandalone(n.Config.WithDefaults()); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

// createNew returns a cluster that has yet to be founded. Its nodes are stopped when the test ends.
func createNew(t *testing.T, nodes int) *Cluster {
	t.Helper()
	c, err := Create(filepath.Join(t.TempDir(), "cluster"), Options{Nodes: nodes, Shards: 2})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.Stop(c.Nodes)
		c.Close()
	})
	return c
}

func mustStart(t *testing.T, c *Cluster, want int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	started, err := c.Start(ctx, testBinary(t), c.Nodes)
	if err != nil || len(started) != want {
		t.Fatalf("started %d nodes, want %d: %v, hint %q", len(started), want, err, hint.Of(err))
	}
}

func TestLifecycle(t *testing.T) {
	c := create(t, 3)
	mustStart(t, c, 3)
	mustStart(t, c, 0) // all nodes are already running
	first, incarnation := map[int]int{}, map[int]uint32{}
	for _, n := range c.Nodes {
		s := n.State(t.Context())
		if !s.Serving() || s.PID == 0 || s.Status.Incarnation == 0 {
			t.Fatalf("node %d: %+v", n.N, s)
		}
		first[n.N], incarnation[n.N] = s.PID, s.Status.Incarnation
	}
	if err := c.Kill(c.Nodes[1:2]); err != nil {
		t.Fatal(err)
	}
	if s := c.Nodes[1].State(t.Context()); s.PID != 0 || s.Serving() {
		t.Fatalf("state after Kill: %+v", s)
	}
	mustStart(t, c, 1)
	if s := c.Nodes[1].State(t.Context()); s.PID == first[2] || s.Status.Incarnation <= incarnation[2] {
		t.Fatalf("state after restart: %+v", s)
	}
	// Even a suspended process shuts down cleanly.
	if err := unix.Kill(first[1], unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	if forced, err := c.Stop(c.Nodes); err != nil || len(forced) != 0 {
		t.Fatalf("forced %v, %v", forced, err)
	}
	for _, n := range c.Nodes {
		if s := n.State(t.Context()); s.PID != 0 {
			t.Errorf("node %d still runs: %+v", n.N, s)
		}
	}
	if _, err := c.Stop(c.Nodes); err != nil {
		t.Errorf("Stop of a stopped cluster: %v", err)
	}
}

// A dying node still holds its lock briefly. Start must restart it, not treat it as running.
func TestStartRestartsDyingNode(t *testing.T) {
	c := create(t, 2)
	mustStart(t, c, 2)
	if err := os.Mkdir(c.Nodes[1].Dir+"/die", 0o700); err != nil {
		t.Fatal(err)
	}
	mustStart(t, c, 1)
}

// If one node fails to start, Start stops the others and returns that node's error.
func TestFailedStart(t *testing.T) {
	c := create(t, 3)
	if err := os.Mkdir(c.Nodes[1].Dir+"/fail", 0o700); err != nil {
		t.Fatal(err)
	}
	_, err := c.Start(t.Context(), testBinary(t), c.Nodes)
	if err == nil || err.Error() != "node 2 did not start: port in use" || hint.Of(err) != "ss -ltn" {
		t.Errorf("got %v, hint %q", err, hint.Of(err))
	}
	if running, err := runningOf(t.Context(), c.Nodes); err != nil || len(running) != 0 {
		t.Errorf("nodes %v are still running; error %v", running, err)
	}
	if err := os.Remove(c.Nodes[1].Dir + "/fail"); err != nil {
		t.Fatal(err)
	}
	mustStart(t, c, 3)
}

// A start that has lost the lock waits for the winner, even if the winner has not written its PID yet.
func TestWinnerWithoutPID(t *testing.T) {
	node := create(t, 1).Nodes[0]
	lock, err := control.TakeLock(node.Config.Data)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Release()
	if err := os.Truncate(filepath.Join(node.Config.Data, control.LockName), 0); err != nil {
		t.Fatal(err)
	}
	s, err := node.launch(testBinary(t), node.ConfigPath())
	if err != nil {
		t.Fatal(err)
	}
	<-s.exited
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := s.await(ctx); errors.Is(err, errStart) {
		t.Error(err)
	}
}

func TestStartCancelled(t *testing.T) {
	c := create(t, 2)
	if err := os.Mkdir(c.Nodes[0].Dir+"/wait", 0o700); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	go func() { // cancel as soon as node 1 is waiting for peers
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		for range tick.C {
			if s := c.Nodes[0].State(ctx); ctx.Err() != nil || s.Status != nil && s.Status.Phase == control.Waiting {
				cancel()
				return
			}
		}
	}()
	_, err := c.Start(ctx, testBinary(t), c.Nodes)
	if err == nil || err.Error() != "node 1 is not serving: waiting: no peers" {
		t.Errorf("got %v", err)
	}
	if running, err := runningOf(t.Context(), c.Nodes); err != nil || len(running) != 0 {
		t.Errorf("nodes %v are still running; error %v", running, err)
	}
}

// A start can be repeated after a kill while the configuration files were being written.
func TestKilledWhileWriting(t *testing.T) {
	for at := range 3 {
		c := createNew(t, 3)
		err := errors.Join(os.Rename(c.Nodes[at].ConfigPath(), c.Nodes[at].tempConfigPath()), c.Close())
		for _, unwritten := range c.Nodes[:at] {
			err = errors.Join(err, os.RemoveAll(unwritten.Dir))
		}
		check(t, err)
		if _, err := Open(c.Dir); !errors.Is(err, errs.NotFound) {
			t.Fatalf("Open after a kill at node %d: %v", at+1, err)
		}
		again, err := Create(c.Dir, Options{Nodes: 2})
		check(t, err)
		check(t, again.Close())
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Start finishes a founding that was interrupted, and moves a node whose port is taken. It never founds
// a cluster in place of lost data.
func TestFounding(t *testing.T) {
	if err := mountpoint.CheckFUSE("/dev/fuse"); err != nil {
		testenv.Unavailable(t, "cannot mount here: %v", err)
	}
	dfs, err := program.Path(t.TempDir())
	check(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	c := createNew(t, 3)
	startAndStop := func() {
		t.Helper()
		_, err := c.Start(ctx, dfs, c.Nodes)
		check(t, err)
		for _, n := range c.Nodes {
			if s := n.State(ctx); !s.Serving() || s.Status.Links != control.LinksTLS || len(s.Status.Nodes) != 3 {
				t.Fatalf("the status of %v is %+v", n, s.Status)
			}
		}
		_, err = c.Stop(c.Nodes)
		check(t, err)
	}

	// Node 3 fails after the cluster has admitted it.
	obstacle := filepath.Join(c.Nodes[2].Config.Data, datadir.ConfigName+".tmp")
	check(t, os.MkdirAll(obstacle, 0o700))
	if _, err := c.Start(ctx, dfs, c.Nodes); err == nil || !strings.Contains(err.Error(), obstacle) {
		t.Fatalf("Start with an obstacle: %v", err)
	}
	check(t, os.Remove(obstacle))
	startAndStop()

	squatter, err := net.Listen("tcp", c.Nodes[1].Config.Listen)
	check(t, err)
	defer squatter.Close()
	startAndStop()

	check(t, os.RemoveAll(c.Nodes[0].Config.Data))
	if _, err := c.Start(ctx, dfs, c.Nodes[:1]); err == nil || !strings.Contains(err.Error(), "there is no node in") {
		t.Errorf("Start without the data of node 1: %v", err)
	}
}

// If a start is killed before its node has taken the lock, the next start launches a second
// process for the same node. It must succeed whichever process wins.
func TestStartedTwice(t *testing.T) {
	c := create(t, 1)
	var both []*startup
	for range 2 {
		s, err := c.Nodes[0].launch(testBinary(t), c.Nodes[0].ConfigPath())
		if err != nil {
			t.Fatal(err)
		}
		both = append(both, s)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	defer abortStartups(both) // a slow loser would take the lock after the cleanup
	if err := awaitAll(ctx, both); err != nil {
		t.Error(err)
	}
}

// A node that waits for a stopped peer is left running, even if a quorum is up. Otherwise two nodes
// that need each other could not be started one at a time.
func TestStartWithPeerDown(t *testing.T) {
	c := create(t, 3)
	if err := os.Mkdir(c.Nodes[1].Dir+"/wait", 0o700); err != nil {
		t.Fatal(err)
	}
	s, err := c.Nodes[1].launch(testBinary(t), c.Nodes[1].ConfigPath())
	if err != nil {
		t.Fatal(err)
	}
	s.noQuorum = true // await returns as soon as the node is waiting
	if err := s.await(t.Context()); err != nil {
		t.Fatal(err)
	}
	expired, cancel := context.WithDeadline(t.Context(), time.Now())
	defer cancel()
	s.noQuorum, s.peersDown = false, true
	if err := s.await(expired); err != nil {
		t.Errorf("await with a peer down: %v", err)
	}
	s.peersDown = false
	if err := s.await(expired); err == nil {
		t.Error("await succeeded although all peers are up and the node is not serving")
	}
}

// A node that has waited for a quorum mounts some time after the node that completes it.
func TestStartAwaitsWaitingPeers(t *testing.T) {
	c := create(t, 3)
	wait := filepath.Join(c.Nodes[0].Dir, "wait")
	if err := os.Mkdir(wait, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Start(t.Context(), testBinary(t), c.Nodes[:1]); err != nil {
		t.Fatal(err)
	}
	for step := range 10 {
		if err := os.WriteFile(filepath.Join(wait, fmt.Sprint(step)), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.Start(t.Context(), testBinary(t), c.Nodes[1:2]); err != nil {
		t.Fatal(err)
	}
	if state := c.Nodes[0].State(t.Context()); !state.Serving() {
		t.Errorf("Start returned while node 1 was %s", state.Status.Phase)
	}
}

// A PID in a lock file is not signalled unless that process holds the lock.
func TestStalePIDIsNotSignalled(t *testing.T) {
	c := create(t, 1)
	data := c.Nodes[0].Config.Data
	if err := os.MkdirAll(data, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(data, control.LockName), fmt.Appendln(nil, os.Getpid()), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := c.Kill(c.Nodes); err != nil { // trusting the PID would kill the test process
		t.Error(err)
	}
}

// Only one command at a time can open a cluster.
func TestClusterLock(t *testing.T) {
	c := create(t, 1)
	if _, err := Open(c.Dir); errs.KindOf(err) != errs.Busy || hint.Of(err) == "" {
		t.Errorf("got %v", err)
	}
	c.Close()
	again, err := Open(c.Dir)
	if err != nil || len(again.Nodes) != 1 || again.Nodes[0].Config.Listen != c.Nodes[0].Config.Listen {
		t.Fatalf("got %+v, %v", again, err)
	}
	c.lock = again.lock
}

// Each cluster has its own loopback address, so a stopped one cannot lose its ports to another.
func TestDistinctLoopbackAddresses(t *testing.T) {
	hosts := map[string]bool{}
	for range 3 {
		c := create(t, 2)
		host, _, err := net.SplitHostPort(c.Nodes[0].Config.Listen)
		if ip := net.ParseIP(host); err != nil || !ip.IsLoopback() || hosts[host] || host == "127.0.0.1" {
			t.Errorf("a cluster listens on %s, %v; others on %v", c.Nodes[0].Config.Listen, err, hosts)
		}
		if other, _, _ := net.SplitHostPort(c.Nodes[1].Config.Listen); other != host {
			t.Errorf("the nodes of a cluster listen on %s and %s", host, other)
		}
		hosts[host] = true
	}
}

func TestBadDirectories(t *testing.T) {
	dir := t.TempDir()
	if _, err := Open(dir); !errors.Is(err, errs.NotFound) || !strings.HasPrefix(hint.Of(err), "dfs dev start ") {
		t.Errorf("empty: %v, hint %q", err, hint.Of(err))
	}
	if err := os.WriteFile(dir+"/thesis.txt", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Create(dir, Options{Nodes: 3}); errs.KindOf(err) != errs.NotEmpty {
		t.Errorf("full: %v", err)
	}
	if _, err := Create(dir+"/x", Options{Nodes: 99}); errs.KindOf(err) != errs.Invalid {
		t.Errorf("99 nodes: %v", err)
	}
	c := create(t, 2)
	for _, bad := range []string{"0", "3", "-1", "x", ""} {
		if _, err := c.Select(bad); errs.KindOf(err) != errs.Invalid || hint.Of(err) == "" {
			t.Errorf("Select(%q): %v", bad, err)
		}
	}
	if all, err := c.Select("all"); err != nil || len(all) != 2 {
		t.Errorf("Select(all): %v, %v", all, err)
	}
}
