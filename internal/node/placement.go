package node

import (
	"time"

	"dfs/internal/host/config"
	"dfs/internal/linux/sched"
	"dfs/internal/node/rebalance"
	"dfs/internal/node/replicas"
	"dfs/shards/group"
	"dfs/versionlog"
)

// openPlacement creates the controller that feeds the router and moves shards.
func (n *instance) openPlacement() {
	_, recovered := n.data.Recovered()
	n.placement = rebalance.New(rebalance.Config{
		Settings: rebalance.Settings{
			Self: n.cfg.ID, Zone: n.cfg.Zone, Machine: machineID(), Shards: n.data.Shards, Replicas: n.data.Replicas,
			RebuildAfter: time.Duration(n.cfg.RebuildAfter),
		},
		Root: n.engine, Registry: n.registry, Router: n.router, Locals: n.locals, Disks: n.diskRecords,
		Clock: n.clock.Time, Monotonic: sched.SinceBoot, Logger: n.log, Report: n.api.report,
		Recovered: recovered, Evidence: n.evidence,
	})
	n.api.placement = n.placement
}

// extraReplicas returns the memory of the replicas that a node has only because it has several disks.
func (n *instance) extraReplicas() config.Size {
	const usual = 4 // see package placement
	return config.Size(max(len(n.host.Replicas())-usual, 0) * replicas.ReplicaBytes)
}

// locals returns the node's running replicas.
func (n *instance) locals() (all []rebalance.Local) {
	add := func(r *group.Replica, log *versionlog.Log) {
		if r.Acquire() {
			defer r.Release()
			bytes, _ := log.Size()
			all = append(all, rebalance.Local{
				Replica: r, LogBytes: bytes, Saved: log.Saved(), Logged: int64(log.End()),
			})
		}
	}
	add(n.root, n.storage.Log)
	for _, r := range n.host.Replicas() {
		add(r.Replica, r.Storage.Log)
	}
	return all
}
