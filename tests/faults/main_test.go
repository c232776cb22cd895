package faults

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/tests/program"
	"dfs/tests/reboot"

	"golang.org/x/sys/unix"
)

var (
	cycleCount   = flag.Int("cycles", 12, "number of kill and restart cycles")
	historyCount = flag.Int("histories", 5, "number of histories to check for linearizability")
	changeCount  = flag.Int("changes", 1, "number of join, leave and replace cycles")
	faultCount   = flag.Int("troubles", 6, "number of random faults to inject under load")
	trialCount   = flag.Int("trials", 5, "number of samples of each recovery time")
	longStop     = flag.Bool("longstop", false, "also pause a node for 30 s")
)

var binary string

func TestMain(m *testing.M) {
	if kind := os.Getenv(agentEnv); kind != "" {
		if err := agents[kind](os.Args[1:]); err != nil {
			fmt.Println("error", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	flag.Parse()
	os.Exit(program.Run(func(path string) int { binary = path; return m.Run() }))
}

// waitTimeout bounds every wait. It allows for a heavily loaded machine.
const waitTimeout = time.Minute

// size is the number of nodes in a test cluster.
const size = 3

// cluster is a running cluster of three nodes.
type cluster struct {
	t testing.TB
	*devcluster.Cluster
	program string // executable that starts a node

	growth    *growth        // see checkGrowth
	expected  []string       // a node may log errors that contain one of these
	afterStop []func() error // these release what the nodes have used
}

func start(t testing.TB, o devcluster.Options) *cluster {
	t.Helper()
	o.Nodes = size
	dev, err := devcluster.Create(filepath.Join(t.TempDir(), "cluster"), o)
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, Cluster: dev, program: binary}
	c.registerCleanup()
	c.restart(1, 2, 3)
	return c
}

// registerCleanup makes the test compare the replicas, check the node logs for errors and stop the
// cluster when it ends (FT6).
func (c *cluster) registerCleanup() {
	c.t.Cleanup(func() {
		if !c.t.Failed() {
			c.compareReplicas()
		}
		for _, n := range c.All() {
			b, _ := os.ReadFile(n.LogPath())
			if c.t.Failed() {
				c.t.Logf("log of node %d ends with:\n%s", n.N, b[max(0, len(b)-4000):])
			}
			for line := range strings.Lines(string(b)) {
				expected := slices.ContainsFunc(c.expected, func(text string) bool { return strings.Contains(line, text) })
				if expected && !strings.Contains(line, "panic:") {
					continue
				} else if strings.Contains(line, "the last changes through the mount may be lost") {
					c.t.Logf("node %d logged: %s", n.N, line) // a mount that is fenced during a burst must say so
				} else if strings.Contains(line, "ERROR") || strings.Contains(line, "level=ERROR") ||
					strings.Contains(line, "panic:") {
					c.t.Errorf("node %d logged: %s", n.N, line)
				}
			}
		}
		if _, err := c.Stop(c.All()); err != nil {
			c.t.Errorf("FT6: %v", err)
		}
		c.Close()
		for _, release := range c.afterStop {
			if err := release(); err != nil {
				c.t.Errorf("FT6: %v", err)
			}
		}
	})
}

func (c *cluster) selected(which []int) (nodes []*devcluster.Node) {
	for _, n := range which {
		nodes = append(nodes, c.All()[n-1])
	}
	return nodes
}

// kill sends SIGKILL to the given nodes.
func (c *cluster) kill(which ...int) {
	c.t.Helper()
	if err := c.Kill(c.selected(which)); err != nil {
		c.t.Fatal(err)
	}
}

// restart starts nodes as if their machines had restarted, and waits until they serve.
func (c *cluster) restart(which ...int) {
	c.t.Helper()
	for _, n := range c.selected(which) {
		reboot.Machine(n.Config.Data)
	}
	c.restartProcess(which...)
}

// restartProcess is restart for machines that have gone on running, so that their mounts report lost calls.
func (c *cluster) restartProcess(which ...int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	if _, err := c.Start(ctx, c.program, c.selected(which)); err != nil {
		c.t.Fatal(err)
	}
}

// signal sends a signal to a running node.
func (c *cluster) signal(n int, s unix.Signal) {
	c.t.Helper()
	pid, err := control.Holder(c.All()[n-1].Config.Data)
	if err == nil && pid == 0 {
		err = unix.ESRCH
	}
	if err == nil {
		err = unix.Kill(pid, s)
	}
	if err != nil {
		c.t.Fatalf("signal %v to node %d: %v", s, n, err)
	}
}

// path returns a path under the mount of node n. Clients are numbered after the nodes.
func (c *cluster) path(n int, elem ...string) string {
	return filepath.Join(append([]string{c.All()[n-1].Config.Mount}, elem...)...)
}

// awaitMembers waits until node n serves in a view with the given number of members.
func (c *cluster) awaitMembers(n, members int) {
	c.t.Helper()
	waitFor(c.t, fmt.Sprintf("node %d to be in a view of %d", n, members), func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second) // it waits for groups that are down
		defer cancel()
		s, err := control.GetStatus(ctx, c.Nodes[n-1].Config.Data)
		return err == nil && len(s.Members) == members && s.Phase == control.Serving
	})
}

func waitFor(t testing.TB, what string, cond func() bool) {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !cond() {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v for %s", waitTimeout, what)
		}
		<-tick.C
	}
}

// monotonic returns CLOCK_MONOTONIC in nanoseconds, which is comparable across processes.
func monotonic() int64 {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic(err)
	}
	return ts.Nano()
}

// inFirstGroup returns a path in node n's replica of group 1, which has all files on up to three nodes.
func (c *cluster) inFirstGroup(n int, elem ...string) string {
	return filepath.Join(c.Nodes[n-1].Config.Data, "groups", "1", filepath.Join(elem...))
}
