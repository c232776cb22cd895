package faults

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/tests/testenv"
)

// LO1 LO2 LO3 LO5 LO6: scripts outlive the mounts of a node and of a client, on five nodes with TLS.
func TestLostCalls(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "acting as another user requires root")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 4*waitTimeout)
	defer cancel()
	const nodes, client = 5, 6
	dev := must(devcluster.Deploy(ctx, binary, t.TempDir(), devcluster.Options{Nodes: nodes, Replicas: 3}))(t)
	c := &cluster{t: t, Cluster: dev, program: binary}
	c.registerCleanup()
	must(0, dev.DeployClient(ctx))(t)
	c.shell(`cd "$0"; mkdir source intact; mkdir -m 777 public
		for i in $(seq 200); do echo $i > source/$i; done; sync .`, c.path(1))

	for _, n := range []int{4, client} {
		if c.killAfter(n, `echo data > synced; sync synced`) {
			t.Errorf("mount %d reports a loss after a sync", n)
		}
		var dir string
		waitFor(t, "a kill that precedes the confirmation of a copy", func() bool {
			dir = strings.TrimSpace(c.shell(`cd "$0"; mktemp -d copyXXXXXX; sync .`, c.path(n)))
			return c.killAfter(n, "cp -a source/. "+dir)
		})
		c.shell(`cd "$0"
			fails() { if "$@"; then echo "$* succeeds"; exit 1; fi; }
			fails setpriv --reuid 1000 mkdir public/$1
			fails setpriv --reuid 1000 sync .
			fails rm -r source
			test "$(ls source | wc -l)" = 200
			sync intact
			fails sync $1
			fails sync .
			cp -a source/. $1; sync $1 .; diff -r source "$2"/$1
			"$3" status . | grep '^lost  *calls that had returned'`, c.path(n), dir, c.path(1), binary)
		c.checkLossOfMappings(n)
	}

	waitFor(t, "the client's home to report its loss", func() bool {
		home := must(c.Clients[0].Status(ctx))(t).Client.Home
		if home == 0 {
			return false
		}
		clients := must(c.Nodes[home-1].Status(ctx))(t).Clients
		return len(clients) == 1 && clients[0].Losses.Count == 2
	})
}

// checkLossOfMappings checks that a file which may be mapped stops a removal after a kill, and is no loss in a live upgrade.
func (c *cluster) checkLossOfMappings(n int) {
	c.t.Helper()
	data := c.All()[n-1].Config.Data
	kind := "node"
	if n > len(c.Nodes) {
		kind = "client"
	}
	count := func() uint64 { return must(control.GetStatus(c.t.Context(), data))(c.t).Losses.Count }
	before := count()
	c.shell(`exec 3<>"$0"/synced; "$1" "$2" reload --data "$3"`, c.path(n), binary, kind, data)
	if count() != before {
		c.t.Errorf("mount %d reports a loss after a live upgrade", n)
	}
	if !c.killAfter(n, `exec 3<>synced; sync synced`) {
		c.t.Errorf("mount %d reports no loss of mapped pages", n)
	}
	c.shell(`cd "$0"; mktemp -d markerXXXXXX; if rm synced; then exit 1; fi; sync .`, c.path(n))
}

// killAfter runs a script in mount n, kills the mount's process at once, and restarts it. It reports whether the
// mount then knows of one more loss.
func (c *cluster) killAfter(n int, script string) (lost bool) {
	c.t.Helper()
	data := c.All()[n-1].Config.Data
	before := must(control.GetStatus(c.t.Context(), data))(c.t)
	c.shell(`cd "$0"; `+script+`; kill -9 "$1"`, c.path(n), fmt.Sprint(before.PID))
	if n <= len(c.Nodes) { // a client has a keeper, with which a second start would race
		c.kill(n)
		c.restartProcess(n)
	}
	var after devcluster.State
	waitFor(c.t, "the next process to serve", func() bool {
		after = c.All()[n-1].State(c.t.Context())
		return after.Serving() && after.Status.PID != before.PID
	})
	return after.Status.Losses.Count > before.Losses.Count
}
