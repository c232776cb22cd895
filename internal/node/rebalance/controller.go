package rebalance

import (
	"context"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/shards/router"
	"dfs/views"
)

const (
	tickPeriod     = 250 * time.Millisecond // of checks that no event triggers, such as for full disks
	quietPeriod    = time.Second            // the same while State.quiet holds
	spacePeriod    = time.Second            // least interval between notifications of a change in free space
	publishPeriod  = 2 * time.Second        // least interval between updates of the node's record
	measureTimeout = time.Second
)

// A Local is a replica on this node.
type Local struct {
	*group.Replica
	LogBytes int64 // disk space of the log
	Saved    int64 // see versionlog.Log.Saved
	Logged   int64 // bytes ever appended to the log
}

// used returns the size of the log without the space that it has allocated ahead.
func (l Local) used() int64 { return min(l.LogBytes, l.Logged) }

// Config configures a Controller. The fields up to Logger are required.
type Config struct {
	Settings
	Root      *shards.Node
	Registry  *registry.Client
	Router    *router.Router
	Locals    func() []Local      // the running replicas, including that of the root group
	Disks     func() []DiskRecord // of this node, without their capacity
	Clock     func() time.Time
	Monotonic func() time.Duration
	Logger    *slog.Logger

	// Report returns what the node publishes about its health. It must not block.
	Report func() Report

	// Recovered says that the node starts after a forced recovery. The owner must then call Reconcile.
	Recovered bool
	// Evidence is what the node's replicas have known since that recovery. Unless it is nil, Run amends the records of the
	// groups with it, and the owner must call AwaitRecords before it starts a replica. Report is then required.
	Evidence map[ids.Group]arbiter.Evidence

	// A simulator sets these.
	Scheduler   *tasks.Scheduler
	ImportBytes int     // see move.Mover
	Planner     Planner // default placement.Plan
}

// A Controller runs the placement of one node. It is safe for concurrent use.
type Controller struct {
	moves     move.Mover
	cfg       Config
	viewed    chan struct{} // wakes the loop that feeds the router; capacity 1
	replan    chan struct{} // the same for the loop that plans
	namespace atomic.Pointer[[]ids.Subgroup]
	preferred atomic.Pointer[[]ids.Subgroup]
	capacity  atomic.Pointer[shards.Capacity]
	roomy     atomic.Pointer[[][]ids.Subgroup]
	mover     mover
	measuring sync.Map // has each *group.Replica that measureSoon is reading

	testified  atomic.Bool   // the registry has this node's Config.Evidence
	amended    atomic.Bool   // and that of all nodes; see AwaitRecords
	reconciled chan struct{} // closed once the node may act on the layout; see Reconcile
	awaited    atomic.Uint32 // see RecoveryWait

	routing sync.Mutex    // keeps older routes from replacing newer ones
	routes  router.Routes // the last that the router got; guarded by routing

	watched time.Duration // the time of the last state that watchWaits got

	mu       sync.Mutex
	state    State
	decoded  <-chan struct{} // identifies the snapshot from which state.Records came
	latest   placement.Map
	changed  chan struct{}
	notified time.Duration // when changed was last replaced
	stale    bool          // latest has changed since then

	publishing bool         // a call of publish is under way
	published  tasks.Signal // that call has ended
}

// New returns a controller and registers its handler with the router.
func New(cfg Config) *Controller {
	if cfg.Planner == nil {
		cfg.Planner = placement.Plan
	}
	c := &Controller{
		cfg: cfg, viewed: make(chan struct{}, 1), replan: make(chan struct{}, 1),
		state: State{Settings: cfg.Settings}, changed: make(chan struct{}), reconciled: make(chan struct{}),
	}
	c.testified.Store(cfg.Evidence == nil)
	c.amended.Store(cfg.Evidence == nil)
	if !cfg.Recovered {
		close(c.reconciled)
	}
	c.moves = move.Mover{Router: cfg.Router, ImportBytes: cfg.ImportBytes, Scheduler: cfg.Scheduler}
	c.mover = mover{
		c: c, running: tasks.Group{Scheduler: cfg.Scheduler},
		jobs: map[uint64]*job{}, failed: map[uint64]string{}, weighed: map[ids.Subgroup]weight{},
	}
	statusMethod.Handle(cfg.Router, c.serveStatus)
	inventoryMethod.Handle(cfg.Router, c.serveInventory)
	return c
}

