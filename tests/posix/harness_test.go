package posix

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fs/fsstore"
	"dfs/internal/leaf/ids"
	"dfs/tests/program"
	"dfs/tests/reboot"
	"dfs/tests/testenv"

	"golang.org/x/sys/unix"
)

func TestMain(m *testing.M) {
	switch {
	case os.Getenv(agentVariable) != "":
		os.Exit(serveAgent())
	case os.Getenv(guardVariable) != "":
		os.Exit(guard(os.Getenv(guardVariable)))
	}
	code := m.Run()
	if err := cluster.stop(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// testCluster is the cluster that all tests share. It starts on first use.
type testCluster struct {
	once   sync.Once
	err    error
	binary string
	dir    string       // world-accessible parent of the nodes and mounts
	nodes  []ids.NodeID // in the order in which tests use them
	count  int          // number of test directories created
	guard  *exec.Cmd
	alive  io.Closer // the guard's stdin; closing it triggers cleanup
}

var cluster testCluster

const mounts = 3

// In a larger cluster the tests use the nodes outside the namespace's group first, since every call
// of theirs crosses the network. The other nodes get no system calls, but store data.
var (
	nodesFlag    = flag.Int("nodes", mounts, "cluster size; the tests use three of the mounts")
	clientsFlag  = flag.Bool("clients", false, "use three client mounts instead of those of nodes")
	tinyFlag     = flag.Bool("tiny", false, "stripe even small files, and kill nodes during TestFsx and TestDifferential")
	replicasFlag = flag.Int("replicas", 3, "number of replicas of file data")
)

// nodeID returns the ID of a node. Nodes are numbered from 0, starting with those that tests use.
func nodeID(node int) string { return fmt.Sprint(cluster.nodes[node%len(cluster.nodes)]) }

// mountOwner returns the argument of dfs dev kill for the process that serves a mount.
func mountOwner(node int) string {
	if *clientsFlag {
		return fmt.Sprint("client", node+1)
	}
	return nodeID(node)
}

// mount returns the mount point of a node or, with -clients, of a client.
func (c *testCluster) mount(node int) string {
	if *clientsFlag {
		return filepath.Join(c.dir, "c", mountOwner(node))
	}
	return c.nodeMount(node)
}

// nodeMount returns the mount point of a node, which administrative commands need.
func (c *testCluster) nodeMount(node int) string {
	return filepath.Join(c.dir, "c", "mnt"+nodeID(node))
}

// start starts the cluster if it is not running yet. It requires root.
func (c *testCluster) start(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "needs root to mount and to switch users")
	}
	c.once.Do(func() { c.err = c.begin() })
	if c.err != nil {
		t.Fatal(c.err)
	}
}

func (c *testCluster) begin() error {
	dir, err := os.MkdirTemp("", "dfs-posix")
	if err != nil {
		return err
	}
	c.dir = dir
	if *tinyFlag {
		os.Setenv(fsstore.TinyChunksEnv, "1")
	}
	if err := os.Chmod(dir, 0o755); err != nil {
		return err
	}
	if c.binary, err = program.Path(dir); err != nil {
		return err
	}
	if err := c.startGuard(); err != nil {
		return err
	}
	if err := c.startNodes("c"); err != nil {
		return err
	}
	return c.orderNodes()
}

// orderNodes sets c.nodes.
func (c *testCluster) orderNodes() error {
	st, err := control.GetStatus(context.Background(), filepath.Join(c.dir, "c", "node1", "data"))
	if err != nil {
		return err
	}
	if len(st.Groups) == 0 { // the node was too slow to list them
		return c.orderNodes()
	}
	g := st.Groups[max(0, slices.IndexFunc(st.Groups, func(g control.Group) bool { return g.Namespace }))]
	var inside []ids.NodeID
	for _, n := range st.Nodes {
		if g.Group == 0 || slices.Contains(g.Nodes, n.Node) {
			inside = append(inside, n.Node)
		} else {
			c.nodes = append(c.nodes, n.Node)
		}
	}
	if *nodesFlag > *replicasFlag && (len(c.nodes) == 0 || st.Rebalancing != nil) {
		return fmt.Errorf("no node is outside the namespace's group for good: %+v", st.Groups)
	}
	c.nodes = append(c.nodes, inside...)
	return nil
}

