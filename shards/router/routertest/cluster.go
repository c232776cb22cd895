package routertest

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/router"
	"dfs/versionlog"
	"dfs/views"
)

// Config describes a Cluster.
type Config struct {
	App    group.Application
	Shards int
	Groups int                         // they are numbered from group.First
	Skew   map[ids.Group]time.Duration // added to the clock of a group
	Router router.Config               // template for all routers
	// Node returns the node that has the replica of a group. By default, group g is on node g.
	Node func(ids.Group) ids.NodeID
	// AdjustRouter and AdjustEngine, if set, may change the configuration of each router and engine.
	AdjustRouter func(*router.Config)
	AdjustEngine func(*shards.Config)
	// RingBytes is the size of the rings; default 8 MiB, which is too small for shards.MaxData.
	RingBytes int
	// Disk, if set, is shards.Config.Disk for all replicas.
	Disk func() shards.Disk
	// OnStart, if set, is called before the engine of a replica starts, with its node's router.
	OnStart func(*router.Router, *group.Replica, *versionlog.Log)
}

// A Cluster is a set of routers and groups. The test's cleanup stops it.
type Cluster struct {
	t      testing.TB
	cfg    Config
	fences fences
	step   atomic.Int64 // see StepClocks

	mu       sync.Mutex
	routers  map[ids.NodeID]*router.Router
	links    map[[2]ids.NodeID]*link
	replicas map[ids.Group]*replica
	routes   router.Routes
	lastMove uint64
}

type replica struct {
	*group.Replica
	dir         *nvmtest.CrashableDir
	kv          *index.Mem
	state       views.PersistentState
	incarnation uint32
	stop        func()
}

// New starts a cluster in which group.First owns everything.
func New(t testing.TB, cfg Config) *Cluster {
	if _, measures := t.(*testing.B); !measures {
		buffers.Poison()
	}
	c := &Cluster{t: t, cfg: cfg, routers: map[ids.NodeID]*router.Router{}, links: map[[2]ids.NodeID]*link{}}
	if cfg.Router.Fences == nil {
		c.cfg.Router.Fences = &c.fences
	}
	if cfg.Node == nil {
		c.cfg.Node = func(g ids.Group) ids.NodeID { return ids.NodeID(g) }
	}
	c.replicas = map[ids.Group]*replica{}
	c.routes = router.Routes{
		Owner: slices.Repeat([]ids.Group{group.First}, cfg.Shards+1), Nodes: map[ids.Group][]ids.NodeID{},
	}
	for g := group.First; int(g) <= cfg.Groups; g++ {
		c.routes.Nodes[g] = []ids.NodeID{c.cfg.Node(g)}
		c.replicas[g] = &replica{dir: nvmtest.NewCrashableDir(), kv: index.NewMem()}
	}
	for g := group.First; int(g) <= cfg.Groups; g++ {
		c.start(g)
	}
	t.Cleanup(func() {
		for _, r := range c.replicas {
			r.stop()
		}
	})
	return c
}

// Router returns the router of a node, which it creates and connects if necessary.
func (c *Cluster) Router(node ids.NodeID) *router.Router {
	c.mu.Lock()
	r := c.routers[node]
	others := slices.Collect(maps.Keys(c.routers))
	if r != nil {
		c.mu.Unlock()
		return r
	}
	cfg := c.cfg.Router
	cfg.Self = node
	cfg.Incarnation = 2
	cfg.Shards = c.cfg.Shards
	cfg.Send = func(to ids.NodeID, msg *buffers.Ref) { c.link(node, to).send(msg) }
	if c.cfg.AdjustRouter != nil {
		c.cfg.AdjustRouter(&cfg)
	}
	r = router.New(cfg)
	r.SetRoutes(c.routes)
	c.routers[node] = r
	c.mu.Unlock()
	go r.Run(context.Background()) // until Close, because the cleanups of a test may need the router
	c.t.Cleanup(r.Close)
	for _, other := range others {
		r.OnUp(other)
		c.Router(other).OnUp(node)
	}
	return r
}

// AddGateway makes a second node serve the replica of a group, as another member would. Only that node then hears
// of the replica's changes.
func (c *Cluster) AddGateway(g ids.Group, node ids.NodeID) {
	c.Router(node).Attach(c.Replica(g))
	c.changeRoutes(func() {
		c.routes.Nodes = maps.Clone(c.routes.Nodes)
		c.routes.Nodes[g] = []ids.NodeID{c.cfg.Node(g), node}
	})
}

// Replica returns the replica of a group.
func (c *Cluster) Replica(g ids.Group) *group.Replica { return c.replicas[g].Replica }

