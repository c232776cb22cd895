package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/fabric"
	"dfs/internal/fabric/mux"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/fsstore"
	"dfs/internal/host/config"
	"dfs/internal/host/diagnostics"
	"dfs/internal/host/mount"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/linux/clock"
	"dfs/internal/linux/sched"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/internal/node/rebalance"
	"dfs/internal/node/replicas"
	"dfs/internal/streams/hub"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/registry"
	"dfs/shards/repair"
	"dfs/shards/router"
	"dfs/views"
)

// instance is one incarnation of a node. It wires the components together (this file) and drives
// their lifecycle (serve.go). Its fields do not change after open, except served.
type instance struct {
	cfg  Config
	opts Options
	log  *slog.Logger

	tolerated error // see replicas.Repairs
	isNew     bool  // the node started without a replica of any group but the root
	served    bool  // set by serve
	firstView sync.Once
	viewed    atomic.Pointer[[]views.Member] // the members of the root group's last view
	repairs   repair.Counters                // of all replicas

	evidence map[ids.Group]arbiter.Evidence // see examineReplicas

	data     *datadir.Dir
	journal  *os.File                // see fsstore.OpenJournal
	seen     *smallfile.LandmarkFile // of the router
	stored   *smallfile.LandmarkFile // of the replicas
	disks    *datadir.Disks
	clock    *clock.Clock
	roster   *datadir.Roster
	storage  *storage
	engine   *shards.Node   // of the root group
	root     *group.Replica // the same, with its index
	router   *router.Router
	registry *registry.Client
	store    *fsstore.Store
	hub      *hub.Hub
	fab      membership.Network
	mux      *mux.Mux       // shares fab among the groups and the router
	host     *replicas.Host // of the groups other than the root
	members  *membership.Manager
	clients  *clientBackend
	locks    *lockReaper
	mount    *nodeMount
	upgrader *upgrader
	api      *controlAPI

	placement *rebalance.Controller

	rootTasks func(context.Context) // runs the maintenance of the root group's replica

	background sync.WaitGroup // the components' goroutines, which cleanup waits for
	cleanup    cleanupStack
}

// open assembles the node without starting the engine. The caller must run n.cleanup even if it fails.
// stop is called when a control request asks for a shutdown.
func (n *instance) open(listener, metrics net.Listener, stop context.CancelFunc) (err error) {
	if listener != nil {
		n.cleanup.push("listener", func() error {
			if n.fab != nil {
				return nil // the fabric owns it now
			}
			return listener.Close()
		})
	}
	if metrics != nil {
		n.cleanup.push("metrics address", func() error {
			_ = metrics.Close() // the metrics server may have closed it
			return nil
		})
	}
	if n.cfg.Listen == "" && !datadir.IsDataDir(n.cfg.Data) {
		if err := membership.InitStandalone(n.cfg); err != nil {
			return err
		}
	}
	if n.data, err = datadir.Open(n.cfg); err != nil {
		return err
	}
	n.cleanup.push("data directory", n.data.Close)
	if n.journal, err = fsstore.OpenJournal(n.data.Path); err != nil {
		return err
	}
	n.cleanup.push("journal", n.journal.Close)
	n.log = n.log.With("node", n.cfg.ID)
	stored, err := n.data.LoadClock()
	if err != nil {
		return err
	}
	n.clock = clock.New(clock.Machine(n.opts.Clock), stored)
	n.mount = &nodeMount{cfg: hostConfig(n.cfg, n.log), host: n.opts.MountHost, announce: n.announceMount}
	n.mount.cover()
	if err := n.openMembership(); err != nil {
		return err
	}

	n.api = &controlAPI{
		cfg: n.cfg, program: n.opts.Program, clock: n.clock, clockRecorder: &clockRecorder{instance: n},
		started: n.clock.Time(), repairs: &n.repairs,
		data: n.data, members: n.members, mount: n.mount, log: n.log, gate: newRequestGate(),
		stop: stop, leaves: make(chan lifecycleRequest), reloads: make(chan lifecycleRequest),
	}
	n.api.diagnostics = diagnostics.Process{Config: n.cfg, Status: n.api.status, Log: n.opts.recent}
	n.members.ServeDiagnosis(n.api.diagnostics.Diagnose)
	server, err := control.Serve(n.data.Path, n.api.handler())
	if err != nil {
		return err
	}
	n.cleanup.push("control socket", server.Close)
	if metrics != nil {
		c := &collector{status: n.api.status, accounts: n.api.accounts, mount: n.mount.stats}
		n.cleanup.push("metrics", c.serve(metrics))
	}

	n.examineReplicas()
	survey, err := n.surveyDisks()
	if err != nil {
		return err
	}
	watching, stopWatching := context.WithCancel(context.Background())
	n.cleanup.push("disks", func() error {
		stopWatching()
		return nil
	})
	if n.disks, err = n.data.OpenDisks(watching, n.log); err != nil {
		return err
	}
	n.api.disks = n.disks
	if err := n.openLandmarks(); err != nil {
		return err
	}
	lastView, err := n.openRoot()
	if err != nil {
		return err
	}
	if n.alone() { // no peer can replace a replica
		if err := n.disks.CheckGroups(n.storage.Index); err != nil {
			n.engine.Close()
			return &groupError{err}
		}
	}
	n.isNew = len(n.disks.Groups()) == 0
	n.attachComponents(lastView)
	n.openReassembly(survey)
	if err := n.connect(listener); err != nil {
		return err
	}
	return n.serveStreams()
}

