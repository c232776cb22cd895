package node

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fabric"
	"dfs/internal/fabric/mux"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/fsstore"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/linux/clock"
	"dfs/internal/linux/sched"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/internal/node/rebalance"
	"dfs/internal/node/replicas"
	"dfs/internal/streams/hub"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/registry"
	"dfs/shards/router"
	"dfs/views"
)

// instance is one incarnation of a node. It wires the components together (this file) and drives
// their lifecycle (serve.go). Its fields do not change after open, except served.
type instance struct {
	cfg  Config
	opts Options
	log  *slog.Logger

	tolerated error // see rootRepairs
	served    bool  // set by serve
	firstView sync.Once

	data     *datadir.Dir
	clock    *clock.Clock
	roster   *datadir.Roster
	storage  *storage
	engine   *shards.Node   // of the root group
	root     *group.Replica // the same, for the router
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
	mounter  *mounter
	upgrader *upgrader
	api      *controlAPI

	placement *rebalance.Controller

	rootTasks func(context.Context) // runs the maintenance of the root group's replica

	background sync.WaitGroup // the components' goroutines, which cleanup waits for
	cleanup    cleanupStack
}

// open assembles the node without starting the engine. On failure it closes everything that it
// opened. stop is called when a control request asks for a shutdown.
func (n *instance) open(listener, metrics net.Listener, stop context.CancelFunc) (err error) {
	defer func() {
		if err != nil {
			if closeErr := n.cleanup.run(); closeErr != nil {
				n.log.Warn("cleanup failed", "err", closeErr) // usually has the same cause as err
			}
			err = datadir.WithDiskHint(err, n.cfg.Data)
		}
	}()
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
	if n.data, err = datadir.Open(n.cfg); err != nil {
		return err
	}
	n.cleanup.push("data directory", n.data.Close)
	n.log = n.log.With("node", n.cfg.ID)
	stored, lost := n.data.LoadClock()
	if lost != nil {
		n.log.Warn("the state of the clock is lost; believing the system clock", "err", lost)
	}
	n.clock = clock.New(clock.Machine(n.opts.Clock), stored)
	n.mounter = &mounter{cfg: n.cfg, data: n.data, log: n.log, watchdog: n.opts.Watchdog, previous: n.opts.UpgradeState}
	if err := n.mounter.cover(); err != nil {
		return err
	}
	if err := n.openMembership(); err != nil {
		return err
	}

	n.api = &controlAPI{
		cfg: n.cfg, program: n.opts.Program, clock: n.clock, clockKeeper: &clockKeeper{instance: n},
		started: n.clock.Time(),
		data:    n.data, members: n.members, log: n.log, gate: newRequestGate(),
		stop: stop, leaves: make(chan lifecycleRequest), reloads: make(chan lifecycleRequest),
	}
	n.mounter.overview, n.mounter.watch = n.api.overview, n.api.watch
	server, err := control.Serve(n.data.Path, n.api.handler())
	if err != nil {
		return err
	}
	n.cleanup.push("control socket", server.Close)
	if metrics != nil {
		n.cleanup.push("metrics", serveMetrics(metrics, &collector{status: n.api.status, requests: n.mounter.requests}))
	}

	n.storage = &storage{data: n.data, log: n.log}
	sc := datadir.StorageConfig{Unreplicated: n.alone()}
	if n.tolerated != nil {
		sc.Store.Damaged, sc.Index.Damaged = true, true
	} else if !n.opts.UpgradeState.blocksCalls() {
		sc.VerifyBytes = startVerifyBytes
	}
	if err := n.storage.open(sc, &n.cleanup, func() bool { return n.mounter.inUse }); err != nil {
		return err
	}
	lastView, err := n.openEngine()
	if err != nil {
		return err
	}
	if n.tolerated != nil {
		n.engine.ReportDamage(n.tolerated)
	}
	n.attachComponents(lastView)
	if err := n.connect(listener); err != nil {
		return err
	}
	return n.serveStreams()
}