// start runs the replica of a group on its log.
func (c *Cluster) start(g ids.Group) {
	r := c.replicas[g]
	node := c.cfg.Node(g)
	log, err := versionlog.Open(versionlog.Config{Dir: r.dir, SegmentSize: 4 << 20, Unreplicated: true})
	if err != nil {
		c.t.Fatal(err)
	}
	r.incarnation++
	machine := group.NewMachine(c.cfg.App, g)
	x := index.New(r.kv, index.Config{})
	var engine *shards.Node
	var running sync.WaitGroup
	cfg := shards.Config{
		Machine: machine, Shards: c.cfg.Shards, Imports: true, Log: log, Index: x, Disk: c.cfg.Disk,
		RingBytes: cmp.Or(c.cfg.RingBytes, 8<<20),
		Self:      views.Member{Node: node, Incarnation: r.incarnation}, Nodes: []views.Peer{{Node: node}},
		ViewState: r.state, SaveState: func(s views.PersistentState) error {
			r.state = s
			return nil
		},
		SyncAfter: time.Hour, // only on request, so that tests can lose the tail
		Physical: func() hlc.Timestamp {
			return hlc.FromTime(time.Now().Add(c.cfg.Skew[g] + time.Duration(c.step.Load())))
		},
		// The engine's own thread for syncs waits in a system call, which would stop the clock of synctest.
		Sync: func() { running.Go(func() { engine.Synced(log.Sync()) }) },
	}
	if c.cfg.AdjustEngine != nil {
		c.cfg.AdjustEngine(&cfg)
	}
	engine, err = shards.New(cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	r.Replica = group.NewReplica(machine, engine, x)
	c.Router(node).Attach(r.Replica)
	if c.cfg.OnStart != nil {
		c.cfg.OnStart(c.Router(node), r.Replica, log)
	}
	engine.Start(noFabric{})
	ctx, cancel := context.WithCancel(context.Background())
	running.Go(func() { _ = engine.Run(ctx) })
	r.stop = func() {
		cancel()
		running.Wait()
		c.Router(node).Detach(r.Replica)
		r.Close()
	}
}

// Dir returns the directory of a group's log.
func (c *Cluster) Dir(g ids.Group) *nvmtest.CrashableDir { return c.replicas[g].dir }

// Calm makes a group durable. What the group logs afterwards is not durable until somebody asks for a sync.
//
// For 20 ms after a sync, an engine expects the next request, and syncs every operation at once. The opening
// of a session is such a sync. In virtual time those 20 ms last until the test sleeps, so without Calm a
// PowerCycle may find nothing to lose.
func (c *Cluster) Calm(g ids.Group) {
	c.t.Helper()
	if err := c.Replica(g).Engine.Sync(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
	time.Sleep(30 * time.Millisecond)
}

// StepClocks sets the clocks of all groups forward, or back if d is negative.
func (c *Cluster) StepClocks(d time.Duration) { c.step.Add(int64(d)) }

// LoseTail is PowerCycle for a test of a loss. It fails the test if the group's last operation survives.
func (c *Cluster) LoseTail(g ids.Group) {
	c.t.Helper()
	old := c.Replica(g).Engine
	c.PowerCycle(g)
	last := old.Progress().Version
	if _, err := c.Replica(g).Engine.TimeOf(last); errs.KindOf(err) != errs.NotFound {
		c.t.Fatalf("group %d has not lost version %v in the power cut (error: %v); see Calm", g, last, err)
	}
}

// PowerCycle restarts a group without what it has not synced. See also Calm and LoseTail.
func (c *Cluster) PowerCycle(g ids.Group) {
	c.replicas[g].stop()
	c.replicas[g].dir = c.replicas[g].dir.Crash(rand.New(nvmtest.DurableOnly{}))
	c.replicas[g].kv = index.NewMem()
	c.start(g)
}

// Restart restarts a group with its index, so that it does not replay its log.
func (c *Cluster) Restart(g ids.Group) {
	c.replicas[g].stop()
	if err := c.replicas[g].Index.Flush(); err != nil {
		c.t.Fatal(err)
	}
	c.start(g)
}

// Move moves subgroups, which must all have one owner, updates the routes and drops the old copy.
func (c *Cluster) Move(to ids.Group, subs ...ids.Subgroup) {
	c.t.Helper()
	c.lastMove++
	ctx := c.t.Context()
	m := move.Spec{ID: c.lastMove, From: c.routes.Owner[subs[0]], To: to, Shards: subs}
	r := move.Mover{Router: c.Router(c.cfg.Node(m.From))}
	source := c.Replica(m.From)
	if err := r.Move(ctx, source, m, func(int64) {}, func(context.Context) error { return nil }); err != nil {
		c.t.Fatal(err)
	}
	owner := slices.Clone(c.routes.Owner)
	for _, sub := range subs {
		owner[sub] = to
	}
	c.SetOwners(owner)
	if err := r.Activate(ctx, m); err != nil {
		c.t.Fatal(err)
	}
	for _, sub := range subs {
		if err := r.Discard(ctx, source, sub, m.ID); err != nil {
			c.t.Fatal(err)
		}
	}
}

// SetOwners tells all routers which group owns each subgroup.
func (c *Cluster) SetOwners(owner []ids.Group) {
	c.changeRoutes(func() { c.routes.Owner = owner })
}

// SetBorn tells all routers when history begins.
func (c *Cluster) SetBorn(at hlc.Timestamp) {
	c.changeRoutes(func() { c.routes.Born = at })
}

func (c *Cluster) changeRoutes(change func()) {
	c.mu.Lock()
	change()
	routers := slices.Collect(maps.Values(c.routers))
	c.mu.Unlock()
	for _, r := range routers {
		r.SetRoutes(c.routes)
	}
}

// noFabric is the fabric of a group with one member.
type noFabric struct{ fabric.Fabric }

func (noFabric) Register(fabric.RegionID, []byte) {}
func (noFabric) Deregister(fabric.RegionID)       {}
func (noFabric) Source([]byte) func()             { return func() {} }
func (noFabric) Flush()                           {}