// OnView reports a view of the root group. It does not block.
func (c *Controller) OnView(v views.View) {
	c.mu.Lock()
	c.state.Monotonic = c.cfg.Monotonic()
	c.state.SetView(v)
	c.mu.Unlock()
	for _, wake := range []chan struct{}{c.viewed, c.replan} {
		tasks.Poke(wake)
	}
}

// current returns the present state. ok is false until the registry is loaded and there is a view.
func (c *Controller) current() (s *State, ok bool) {
	c.mu.Lock()
	snapshot, changed := c.cfg.Registry.Snapshot()
	state := c.state
	decoded := c.decoded
	c.mu.Unlock()
	if changed != decoded { // outside the lock, which the event loop takes
		state.setRecords(Decode(snapshot, state.Self), c.cfg.Monotonic())
		c.mu.Lock()
		c.state.Records = state.Records
		c.state.groupSince = state.groupSince
		c.decoded = changed
		c.mu.Unlock()
	}
	state.Now = hlc.FromTime(c.cfg.Clock())
	state.Monotonic = c.cfg.Monotonic()
	state.Disks = map[placement.DiskID]shards.Disk{}
	for node, d := range c.cfg.Root.Disks().Reports() {
		state.Disks[placement.DiskID{Node: node}] = d
		for number, d := range c.cfg.Root.Disks().OtherDisks(node) {
			state.Disks[placement.DiskID{Node: node, Number: number}] = d
		}
	}
	state.Born = c.cfg.Root.Born()
	state.Unreconciled = !tasks.Closed(c.reconciled)
	return &state, snapshot != nil && state.view.ID != 0
}

// Run feeds the router, publishes the node's record, plans and moves shards until ctx ends.
func (c *Controller) Run(ctx context.Context) {
	loops := tasks.Group{Scheduler: c.cfg.Scheduler}
	loops.Go(func() {
		c.loop(ctx, c.viewed, func(s *State) {
			c.route()
			c.watchWaits(s)
		})
	})
	loops.Go(func() { c.loop(ctx, nil, func(s *State) { c.mover.reconcile(ctx, s.Tasks()) }) })
	c.amendRecords(ctx)
	var published time.Duration
	c.loop(ctx, c.replan, func(s *State) {
		c.warn(ctx, "restore the count of skipped fences", c.restoreSkips(ctx, s))
		if _, exists := s.Nodes[s.Self]; s.view.Configured(s.Self) && (!exists || s.Monotonic-published >= publishPeriod) {
			published = s.Monotonic
			c.warn(ctx, "publish the node's record", c.publish(ctx))
		}
		c.warn(ctx, "update the layout", c.plan(ctx, s))
	})
	loops.Wait()
	c.mover.running.Wait()
}

// loop calls step after each change of the registry, each signal on wake and each tick.
func (c *Controller) loop(ctx context.Context, wake <-chan struct{}, step func(*State)) {
	for ctx.Err() == nil {
		_, changed := c.cfg.Registry.Snapshot()
		period := tickPeriod
		if s, ok := c.current(); ok {
			step(s)
			if s.quiet() {
				period = quietPeriod
			}
		}
		c.cfg.Scheduler.Select(ctx, c.cfg.Scheduler.Aligned(period), changed, wake, nil)
	}
}

func (c *Controller) warn(ctx context.Context, action string, err error) {
	if err != nil && ctx.Err() == nil {
		c.cfg.Logger.Warn("failed to "+action+"; retrying", "err", err)
	}
}

// RefreshRoutes gives the router routes that include every completed change of the registry.
func (c *Controller) RefreshRoutes(ctx context.Context) error {
	if _, err := c.cfg.Registry.Refresh(ctx); err != nil {
		return err
	}
	c.route()
	return nil
}

