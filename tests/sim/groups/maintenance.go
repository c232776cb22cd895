package groups

import (
	"context"
	"maps"
	"slices"

	"dfs/internal/fs/purge"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/maintenance"
	"dfs/internal/node/replicas"
	"dfs/shards/group"
)

// startMaintenance gives a node the real maintenance.Tasks and purge.Service, as package node does. No engine
// has started yet.
func (p *process) startMaintenance(host *replicas.Host) {
	tasks := maintenance.New(maintenance.Config{
		Router: p.router, Shards: dataShards, Clock: p.clock, Capacity: peers{p}.Capacity,
		CompressionPeriod: p.c.compressEvery,
		Stored: func() ([]ids.Group, bool) {
			isRoot := func(g ids.Group) bool { return g == group.Root }
			return slices.DeleteFunc(slices.Sorted(maps.Keys(p.stores)), isRoot), true
		},
	})
	purge.Service{Router: p.router, Root: p.root.Engine, Logger: p.logger()}.Register()
	attach := func(engine *group.Replica, isLeader func() bool) func(context.Context) {
		r := p.stores[engine.ID].opened
		return tasks.Attach(maintenance.Replica{
			Replica: engine, Log: r.log.Log, KV: memoryIndex{}, Disk: r.space, IsLeader: isLeader,
			Logger: p.logger().With("group", engine.ID),
		})
	}
	run := attach(p.root.Replica, func() bool { return p.view.Rank(p.id) == 0 })
	p.spawn(func() { run(context.Background()) })
	host.OnStart(func(r *replicas.Replica) func(context.Context) { return attach(r.Replica, r.IsLeader) })
}

// memoryIndex implements maintenance.Store. An index.Mem frees a row at once.
type memoryIndex struct{}

func (memoryIndex) Size() int64                   { return 0 }
func (memoryIndex) Flush() error                  { return nil }
func (memoryIndex) Compact(context.Context) error { return nil }