// startNodes starts a cluster in the subdirectory name.
func (c *testCluster) startNodes(name string) error {
	args := []string{
		"dev", "start", filepath.Join(c.dir, name), "--nodes", fmt.Sprint(*nodesFlag), "--replicas",
		fmt.Sprint(*replicasFlag),
	}
	if *clientsFlag {
		args = append(args, "--clients", fmt.Sprint(mounts))
	}
	return c.dfs(args...)
}

// guardVariable is the environment variable that makes the test binary run guard on a directory.
const guardVariable = "DFS_TEST_GUARD"

// startGuard starts a process that stops the nodes when the test process exits or crashes.
func (c *testCluster) startGuard() error {
	c.guard = exec.Command(os.Args[0])
	c.guard.Env = append(os.Environ(), guardVariable+"="+c.dir, "DFS_BINARY="+c.binary)
	c.guard.Stderr = os.Stderr
	c.guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	var err error
	if c.alive, err = c.guard.StdinPipe(); err != nil {
		return err
	}
	return c.guard.Start()
}

// guard waits for its standard input to close, then stops the clusters in dir and removes it.
func guard(dir string) int {
	_, _ = io.Copy(io.Discard, os.Stdin)
	c := testCluster{binary: os.Getenv("DFS_BINARY"), dir: dir}
	// A test may have started a second cluster.
	all, err := filepath.Glob(filepath.Join(dir, "*", "node1"))
	for _, node := range all {
		err = errors.Join(err, c.dfs("dev", "stop", filepath.Dir(node)))
		_ = unix.Unmount(filepath.Dir(node), unix.MNT_DETACH) // a frailCluster has a disk of its own
	}
	if err == nil {
		err = os.RemoveAll(dir)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "guard:", err)
		return 1
	}
	return 0
}

func (c *testCluster) dfs(args ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if out, err := exec.CommandContext(ctx, c.binary, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("dfs %v: %w\n%s", args, err, out)
	}
	if args[0] == "dev" && args[1] == "kill" {
		reboot.Cluster(args[2])
	}
	return nil
}

// stop stops the nodes and removes their files.
func (c *testCluster) stop() error {
	if c.guard == nil { // no node was started
		return os.RemoveAll(c.dir)
	}
	c.alive.Close()
	return c.guard.Wait()
}

// workspace is a test's directory in the filesystem, with the agents that run in it.
type workspace struct {
	testing.TB
	dir       string // path relative to the mount point
	spread    bool   // rotate calls through the mounts
	nextMount int
	agents    map[string]*agent
}

// newWorkspace creates a world-writable test directory.
func newWorkspace(t testing.TB, spread bool) *workspace {
	t.Helper()
	cluster.start(t)
	cluster.count++
	w := &workspace{TB: t, dir: fmt.Sprint("w", cluster.count), spread: spread, agents: map[string]*agent{}}
	if err := os.Mkdir(filepath.Join(cluster.mount(0), w.dir), 0o777); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(filepath.Join(cluster.mount(0), w.dir), 0o777); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, a := range w.agents {
			a.stop()
		}
		if t.Failed() {
			w.dumpLogs()
		}
	})
	return w
}

// dumpLogs prints the tail of each node's log if it contains an error.
func (w *workspace) dumpLogs() {
	for n := range mounts {
		b, _ := os.ReadFile(filepath.Join(cluster.dir, "c", "node"+nodeID(n), "log"))
		b = b[max(0, len(b)-1500):]
		if strings.Contains(string(b), "level=ERROR") {
			w.Logf("log of node %d ends with:\n%s", n+1, b)
		}
	}
}

