package cluster

import (
	"encoding/json"
	"errors"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

// deploy starts a cluster that nodes can join.
func deploy(t *testing.T, o devcluster.Options) *cluster {
	dev, err := devcluster.Deploy(t.Context(), binary, t.TempDir(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if _, err := dev.Stop(dev.Nodes); errors.Join(err, dev.Close()) != nil {
			t.Error("failed to stop the cluster:", err)
		}
	})
	return &cluster{t: t, dir: dev.Dir, program: binary}
}

// join adds a node without a mount, and waits until it has its share.
func (c *cluster) join() {
	data, nodes := filepath.Join(c.t.TempDir(), "data"), len(c.status(1).Nodes)+1
	token := strings.TrimSpace(c.dfs("token", "create", "--data", c.data(1)))
	c.dfs("join", token, "--data", data, "--listen", testenv.FreeAddress(c.t))
	node := exec.CommandContext(c.t.Context(), binary, "node", "--data", data)
	if err := node.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = node.Wait() }) // it has been killed
	waitFor(c.t, "the moves", func() bool {
		st := c.status(1)
		return st.Rebalancing == nil && slices.ContainsFunc(st.Groups, func(g control.Group) bool {
			return g.Shards > 0 && slices.Contains(g.Members, ids.NodeID(nodes))
		})
	})
}

// When nodes join one by one, each group stores an image at most once, a large file stays where it
// is, and dfs purge still knows the copies.
func TestGrowth(t *testing.T) {
	const mib = 1 << 20
	c := deploy(t, devcluster.Options{Nodes: 3, Replicas: 3})
	run(t, c.path(1), "sh", "-ec", `head -c 48M /dev/urandom >large; head -c 2M /dev/urandom >image
		for i in $(seq 100); do cp image vm$i; done; sync large image`)
	for range 2 {
		c.join()
	}

	var du []history.Space
	if err := json.Unmarshal([]byte(c.dfs("du", "-s", "--json", c.path(1))), &du); err != nil {
		t.Fatal(err)
	}
	groups := len(slices.DeleteFunc(c.status(1).Groups, func(g control.Group) bool { return g.Shards == 0 }))
	if stored := int(du[0].Live+du[0].History) / mib; groups < 2 || stored > 48+2*groups {
		t.Errorf("%d groups store %d MiB", groups, stored)
	}
	if copies := c.purge("--dry-run", c.path(2, "vm7")).Shared; len(copies) != 100 {
		t.Errorf("dfs purge knows %d of 100 copies", len(copies))
	}
	run(t, c.path(3), "sh", "-ec", `echo changed | dd of=vm1 conv=notrunc,fsync status=none; echo more >>large
		for i in $(seq 2 100); do cmp image vm$i; done; ! cmp -s image vm1`)
}
