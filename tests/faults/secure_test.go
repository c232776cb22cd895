package faults

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/node"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/tests/testenv"
)

// secure is a cluster to which a test adds nodes itself.
type secure struct {
	*cluster
	dir    string
	number int // number of the most recently created node

	settings func(*node.Config) // changes the configuration of each node
}

func newSecure(t testing.TB, settings func(*node.Config)) *secure {
	t.Helper()
	c := &secure{dir: filepath.Join(t.TempDir(), "cluster"), settings: settings}
	made, err := membership.Init(c.config(t))
	if err != nil {
		t.Fatal(err)
	}
	c.add(t, made)
	dev, err := devcluster.Open(c.dir)
	if err != nil {
		t.Fatal(err)
	}
	c.cluster = &cluster{t: t, Cluster: dev, program: binary}
	c.registerCleanup()
	c.restart(1)
	for len(c.Nodes) < size {
		c.grow()
	}
	return c
}

// config returns the configuration for the next node.
func (c *secure) config(t testing.TB) node.Config {
	c.number++
	mount := filepath.Join(c.dir, "mnt"+strconv.Itoa(c.number))
	if err := os.MkdirAll(mount, 0o755); err != nil {
		t.Fatal(err)
	}
	return node.Config{
		Cluster: "faults", Listen: testenv.FreeAddress(t),
		Data: filepath.Join(c.dir, "node"+strconv.Itoa(c.number), "data"), Mount: mount,
	}
}

func noSettings(*node.Config) {}

// add writes a node's configuration to the path where devcluster expects it.
func (c *secure) add(t testing.TB, made *membership.Created) *devcluster.Node {
	n := &devcluster.Node{N: c.number, Dir: filepath.Dir(made.Config.Data), Config: made.Config}
	config, err := datadir.ReadConfig(filepath.Join(made.Config.Data, datadir.ConfigName))
	if err != nil {
		t.Fatal(err)
	}
	c.settings(&config)
	text, err := config.Encode()
	if err == nil {
		err = os.WriteFile(n.ConfigPath(), text, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// grow adds a node and waits until it serves.
func (c *secure) grow() {
	c.t.Helper()
	c.Nodes = append(c.Nodes, c.join(0))
	c.restart(len(c.Nodes))
	c.awaitMembers(len(c.Nodes), len(c.Nodes))
}

// join creates a node with a token from node 1, but does not start it. If replace is not 0, the new
// node replaces that permanently failed node.
func (c *secure) join(replace ids.NodeID) *devcluster.Node {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	var got control.NewToken
	var err error
	waitFor(c.t, fmt.Sprintf("the failure of node %d to be detected", replace), func() bool {
		got, err = control.CreateToken.Call(ctx, c.Nodes[0].Config.Data,
			control.TokenRequest{Lifetime: time.Hour, Replace: replace})
		return replace == 0 || errs.KindOf(err) != errs.Busy
	})
	if err != nil {
		c.t.Fatal(err)
	}
	made, err := membership.Join(ctx, got.Token, c.config(c.t))
	if err != nil {
		c.t.Fatal(err)
	}
	return c.add(c.t, made)
}

// shrinkTo decommissions the newest nodes until the given number remain.
func (c *secure) shrinkTo(left int) {
	c.t.Helper()
	for len(c.Nodes) > left {
		c.leave()
		c.awaitMembers(1, len(c.Nodes))
	}
}

// leave decommissions the newest node.
func (c *secure) leave() {
	c.t.Helper()
	c.awaitLeave(c.startLeave())
}

// startLeave starts decommissioning the newest node. Pass the result to awaitLeave.
func (c *secure) startLeave() <-chan error {
	data, ended := c.Nodes[len(c.Nodes)-1].Config.Data, make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
		defer cancel()
		moving, err := true, error(nil)
		for moving && err == nil {
			moving, err = control.Leave.Call(ctx, data, control.LeaveRequest{})
		}
		ended <- err
	}()
	return ended
}

// awaitLeave waits until the newest node has left.
func (c *secure) awaitLeave(ended <-chan error) {
	c.t.Helper()
	if err := <-ended; err != nil {
		c.t.Fatal(err)
	}
	c.Nodes = c.Nodes[:len(c.Nodes)-1]
}