// route brings the map and the router up to date.
func (c *Controller) route() {
	c.routing.Lock()
	defer c.routing.Unlock()
	s, ok := c.current()
	if !ok {
		return
	}
	m := s.Map()
	routes := RoutesOf(m)
	routes.Fenced = s.Fenced
	rerouted := !reflect.DeepEqual(routes, c.routes)
	if rerouted {
		c.routes = routes
		c.cfg.Router.SetRoutes(routes)
	}
	c.namespace.Store(new(m.NamespaceShards()))
	preferred := m.Preferred(s.Self, c.PreferredShards())
	c.preferred.Store(&preferred)
	c.roomy.Store(new(m.Roomy()))
	c.capacity.Store(new(shards.Capacity(m.Space())))

	c.mu.Lock()
	defer c.mu.Unlock()
	c.stale = c.stale || !reflect.DeepEqual(m.Disks, c.latest.Disks) || !slices.Equal(m.Closed, c.latest.Closed)
	c.latest = m
	if rerouted || c.stale && s.Monotonic-c.notified >= spacePeriod {
		close(c.changed)
		c.changed = make(chan struct{})
		c.notified = s.Monotonic
		c.stale = false
	}
}

// RoutesOf returns the routes of a map, without Fenced.
func RoutesOf(m placement.Map) router.Routes {
	return router.Routes{Owner: m.Owner, Nodes: m.Nodes, Full: m.Full(), Born: m.Born, Undone: m.Undone}
}

// Map returns the latest map, which has no Owner before the node is in a view, and a channel that
// is closed when the routes change, or within a second when the free space does.
func (c *Controller) Map() (placement.Map, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.latest, c.changed
}

// Capacity returns the space of the cluster. It does not block.
func (c *Controller) Capacity() shards.Capacity {
	if p := c.capacity.Load(); p != nil {
		return *p
	}
	return shards.Capacity{}
}

// NamespaceShards is placement.Map.NamespaceShards of the latest map. The caller must not modify
// the result.
func (c *Controller) NamespaceShards() []ids.Subgroup {
	if p := c.namespace.Load(); p != nil {
		return *p
	}
	return nil
}

// PreferredShards returns the data shards for this node's new files, or nil if any will do. The
// caller must not modify them.
func (c *Controller) PreferredShards() []ids.Subgroup {
	if p := c.preferred.Load(); p != nil {
		return *p
	}
	return nil
}

// RoomyShards returns the data shards for the bytes of large files; see placement.Map.Roomy. The
// caller must not modify them.
func (c *Controller) RoomyShards() [][]ids.Subgroup {
	if p := c.roomy.Load(); p != nil {
		return *p
	}
	return nil
}

// publish updates the node's record if it has changed significantly. Calls take turns, because a slow one
// would otherwise replace the record with what it has measured earlier.
func (c *Controller) publish(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.cfg.Scheduler.Until(ctx, &c.mu, &c.published, func() bool { return !c.publishing })
	if err == nil {
		c.publishing = true
		tasks.Unlocked(&c.mu, func() { err = c.updateRecord(ctx) })
		c.publishing = false
		c.published.Broadcast()
	}
	return err
}

// updateRecord does the work of publish.
func (c *Controller) updateRecord(ctx context.Context) error {
	if !c.testified.Load() { // the others take a new record for the sign of that
		return errs.New(errs.Unavailable, "the node has not begun its recovery yet")
	}
	s, _ := c.current()
	now := NodeRecord{
		Zone: s.Zone, Machine: s.Machine, Disks: c.cfg.Disks(), Sizes: map[ids.Subgroup]int64{},
		Stored: map[ids.Group]int64{}, Saved: map[ids.Group]int64{}, Stale: map[ids.Group]hlc.Timestamp{},
		Report: c.report(s),
	}
	used := map[ids.Group]int64{}
	for _, l := range c.cfg.Locals() {
		used[l.ID] = l.used()
		if l.ID != group.Root && s.Leads(l.ID) {
			maps.Copy(now.Sizes, c.measureSoon(ctx, l, s))
			now.Stored[l.ID] = l.used()
			now.Saved[l.ID] = l.Saved
		}
		// How far a replacement has come says nothing about the original, from which the group would continue.
		replaces := slices.ContainsFunc(now.Disks, func(d DiskRecord) bool { return slices.Contains(d.Replaced, l.ID) })
		if current := s.Groups[l.ID].Members; len(current) > 0 && !slices.ContainsFunc(current, s.runs(l.ID)) && !replaces {
			now.Stale[l.ID] = l.Engine.Progress().Time
		}
	}
	if !s.measured(s.Self, now.Disks) { // the next heartbeat brings the rest
		return nil
	}
	for i := range now.Disks {
		d := &now.Disks[i]
		d.Capacity = s.Disks[placement.DiskID{Node: s.Self, Number: d.Number}].Available
		if d.Number == 0 {
			d.Capacity += used[group.Root]
		}
		for _, g := range d.Groups {
			bytes, runs := used[g]
			d.Capacity += bytes
			d.Unmeasured = d.Unmeasured || !runs
		}
	}
	c.mover.report(s, &now)
	old, exists := s.Nodes[s.Self]
	now, changed := old.update(now)
	if exists && !changed {
		return nil
	}
	return registry.Update(ctx, c.cfg.Registry, NodeKey(s.Self), func(*NodeRecord) (*NodeRecord, error) {
		return &now, nil
	})
}

