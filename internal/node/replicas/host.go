package replicas

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"dfs/internal/fabric/mux"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// Config configures a Host.
type Config struct {
	Self     ids.NodeID
	Store    Store
	Mux      *mux.Mux
	Registry *registry.Client
	Logger   *slog.Logger

	Application group.Application
	Formats     dataformat.Range // see group.Machine; only a simulator sets them
	// Engine holds the clocks and timeouts of all engines. The host sets the other fields.
	Engine shards.Config
	// Address returns the address of a node.
	Address func(ids.NodeID) string
	// Removed reports whether a node is no longer in the cluster. By default none is.
	Removed func(ids.NodeID) bool
	// Abandoned reports whether, according to a snapshot of the registry, the operator has given up the disk
	// with a node's replica of a group. By default none is.
	Abandoned func(registry.Snapshot, ids.NodeID, ids.Group) bool
	// Alone reports whether the cluster has no other node. By default it has.
	Alone func() bool
	// OnFailure, if set, is called when a replica has failed and cannot start again at once.
	OnFailure func(ids.Group, error)
	// OnUnreliable, if set, is called when the owner must stop its router and give up its mount. Either a read
	// has met damage that no replica can get around, and the router would repeat it for ever. Or a replica has
	// differed from its group, and the kernel may have cached its wrong answers.
	OnUnreliable func(error)
	// Stored, if set, keeps the landmarks of the node's replicas across restarts.
	Stored *landmark.Set
	// OnRolledBack, if set, is called when a replica has durable operations that its group has forgotten. The
	// replica keeps them, and does not start again.
	OnRolledBack func(error)
	// Mark and Revive are the methods of rebalance.Controller. Only a rewind needs them.
	Mark   func(context.Context, *group.Replica) (uint64, error)
	Revive func(ctx context.Context, others []ids.Subgroup, mark uint64) error
	// AwaitLayout, if set, is that of rebalance.Controller. A rewind begins when it returns.
	AwaitLayout func(context.Context, *group.Replica) error
	// Attach is called before a replica's engine starts, and Detach after it has stopped.
	Attach, Detach func(*group.Replica)

	// A simulator sets these.
	Scheduler *tasks.Scheduler
	RunEngine func(context.Context, *Replica) error // default shards.Node.Run
}

// A Hook is called for each replica before its engine starts. It returns nil, or a task that runs
// until ctx ends. The replica's log and index stay open until the task returns.
type Hook func(*Replica) (task func(ctx context.Context))

// Host runs the replicas of one node. It is safe for concurrent use.
type Host struct {
	cfg   Config
	hooks []Hook

	mu           sync.Mutex
	placers      map[ids.Group]bool
	running      map[ids.Group]*Replica
	failures     map[ids.Group]error
	moveFailures map[ids.Group]error
}

// New returns a host that is idle until Run.
func New(cfg Config) *Host {
	if cfg.Removed == nil {
		cfg.Removed = func(ids.NodeID) bool { return false }
	}
	if cfg.Abandoned == nil {
		cfg.Abandoned = func(registry.Snapshot, ids.NodeID, ids.Group) bool { return false }
	}
	if cfg.Alone == nil {
		cfg.Alone = func() bool { return false }
	}
	if cfg.OnFailure == nil {
		cfg.OnFailure = func(ids.Group, error) {}
	}
	if cfg.OnUnreliable == nil {
		cfg.OnUnreliable = func(error) {}
	}
	if cfg.Stored == nil {
		cfg.Stored = landmark.NewSet()
	}
	if cfg.OnRolledBack == nil {
		cfg.OnRolledBack = func(error) {}
	}
	if cfg.AwaitLayout == nil {
		cfg.AwaitLayout = func(context.Context, *group.Replica) error { return nil }
	}
	if cfg.RunEngine == nil {
		cfg.RunEngine = func(ctx context.Context, r *Replica) error { return r.Engine.Run(ctx) }
	}
	return &Host{
		cfg: cfg, placers: map[ids.Group]bool{}, running: map[ids.Group]*Replica{}, failures: map[ids.Group]error{},
		moveFailures: map[ids.Group]error{},
	}
}

