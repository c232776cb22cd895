package node

import (
	"context"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/changefeed"
	"dfs/internal/fs/purge"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/maintenance"
	"dfs/internal/node/replicas"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// openTasks creates the maintenance tasks and the change feed, and attaches every replica to them.
// The root group's engine must not have started.
func (n *instance) openTasks() {
	tasks := maintenance.New(maintenance.Config{
		Router: n.router, Shards: n.data.Shards, MountPoint: n.cfg.Mount,
		Clock: n.clock, Capacity: n.store.Capacity,
		Stored: func() ([]ids.Group, bool) { return n.disks.Groups(), n.disks.OnlyReplicas() },
	})
	purge.Service{Router: n.router, Root: n.root.Engine, Logger: n.log}.Register()
	feed := changefeed.New(n.router, func() placement.Layout {
		snapshot, _ := n.registry.Snapshot()
		layout, _ := registry.Get[placement.Layout](snapshot, placement.LayoutKey)
		return layout
	})
	n.rootTasks = tasks.Attach(maintenance.Replica{
		Replica: n.root, Log: n.storage.Log, KV: n.storage.KV, Disk: n.storage.Space.Disk,
		Dir: n.data.Path, Logger: n.log, IsLeader: n.members.IsLeader,
	})
	n.host.OnStart(func(r *replicas.Replica) func(context.Context) {
		run := tasks.Attach(maintenance.Replica{
			Replica: r.Replica, Log: r.Storage.Log, KV: r.Storage.KV, Disk: r.Storage.Space.Disk,
			Dir: r.Dir.Path, Logger: r.Logger, IsLeader: r.IsLeader,
		})
		detach := feed.Attach(r.Replica, r.Storage.Log)
		return func(ctx context.Context) {
			defer detach()
			run(ctx)
		}
	})
	n.api.tasks = tasks
	n.api.feed = feed
}

// watchTimeout ends a request to the change feed that waits for a group, so that dfs watch can say so.
const watchTimeout = 10 * time.Second

// watch serves the change feed to the mount and to clients; see changefeed.Feed.Watch.
func (c *controlAPI) watch(ctx context.Context, req mountcall.WatchRequest, root ids.Ino) (
	mountcall.WatchReply, error) {
	ctx, release, ok := c.gate.enter(ctx)
	defer release()
	if !ok || c.recovering.Load() {
		return mountcall.WatchReply{}, errs.New(errs.Unavailable, "the node is starting or stopping")
	}
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	reply, err := c.feed.Watch(ctx, req, root)
	return reply, c.explain(ctx, err)
}