// runBothModes runs a test on one mount, and then with its calls spread over three.
func runBothModes(t *testing.T, test func(w *workspace)) {
	t.Run("one", func(t *testing.T) { test(newWorkspace(t, false)) })
	t.Run("spread", func(t *testing.T) { test(newWorkspace(t, true)) })
}

// at returns an actor bound to the shared agent of u on a node's mount.
func (w *workspace) at(node int, u user) *actor {
	w.Helper()
	key := fmt.Sprint(node, u)
	if w.agents[key] == nil {
		w.agents[key] = startAgent(w, u, filepath.Join(cluster.mount(node), w.dir))
	}
	return &actor{w: w, u: u, agent: w.agents[key]}
}

// spawn is like at, but always starts a new agent.
func (w *workspace) spawn(node int, u user) *actor {
	w.Helper()
	a := startAgent(w, u, filepath.Join(cluster.mount(node), w.dir))
	w.agents[fmt.Sprint("another", len(w.agents))] = a
	return &actor{w: w, u: u, agent: a}
}

// as returns an actor for u that is not bound to a mount.
func (w *workspace) as(u user) *actor { return &actor{w: w, u: u} }

// actor makes system calls as one user. If agent is nil, the workspace picks a mount for each call.
type actor struct {
	w     *workspace
	u     user
	agent *agent
}

// process returns the agent for the next call.
func (c *actor) process() *agent {
	if c.agent != nil {
		return c.agent
	}
	node := 0
	if c.w.spread {
		node = c.w.nextMount % mounts
		c.w.nextMount++
	}
	return c.w.at(node, c.u).agent
}

func (c *actor) do(r request) reply { return c.process().do(r) }

// file is a file descriptor in an agent.
type file struct {
	*agent
	w  *workspace
	fd int
}

// call executes r and fails the test unless the errno is want (0 for success).
func (c *actor) call(want syscall.Errno, r request) reply {
	c.w.Helper()
	got := c.do(r)
	if got.Errno != want {
		c.w.Fatalf("%s: got %v, want %v", show(r), errnoName(got.Errno), errnoName(want))
	}
	return got
}

func errnoName(e syscall.Errno) string {
	if e == 0 {
		return "success"
	}
	return unix.ErrnoName(e)
}

func show(r request) string {
	if len(r.Path) > 100 {
		r.Path = fmt.Sprintf("%.30s… of %d bytes", r.Path, len(r.Path))
	}
	if len(r.Path2) > 100 {
		r.Path2 = fmt.Sprintf("%.30s… of %d bytes", r.Path2, len(r.Path2))
	}
	return fmt.Sprintf("%s(%q %q fd=%d %#o %d %d, %d bytes)", r.Op, r.Path, r.Path2, r.FD, r.A, r.B, r.C, len(r.Data))
}

// open opens a file or fails the test.
func (c *actor) open(path string, flags int, mode uint32) *file {
	c.w.Helper()
	p := c.process()
	r := request{Op: "open", Path: path, A: int64(flags), B: int64(mode)}
	got := p.do(r)
	if got.Errno != 0 {
		c.w.Fatalf("%s: %v", show(r), errnoName(got.Errno))
	}
	return &file{agent: p, w: c.w, fd: int(got.N)}
}

// call is like actor.call, for a request on the descriptor.
func (f *file) call(want syscall.Errno, r request) reply {
	f.w.Helper()
	r.FD = f.fd
	got := f.agent.do(r)
	if got.Errno != want {
		f.w.Fatalf("%s: got %v, want %v", show(r), errnoName(got.Errno), errnoName(want))
	}
	return got
}

func (f *file) close() { f.w.Helper(); f.call(0, request{Op: "close"}) }

// stat returns the attributes of path without following a final symlink.
func (c *actor) stat(path string) unix.Statx_t {
	c.w.Helper()
	return c.call(0, request{Op: "stat", Path: path}).Stat
}