// OnStart adds a hook. It must be called before Run.
func (h *Host) OnStart(hook Hook) { h.hooks = append(h.hooks, hook) }

// Run hosts the replicas until ctx ends, and returns when all are closed whose disks work.
func (h *Host) Run(ctx context.Context) {
	defer h.cfg.Store.Open()()
	placers := tasks.Group{Scheduler: h.cfg.Scheduler}
	defer placers.Wait()
	for {
		disksChanged := h.cfg.Store.Changed()
		for _, g := range h.cfg.Store.Groups() {
			h.startPlacer(ctx, g, &placers)
		}
		snapshot, changed := h.cfg.Registry.Snapshot()
		layout, _ := registry.Get[placement.Layout](snapshot, placement.LayoutKey)
		for _, g := range layout.Groups {
			// The group may wait for a node in its record even if that has deleted its replica.
			record, _ := registry.Get[arbiter.Record](snapshot, arbiter.Key(g.ID))
			if slices.Contains(g.Nodes, h.cfg.Self) || slices.Contains(record.Holders(), h.cfg.Self) {
				h.startPlacer(ctx, g.ID, &placers)
			}
		}
		if h.cfg.Scheduler.WaitEither(ctx, changed, disksChanged) != nil {
			return
		}
	}
}

// Groups returns, in ascending order, the groups of which this node has a running or failed replica, or
// should have one, except for those whose disk does not work. It does not depend on what is on the disk.
func (h *Host) Groups() []ids.Group {
	snapshot, _ := h.cfg.Registry.Snapshot()
	layout, _ := registry.Get[placement.Layout](snapshot, placement.LayoutKey)
	var groups []ids.Group
	for _, g := range layout.Groups {
		if p := h.cfg.Store.Place(g.ID); slices.Contains(g.Nodes, h.cfg.Self) && (p.Works || !p.Exists) {
			groups = append(groups, g.ID)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	groups = slices.AppendSeq(slices.AppendSeq(groups, maps.Keys(h.running)), maps.Keys(h.failures))
	slices.Sort(groups)
	return slices.Compact(groups)
}

// startPlacer starts the placer of a group unless it has one.
func (h *Host) startPlacer(ctx context.Context, g ids.Group, placers *tasks.Group) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.placers[g] {
		return
	}
	h.placers[g] = true
	placers.Go(func() {
		newPlacer(h, g).run(ctx)
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.placers, g) // a disk may return with a leftover
	})
}

// Replicas returns the running replicas by ascending group ID. The caller must use Acquire before
// it touches the log or the index of one.
func (h *Host) Replicas() (all []*Replica) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, g := range slices.Sorted(maps.Keys(h.running)) {
		all = append(all, h.running[g])
	}
	return all
}

// Failures returns, for each replica that has failed and not been in a view since, the reason.
func (h *Host) Failures() map[ids.Group]error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.failures)
}

// MoveFailures returns, for each replica whose move to another disk is not complete, why the last attempt has failed.
func (h *Host) MoveFailures() map[ids.Group]error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.moveFailures)
}

func (h *Host) setMoveFailure(g ids.Group, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.moveFailures, g)
	if err != nil {
		h.moveFailures[g] = err
	}
}

// Flush makes the logs and indexes of the running replicas durable, which shortens a shutdown.
func (h *Host) Flush() (err error) {
	for _, r := range h.Replicas() {
		if r.Acquire() {
			err = errors.Join(err, r.Storage.Flush())
			r.Release()
		}
	}
	return err
}

// publish records the running replica of a group, or nil.
func (h *Host) publish(g ids.Group, r *Replica) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.running, g)
	if r != nil {
		h.running[g] = r
	}
}

// setFailure records the failure of a group's replica, or nil.
func (h *Host) setFailure(g ids.Group, err error) {
	if err != nil {
		h.cfg.OnFailure(g, err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.failures, g)
	if err != nil {
		h.failures[g] = err
	}
}