// openMembership loads the roster and the credentials, and recovers from a lost view state.
func (n *instance) openMembership() (err error) {
	if err := n.data.DropDamagedRoster(n.log); err != nil {
		return err
	}
	n.roster, err = n.data.LoadRoster(n.cfg.PeerAddresses())
	if err != nil {
		return err
	}
	n.members, err = membership.New(n.cfg, n.data, n.roster, n.clock, n.log, &n.background)
	if err != nil {
		return err
	}
	return n.data.ResetLostViewState(n.roster, n.log)
}

// openEngine recovers the engine from the log and the index. It returns the last installed view.
func (n *instance) openEngine() (_ views.View, err error) {
	files := &n.storage.root
	durable := files.ViewState
	if len(durable.View.Nodes) > 0 {
		n.roster.Adopt(durable.View.Nodes)
	}
	if n.storage.logLost && n.alone() {
		return views.View{}, n.data.LogLostError(n.cfg.ID) // there is no peer to fetch it from
	}
	machine := group.NewMachine(fsmachine.Machine{}, group.Root)
	n.engine, err = shards.New(shards.Config{
		Machine:       machine,
		Self:          views.Member{Node: n.cfg.ID, Incarnation: n.data.Incarnation},
		Nodes:         n.roster.Configured(),
		Join:          n.data.Identity.Joins(),
		Shards:        n.data.Shards,
		Replicas:      n.data.Replicas,
		Relay:         shards.Relay(n.cfg.Relay),
		KeepSlow:      n.cfg.KeepSlow,
		CatchUp:       time.Duration(n.cfg.CatchUp),
		MaxSkew:       time.Duration(n.cfg.MaxSkew),
		QuorumTimeout: time.Duration(n.cfg.Soft),

		Log:         n.storage.vlog,
		Index:       n.storage.index,
		ViewState:   durable,
		Floor:       files.SavedFloor,
		LogLost:     n.storage.logLost,
		NoOpenFiles: !n.opts.UpgradeState.hasMount(),

		NewTransferTarget: n.data.BeginTransfer,
		DeferRebuild:      true,
		Checkpoint:        n.storage.checkpoint,
		SaveState:         files.View.Save,
		SaveFloor:         files.Floor.Save,
		Disk:              n.storage.space.Disk,
		OnView:            n.onView,
		OnNodes:           n.members.OnConfigChanged,

		Physical:  n.clock.Now,
		OnAhead:   n.clock.Reach,
		Monotonic: sched.SinceBoot,
		Logger:    n.log,
	})
	if err == nil {
		n.root = group.NewReplica(machine, n.engine, n.storage.index)
	}
	return durable.View, err
}

// openRouter creates the router and the registry on top of the root group.
func (n *instance) openRouter() {
	n.registry = registry.New(registry.NewStore(n.root, nil), nil)
	n.router = router.New(router.Config{
		Self: n.cfg.ID, Incarnation: n.data.Incarnation, Shards: n.data.Shards, Lease: router.DefaultLease,
		Send: func(to ids.NodeID, msg []byte) {
			n.mux.Messages().Send(to, msg)
			n.mux.Messages().Flush()
		},
		OnFenced: func(err error) { n.engine.Abandon(&fencedError{err}) },
		Fences:   registry.Fences{Client: n.registry},
		Query:    fsstore.Query, Timeout: time.Duration(n.cfg.Soft), Monotonic: sched.SinceBoot, Logger: n.log,
	})
	n.mux = mux.New(n.cfg.ID, n.data.Incarnation, n.engine.Events(), fabric.Events{
		Up: n.router.OnUp, Down: func(p ids.NodeID, _ error) { n.router.OnDown(p) }, Message: n.router.OnMessage,
	})
	n.router.Attach(n.root)
	n.cleanup.push("root group", func() error {
		if !n.mounter.inUse {
			n.root.Close()
		}
		return nil
	})
	n.engine.OnApply(func(_ ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) {
		if group.IsPut(op) {
			n.registry.Notify()
		}
	})
}