// measureSoon is measure, or returns the published sizes if the replica's disk does not answer. The caller must
// go on to report just that.
func (c *Controller) measureSoon(ctx context.Context, l Local, s *State) map[ids.Subgroup]int64 {
	var sizes map[ids.Subgroup]int64
	done := make(chan struct{})
	if _, blocked := c.measuring.LoadOrStore(l.Replica, true); !blocked {
		c.cfg.Scheduler.Go(func() {
			sizes = measure(l, s)
			c.measuring.Delete(l.Replica)
			close(done)
		})
		c.cfg.Scheduler.Select(ctx, measureTimeout, done, nil, nil)
	}
	if tasks.Closed(done) {
		return sizes
	}
	published := maps.Clone(s.Nodes[s.Self].Sizes)
	maps.DeleteFunc(published, func(sub ids.Subgroup, _ int64) bool { return s.Layout.OwnerOf(sub) != l.ID })
	return published
}

// measure estimates the sizes of the subgroups that a replica owns.
func measure(l Local, s *State) map[ids.Subgroup]int64 {
	if !l.Acquire() {
		return nil
	}
	defer l.Release()
	current := map[ids.Subgroup]int64{}
	for sub := range ids.Subgroup(s.Shards + 1) {
		switch {
		case s.Layout.OwnerOf(sub) != l.ID:
		case sub == ids.Namespace:
			current[sub] = 0
		default:
			rows := l.Index.At(sub, hlc.Latest)
			current[sub] = contents.Usage(rows) + streams.Usage(rows)
		}
	}
	if s.hasGarbage(l.ID) {
		return estimateSizes(current, 0)
	}
	return estimateSizes(current, l.used()+l.Saved)
}

// plan stores the next layout and deletes obsolete records.
func (c *Controller) plan(ctx context.Context, s *State) error {
	for _, key := range s.Obsolete() {
		if err := registry.Update(ctx, c.cfg.Registry, key, func(*any) (*any, error) { return nil, nil }); err != nil {
			return err
		}
	}
	if reflect.DeepEqual(s.nextLayout(c.cfg.Planner), s.Layout) {
		return nil
	}
	var before, after placement.Layout
	err := c.updateLayout(ctx, func(l *placement.Layout) error {
		s, _ := c.current() // at least as recent as l
		s.Layout = *l
		*l = s.nextLayout(c.cfg.Planner)
		after = *l
		before = s.Layout
		return nil
	})
	for _, g := range after.Groups {
		if old, _ := before.Group(g.ID); err == nil && (!slices.Equal(old.Nodes, g.Nodes) || old.Retired != g.Retired) {
			c.cfg.Logger.Info("planned a group", "group", g.ID, "replicas", g.Nodes, "retired", g.Retired)
		}
	}
	return err
}

// updateLayout changes the layout atomically. fn may be called several times.
func (c *Controller) updateLayout(ctx context.Context, fn func(*placement.Layout) error) error {
	return registry.Update(ctx, c.cfg.Registry, placement.LayoutKey,
		func(l *placement.Layout) (*placement.Layout, error) {
			if l == nil {
				l = new(placement.Layout)
			}
			return l, fn(l)
		})
}
