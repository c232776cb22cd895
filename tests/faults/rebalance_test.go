package faults

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/leaf/ids"
	"dfs/internal/node"
)

var rebalanceNodes = flag.Int("rebalance", 4, "number of nodes to which TestRebalancing grows its cluster")

// A cluster grows into groups, rebuilds the replicas of a dead node and changes its replica count,
// while two mounts take writes. No write is lost (FT1).
func TestRebalancing(t *testing.T) {
	c := newSecure(t, func(c *node.Config) { c.RebuildAfter = config.Duration(time.Second) })
	ledgers := []*ledger{c.startAppender(1, "log"), c.startAppender(2, "log")}
	awaitProgress(t, "to start", ledgers)
	for len(c.Nodes) < *rebalanceNodes {
		c.grow()
	}
	last := len(c.Nodes)
	c.awaitLayout("the last node to hold data", 3, func(holders []ids.NodeID) bool { return len(holders) == last })
	awaitProgress(t, "to continue", ledgers)

	c.kill(3)
	c.awaitLayout("node 3 to be replaced", 3, func(holders []ids.NodeID) bool { return !slices.Contains(holders, 3) })
	ask(c.cluster, control.RemoveNode, control.RemoveRequest{Node: 3})
	ask(c.cluster, control.SetReplicas, control.ReplicasRequest{Count: 2})
	c.awaitLayout("two replicas", 2, func(holders []ids.NodeID) bool { return len(holders) == last-1 })
	awaitProgress(t, "to continue", ledgers)

	for _, l := range ledgers {
		l.finish()
	}
	for _, n := range []int{1, 2, last} {
		checkLedgers(t, n, c.readFile(n, "log"), ledgers)
	}
}

// ask sends a command to node 1.
func ask[Req, Reply any](c *cluster, command control.Command[Req, Reply], req Req) Reply {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	resp, err := command.Call(ctx, c.Nodes[0].Config.Data, req)
	if err != nil {
		c.t.Fatal(err)
	}
	return resp
}

// wholeStatus returns the status of node 1 with its groups. A node that restarts or is slow leaves them out.
func (c *cluster) wholeStatus() (st *control.Status) {
	c.t.Helper()
	waitFor(c.t, "a status with groups", func() bool {
		st, _ = control.GetStatus(c.t.Context(), c.Nodes[0].Config.Data)
		return st != nil && len(st.Groups) > 0 && len(st.Subgroups) > 0
	})
	return st
}

// awaitLayout waits until the layout has settled with a number of running replicas for each data
// shard, and ok accepts the nodes that hold any.
func (c *cluster) awaitLayout(what string, replicas int, ok func(holders []ids.NodeID) bool) {
	c.t.Helper()
	var groups strings.Builder
	defer func() { c.t.Logf("%s:%s", what, groups.String()) }()
	waitFor(c.t, what, func() bool {
		time.Sleep(50 * time.Millisecond) // a status involves every group
		st := c.wholeStatus()
		settled := st.Rebalancing == nil
		var holders []ids.NodeID
		groups.Reset()
		for _, g := range st.Groups {
			fmt.Fprintf(&groups, "\n%+v", g)
			if g.Shards > 0 {
				settled = settled && len(g.Members) == replicas
				holders = append(holders, g.Members...)
			}
		}
		slices.Sort(holders)
		return settled && ok(slices.Compact(holders))
	})
}