// openMembership loads the roster and the credentials, and recovers from a lost view state.
func (n *instance) openMembership() (err error) {
	n.roster, err = n.data.LoadRoster()
	if err != nil {
		return err
	}
	n.members, err = membership.New(n.cfg, n.data, n.roster, n.clock, n.log, &n.background)
	if err != nil {
		return err
	}
	return n.data.ResetLostViewState(n.roster, n.log)
}

// engineConfig returns the settings that the engines of all groups share.
func (n *instance) engineConfig() shards.Config {
	return shards.Config{
		Self:  views.Member{Node: n.cfg.ID},
		Relay: shards.Relay(n.cfg.Relay), KeepSlow: n.cfg.KeepSlow, Repairs: &n.repairs,
		CatchUp: time.Duration(n.cfg.CatchUp), MaxSkew: time.Duration(n.cfg.MaxSkew),
		Physical: n.clock.Now, OnAhead: n.clock.Reach, Monotonic: sched.SinceBoot, Logger: n.log,
		RepairTimeout: time.Duration(n.cfg.Soft), // the router's timeout does not cover a group that serves
	}
}

// openRoot recovers the replica of the root group from its log and its index. It returns the last
// installed view.
func (n *instance) openRoot() (_ views.View, err error) {
	c := n.engineConfig()
	machine := group.NewMachine(fsmachine.Machine{}, group.Root)
	machine.ValidateEntry = registry.Validate
	n.storage = &storage{data: n.data, disks: n.disks, log: n.log}
	n.cleanup.push("storage", n.storage.Close)
	if err := n.storage.open(&c, datadir.StorageConfig{Unreplicated: n.alone(), Damaged: n.tolerated != nil}); err != nil {
		return views.View{}, err
	}
	last := c.ViewState.View
	if len(last.Nodes) > 0 {
		n.roster.Adopt(last.Nodes)
	}
	if c.LogLost && n.alone() {
		return last, n.data.LogLostError(n.cfg.ID) // there is no peer to fetch it from
	}
	c.Machine = machine
	c.Nodes = n.roster.Configured()
	c.QuorumTimeout = time.Duration(n.cfg.Soft)
	c.NoOpenFiles = n.mount.heldOwner() == 0
	c.Recovered = n.evidence != nil
	c.OnView = n.onView
	c.OnNodes = n.members.OnConfigChanged
	c.Landmark = n.stored.Get(group.Root)
	c.OnLandmark = func(l landmark.Landmark) { n.stored.Note(group.Root, l) }
	if n.engine, err = shards.New(c); err != nil {
		return last, err
	}
	if n.tolerated != nil {
		n.engine.Rebuilder().Report(n.tolerated)
	}
	n.root = group.NewReplica(machine, n.engine, c.Index)
	n.cleanup.push("root group", func() error {
		n.root.Close()
		return nil
	})
	return last, nil
}

// openRouter creates the router and the registry on top of the root group.
func (n *instance) openRouter() {
	n.registry = registry.New(registry.NewStore(n.root, nil), nil)
	n.router = router.New(router.Config{
		Self: n.cfg.ID, Incarnation: n.data.Incarnation, MustClaim: true, Shards: n.data.Shards,
		Send: func(to ids.NodeID, msg *buffers.Ref) {
			n.mux.Messages().Send(to, msg.Bytes())
			n.mux.Messages().Flush()
			msg.Release()
		},
		OnFenced: n.onRouterStopped, Promised: n.data.Promised,
		Fences: registry.Fences{Client: n.registry}, Seen: n.seen.Set, GivenUp: n.registry.GivenUp,
		Query: fsstore.Query, Translator: new(fsstore.Translator),
		Timeout: time.Duration(n.cfg.Soft), Monotonic: sched.SinceBoot, Logger: n.log,
	})
	n.mux = mux.New(n.cfg.ID, n.data.Incarnation, n.engine.Events(), fabric.Events{
		Up: n.router.OnUp, Down: func(p ids.NodeID, _ error) { n.router.OnDown(p) }, Message: n.router.OnMessage,
	})
	n.engine.OnApply(func(_ ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) {
		if _, ok := group.PutKey(op); ok {
			n.registry.Notify()
		}
	})
}

