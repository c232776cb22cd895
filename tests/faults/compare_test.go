package faults

import (
	"context"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/ids"
)

func isRunning(n *devcluster.Node) bool {
	pid, _ := control.Holder(n.Config.Data)
	return pid != 0
}

// compareReplicas has every group compare its log and its state on all nodes that run (FT8). It waits
// for replicas that are still catching up.
func (c *cluster) compareReplicas() {
	nodes := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *devcluster.Node) bool { return !isRunning(n) })
	runs := func(id ids.NodeID) bool {
		return slices.ContainsFunc(nodes, func(n *devcluster.Node) bool { return n.Config.ID == id })
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	var req control.CompareRequest
	for _, n := range nodes {
		for done := false; !done; time.Sleep(10 * time.Millisecond) {
			comparisons, err := control.CompareReplicas.Call(ctx, n.Config.Data, req)
			done = err == nil
			for _, g := range comparisons {
				switch {
				case len(g.Differing) > 0:
					c.t.Errorf("FT8: the replicas differ: %+v", g)
					return
				case g.Running || g.Error != "" || slices.ContainsFunc(g.Absent, runs):
					done = false
				default:
					req.Skip = append(req.Skip, g.Group)
				}
			}
			if !done && ctx.Err() != nil {
				c.t.Errorf("FT8: %v cannot compare its replicas: %+v, %v", n, comparisons, err)
				return
			}
		}
	}
}