// openHost creates the host of the other groups, whose engines are configured like the root's.
func (n *instance) openHost() {
	n.host = replicas.New(replicas.Config{
		Self: n.cfg.ID, Store: replicas.OnDisk(n.data, n.storage.disk, n.log),
		Mux: n.mux, Registry: n.registry, Logger: n.log,
		Removed: func(node ids.NodeID) bool { return !slices.Contains(n.engine.Members(), node) },
		Mark:    n.placement.Mark, Revive: n.placement.Revive,
		Application: fsmachine.Machine{}, Address: n.roster.Address, Attach: n.router.Attach, Detach: n.router.Detach,
		Engine: shards.Config{
			Relay: shards.Relay(n.cfg.Relay), KeepSlow: n.cfg.KeepSlow,
			CatchUp: time.Duration(n.cfg.CatchUp), MaxSkew: time.Duration(n.cfg.MaxSkew),
			Physical: n.clock.Now, OnAhead: n.clock.Reach, Monotonic: sched.SinceBoot,
		},
	})
	n.api.host = n.host
}

// openStore creates the mount's access to the groups.
func (n *instance) openStore() {
	incarnation := n.data.Incarnation
	if previous := n.opts.UpgradeState; previous.hasMount() {
		incarnation = previous.incarnation
	}
	c := &cluster{
		root: n.engine, router: n.router, registry: n.registry,
		missingFor: n.locks.holders.missingFor, orphanGrace: min(orphanGracePeriod, time.Duration(n.cfg.CatchUp)),
		placement: n.placement,
	}
	n.openClients(c)
	n.store = fsstore.New(fsstore.Config{
		Router: n.router, Self: n.cfg.ID, Incarnation: incarnation, Shards: n.data.Shards,
		Clock: n.clock, Cluster: c,
	})
	n.engine.SetPinSource(func() retention.Pins { return n.store.Pins(n.storage.space.NearlyFull()) })
	n.mounter.store, n.locks.store = n.store, n.store
	n.mounter.storeErr = n.storage.failure
	n.store.Watch(n.locks.fenceIfRevoked)
}

// attachComponents creates the components that depend on the engine, and registers their callbacks.
func (n *instance) attachComponents(lastView views.View) {
	n.openRouter()
	n.openPlacement()
	n.openHost()
	n.members.Attach(n.engine, n.storage.index)

	n.locks = &lockReaper{
		self:       views.Member{Node: n.cfg.ID, Incarnation: n.data.Incarnation},
		engine:     n.engine,
		log:        n.log,
		background: &n.background,
		holders:    newLockHolders(lastView.Members),
		awaitExit:  n.members.AwaitProcessExit,
		cancel:     func() {},
	}
	n.openStore()
	n.openTasks()
	n.openHub()

	n.upgrader = &upgrader{
		reload: n.opts.Reload, engine: n.engine, index: n.storage.index, dir: n.data.Path,
		host: n.host,
	}
	n.api.storage, n.api.engine = n.storage, n.engine
}

// connect takes over an inherited mount and creates the fabric. Neither is started yet.
func (n *instance) connect(listener net.Listener) (err error) {
	if err := n.mounter.takeOver(); err != nil {
		return err
	}
	if n.fab, err = n.members.Connect(listener, n.mux.Events()); err != nil {
		return err
	}
	n.mux.Attach(n.fab)
	n.cleanup.push("network", n.fab.Close)
	n.cleanup.push("background tasks", func() error {
		n.locks.cancel()
		n.router.Close()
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
	n.members.OnView(v)
	n.registry.Notify()
	n.placement.OnView(v)
	n.locks.onView(v)
	n.clients.onView(v)
	n.hub.OnView(v)
}

// alone reports whether this node knows no peers.
func (n *instance) alone() bool { return n.roster == nil || len(n.roster.Others()) == 0 }