// openHost creates the host of the other groups.
func (n *instance) openHost() {
	verifyBytes := int64(startVerifyBytes)
	if n.mount.isHeld() { // the applications are waiting
		verifyBytes = 0
	}
	n.host = replicas.New(replicas.Config{
		Self: n.cfg.ID, Store: replicas.OnDisk(n.disks, verifyBytes), Abandoned: rebalance.Abandoned,
		Mux: n.mux, Registry: n.registry, Logger: n.log, Engine: n.engineConfig(),
		Removed: func(node ids.NodeID) bool { return !slices.Contains(n.engine.Members(), node) },
		Mark:    n.placement.Mark, Revive: n.placement.Revive, AwaitLayout: n.placement.AwaitLayout,
		Application: fsmachine.Machine{}, Address: n.roster.Address, Attach: n.router.Attach, Detach: n.router.Detach,
		Alone: n.alone, OnFailure: n.onReplicaFailure, Stored: n.stored.Set,
		OnRolledBack: func(err error) { n.engine.Abandon(&groupError{err}) },
		OnUnreliable: func(err error) { n.engine.Abandon(&fencedError{err}) },
	})
	n.host.OnStart(func(r *replicas.Replica) func(context.Context) {
		if r.Storage.LogLost {
			n.onReplicaFailure(r.ID, r.Dir.LogLostError(n.cfg.ID))
		}
		return func(ctx context.Context) { n.api.tend(ctx, localReplica{r.Engine, r.Storage, r.Dir, r.Logger}) }
	})
	n.api.host = n.host
}

// onReplicaFailure stops a node without peers; see groupError. It goes on if a further disk is full, because
// the replica can then move to another one.
func (n *instance) onReplicaFailure(g ids.Group, err error) {
	if dir := n.disks.GroupDir(g); n.alone() && (dir.InDataDir() || !datadir.IsNoSpace(err)) {
		n.engine.Abandon(&groupError{n.withCorruptionHint(err, &dir.Dir)})
	}
}

// openStore creates the mount's access to the groups.
func (n *instance) openStore() {
	incarnation := cmp.Or(n.mount.heldOwner(), n.data.Incarnation)
	c := &cluster{
		root: n.engine, router: n.router, registry: n.registry,
		lockGrace:  time.Duration(n.cfg.LockGrace),
		missingFor: n.locks.holders.missingFor, orphanGrace: min(orphanGracePeriod, time.Duration(n.cfg.CatchUp)),
		placement: n.placement,
	}
	n.openClients(c)
	n.store = fsstore.New(fsstore.Config{
		Router: n.router, Self: n.cfg.ID, Incarnation: incarnation, Shards: n.data.Shards,
		Clock: n.clock, Cluster: c, NoLeases: n.cfg.Leases == config.NoLeases, Logger: n.log,
		WriteBack: n.cfg.Leases == config.WriteBack, Journal: n.journal,
	})
	n.locks.store = n.store
	n.api.store = n.store
	n.mount.services = mount.Services{
		Identity: fmt.Sprintf("node %d of %q, created at %d", n.cfg.ID, n.cfg.Cluster, n.data.Created.UnixNano()),
		Store:    n.store, StoreErr: n.store.Err, Overview: n.api.overview,
		Watch: func(ctx context.Context, req mountcall.WatchRequest) (mountcall.WatchReply, error) {
			return n.api.watch(ctx, req, 0)
		},
	}
	n.store.Watch(n.locks.fenceIfRevoked)
}

// attachComponents creates the components that depend on the engine, and registers their callbacks.
func (n *instance) attachComponents(lastView views.View) {
	n.openRouter()
	n.openPlacement()
	n.openHost()
	n.members.Attach(n.root, n.registry)
	if n.opts.List != nil {
		n.members.ServeList(n.opts.List, n.placement)
	}

	n.locks = &lockReaper{
		self:       views.Member{Node: n.cfg.ID, Incarnation: n.data.Incarnation},
		engine:     n.engine,
		log:        n.log,
		background: &n.background,
		holders:    newLockHolders(lastView.Members, time.Duration(n.cfg.LockGrace)),
		awaitExit:  n.members.AwaitProcessExit,
		cancel:     func() {},
	}
	n.openStore()
	n.openTasks()
	n.openBackup()
	n.openHub()
	n.openFinalizer()

	n.upgrader = &upgrader{
		reload: n.opts.Reload, engine: n.engine, index: n.storage.Index, dir: n.data.Path,
		host: n.host, disks: n.disks,
	}
	n.api.storage = n.storage
	n.api.engine = n.engine
}

// connect creates the fabric, without starting it.
func (n *instance) connect(listener net.Listener) (err error) {
	if n.fab, err = n.members.Connect(listener, n.mux.Events()); err != nil {
		return err
	}
	n.mux.Attach(n.fab)
	n.cleanup.push("network", n.fab.Close)
	n.cleanup.push("background tasks", func() error {
		n.locks.cancel()
		n.store.Close()
		n.background.Wait()
		return nil
	})
	n.cleanup.push("requests", n.api.gate.close)
	return nil
}

// onView passes a newly installed view to the components. It runs on the event loop.
func (n *instance) onView(v views.View) {
	n.firstView.Do(func() { n.noteRecovery(v) })
	n.storage.onView(&n.background, n.engine.Verify)
	n.viewed.Store(&v.Members)
	n.members.OnView(v)
	n.registry.Notify()
	n.placement.OnView(v)
	n.locks.onView(v)
	n.clients.onView(v)
	n.hub.OnView(v)
}

// alone reports whether this node knows no peers.
func (n *instance) alone() bool { return n.roster == nil || len(n.roster.Others()) == 0 }
