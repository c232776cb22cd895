package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"dfs/fusefs"
	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/fsmachine"
	"dfs/internal/hlc"
	"dfs/internal/identity"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/sched"
	"dfs/nvm"
	"dfs/shards"
	"dfs/versionlog"
	"dfs/views"
)

// instance is a node in one of its lives. What it is made of is set by open and does not change after that, except
// where a lock says so.
type instance struct {
	cfg     Config
	program string
	log     *slog.Logger
	clock   func() time.Time
	began   time.Time
	stop    context.CancelFunc // begins the orderly stop

	watchdog bool // see Options.Watchdog

	data      *DataDir
	vlog      *versionlog.Log
	kv        *index.Pebble
	index     *index.Index
	space     *space
	links     *links
	roster    *roster
	creds     *identity.Credentials // nil where the cluster has no authority
	admission *admission            // nil likewise
	mover     *mover                // nil likewise
	engine    *shards.Node
	store     *store
	fab       network
	watchers  *watchers
	mounted   atomic.Pointer[fusefs.Server] // the last mount, for the metrics
	storage   string                        // what the log is kept on, in words

	// background are short works that close waits for.
	background sync.WaitGroup

	peersMu sync.Mutex
	peers   map[ids.NodeID]string // whom the fabric connects with; guarded by peersMu

	leads atomic.Bool   // this node is the first member of the view
	news  chan struct{} // there may be somebody to bring in

	// farewells are taken by the goroutine that serves.
	farewells chan farewell
	reloads   chan farewell // from who wants this program replaced, likewise
	reload    *Reload
	estate    *Estate        // of the last life, or nil
	taken     *fusefs.Server // its mount, until that is served
	mountedIn uint32         // the life in which the mount was made; this one, unless it was taken over
	// dismissal has room for the one error that says that this node was removed from the cluster.
	dismissal chan error
	// wantedOut says that somebody has asked this node to leave lately.
	wantedOut atomic.Bool

	// closers undo what open did, last first (ND4).
	closers []closer
	// inUse says that a detached mount still has users. Their reads are answered until the process ends, so log
	// and index are made durable but stay open.
	inUse bool
	// logLost says that the log was not there though there had been one.
	logLost bool
	// noIndex says that the index could not be opened because it is damaged.
	noIndex bool

	lockers *lockers

	mu    sync.Mutex
	phase control.Phase  // guarded by mu
	swept *control.Sweep // the last one that gave something back; guarded by mu
	ready bool           // the engine may be looked at; guarded by mu

	// visitors look at the engine, until visits ends.
	visitors  sync.WaitGroup
	visits    context.Context
	endVisits context.CancelFunc
}

// closer is one step of taking a node apart.
type closer struct {
	name string
	run  func() error
}

func (n *instance) onClose(name string, run func() error) {
	n.closers = append(n.closers, closer{name, run})
}

// close takes the node apart, and returns everything that went wrong.
func (n *instance) close() error {
	var all []error
	for len(n.closers) > 0 {
		last := n.closers[len(n.closers)-1]
		n.closers = n.closers[:len(n.closers)-1]
		if err := last.run(); err != nil {
			all = append(all, errs.Wrap(errs.KindOf(err), err, "%s", last.name))
		}
	}
	return errors.Join(all...)
}

func (n *instance) setPhase(p control.Phase) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.phase = p
}

// open puts the node together up to the engine, which does not run yet. On failure it leaves nothing behind.
func (n *instance) open(listener, metrics net.Listener) (err error) {
	defer func() {
		if err != nil {
			if closing := n.close(); closing != nil {
				n.log.Warn("closing what was open", "err", closing) // most often the same once more
			}
			err = adviseDisk(err, n.cfg.Data)
		}
	}()
	if listener != nil {
		n.onClose("listener", func() error {
			if n.fab != nil {
				return nil // the fabric has it
			}
			return listener.Close()
		})
	}
	if metrics != nil {
		n.onClose("metrics address", func() error {
			_ = metrics.Close() // the server for metrics may have done so
			return nil
		})
	}
	if n.data, err = OpenDataDir(n.cfg); err != nil {
		return err
	}
	n.onClose("data directory", n.data.Close)
	if err := n.cover(); err != nil {
		return err
	}
	n.log = n.log.With("node", n.cfg.ID)
	if err := n.openIdentity(); err != nil {
		return err
	}
	if err := n.forget(); err != nil {
		return err
	}
	server, err := control.Serve(n.data.Path, n.answer)
	if err != nil {
		return err
	}
	n.onClose("control socket", server.Close)
	if metrics != nil {
		n.serveMetrics(metrics)
	}
	if err := n.openStorage(); err != nil {
		return err
	}
	return n.openEngine(listener)
}

// openIdentity reads who this node is and who the others are.
func (n *instance) openIdentity() (err error) {
	if n.roster, err = newRoster(n.data.Path, n.cfg.ID, n.data.whose.nodes(), n.cfg.addresses()); err != nil {
		return err
	}
	n.links = newLinks(n.roster.others)
	if n.data.whose.Authority == "" {
		return nil
	}
	if n.creds, err = loadCredentials(n.data.Path, n.clock); err != nil {
		return err
	}
	if n.cfg.Listen == "" {
		err := errs.New(errs.Invalid, "configuration: listen: a node of cluster %q needs an address to listen on", n.cfg.Cluster)
		return adviseConfig(err)
	}
	if err := saveCertificate(n.data.Path, n.creds.Certificate().Raw); err != nil { // it may have been renewed
		return err
	}
	n.admission = &admission{
		creds: n.creds, roster: n.roster, advertised: n.cfg.advertised(), shards: n.data.Shards, replicas: n.data.Replicas,
		insecure: n.data.whose.Insecure, clock: n.clock, log: n.log, change: n.changeConfig, apply: n.inOrder,
		claims: func() index.Reader { return n.index.At(ids.Namespace, hlc.Latest) },
		runs:   func(id ids.NodeID) bool { return id == n.cfg.ID || n.links.connected(id) },
		present: func(ctx context.Context) error {
			_, err := n.engine.Now(ctx, ids.Namespace)
			return err
		},
		busy: make(chan struct{}, maxJoins),
	}
	n.mover = &mover{admission: n.admission, redial: n.connectPeers, added: make(chan struct{}, 1)}
	n.admission.announced = n.mover.learn
	return nil
}

// openStorage opens log and index.
func (n *instance) openStorage() error {
	lost, err := n.data.logLost() // before there is a new one
	if err != nil {
		return err
	}
	if n.logLost = lost; lost {
		n.log.Warn("this node has lost its log, or has got another one: it fetches what it lacks")
	}
	dir, how, err := nvm.OpenBest(n.data.Segments())
	if err != nil {
		return err
	}
	n.storage = how
	n.vlog, err = versionlog.Open(versionlog.Config{
		Dir: dir, Alone: n.alone(), KeepFree: indexReserve,
		Free: func() (int64, error) { _, free, err := statDisk(n.data.Segments()); return free, err },
	})
	if err != nil {
		return err
	}
	n.onClose("log", func() error {
		_, err := n.vlog.Sync()
		if n.inUse {
			return err
		}
		return errors.Join(err, n.vlog.Close())
	})
	if err := restoreIndex(n.data.Path); err != nil {
		return err
	}
	n.kv, err = index.OpenPebble(n.data.Index(), index.PebbleConfig{
		BeforeFlush: func() error { _, err := n.vlog.Sync(); return err },
	})
	if err != nil {
		n.noIndex = unfit(err)
		return err
	}
	n.index = index.New(n.kv, index.Config{})
	n.onClose("index", func() error {
		err := n.index.Flush()
		if n.inUse {
			return err
		}
		return errors.Join(err, n.index.Close())
	})
	n.space, err = newSpace(n.data.Segments(), n.vlog, n.kv)
	return err
}

// indexDamaged reports whether the index failed verification.
func (n *instance) indexDamaged() bool {
	return n.noIndex || n.index != nil && errs.KindOf(n.index.Err()) == errs.Corrupt
}

// openEngine recovers the state from log and index, and connects to the other nodes.
func (n *instance) openEngine(listener net.Listener) error {
	state, durable, err := n.data.openView()
	if err != nil {
		return err
	}
	n.onClose("view state", state.close)
	n.lockers = newLockers(durable.View.Members)
	floor, latest, err := n.data.openFloor()
	if err != nil {
		return err
	}
	n.onClose("floor", floor.close)
	if len(durable.View.Nodes) > 0 {
		n.roster.adopt(durable.View.Nodes)
	}
	if n.logLost && len(n.roster.others()) == 0 {
		return errLogLost(n.cfg.ID) // nobody would ever give it back
	}
	n.engine, err = shards.New(shards.Config{
		Machine: fsmachine.Machine{},

		Self: views.Member{Node: n.cfg.ID, Incarnation: n.data.Incarnation}, Nodes: n.roster.configured(), Shards: n.data.Shards,
		Replicas: n.data.Replicas, Relay: shards.Relay(n.cfg.Relay),
		Log: n.vlog, Index: n.index, Durable: durable, Floor: latest, LogLost: n.logLost, NoOpenFiles: !n.estate.hasMount(),
		CatchUp: time.Duration(n.cfg.CatchUp), NewCopy: n.data.newCopy, Checkpoint: n.checkpoint,
		OnView: n.follow, OnNodes: n.learn, SaveState: state.save, SaveFloor: floor.save,
		Physical: n.physical, Monotonic: sinceBoot, MaxSkew: n.skew(), Soft: time.Duration(n.cfg.Soft), Disk: n.space.disk, GiveWay: sched.Yield, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.engine.OnApply(n.heed)
	n.engine.OnApply(n.heedLocks)
	n.engine.OnApply(func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) { n.watchers.applied() })
	n.mountedIn = n.data.Incarnation
	if n.estate.hasMount() {
		n.mountedIn = n.estate.life
	}
	n.store = newStore(n.engine, n.index, n.space, n.mountedIn)
	n.engine.OnApply(n.watchBudgets())
	n.store.silent, n.store.patient = n.lockers.silent, min(openPatience, time.Duration(n.cfg.CatchUp))
	if err := n.takeOver(); err != nil {
		return err
	}
	if n.fab, err = n.connect(listener, n.engine.Events()); err != nil {
		return err
	}
	n.onClose("network", func() error { return n.fab.Close() })
	n.onClose("roster", func() error {
		n.lockers.endView()
		n.background.Wait()
		return nil
	})
	n.visits, n.endVisits = context.WithCancel(context.Background())
	n.onClose("requests", n.closeToVisitors)
	return nil
}

func (n *instance) physical() hlc.Timestamp { return hlc.FromTime(n.clock()) }

func (n *instance) skew() time.Duration { return time.Duration(n.cfg.MaxSkew) }

// hello is what this node says to others now.
func (n *instance) hello() hello {
	h := hello{
		Format: Format, Cluster: n.cfg.Cluster, Shards: n.data.Shards, Replicas: n.data.Replicas, Authority: n.data.whose.Authority,
		Clock: n.physical(), Incarnation: n.data.Incarnation, SparesLocks: true,
	}
	if h.Authority == "" {
		h.Members = n.data.whose.Members
	}
	return h
}

// mount mounts the filesystem, if it is to be mounted.
func (n *instance) mount() (*fusefs.Server, error) {
	if n.cfg.Mount == "" {
		return nil, nil
	}
	server, err := fusefs.Mount(n.mountConfig())
	n.mounted.Store(server)
	return server, err
}

func (n *instance) mountConfig() fusefs.Config {
	return fusefs.Config{
		Watchdog: n.watchdog, Standalone: n.cfg.Listen == "",
		MountPoint: n.cfg.Mount, Store: n.store, Source: n.data.Path, Strict: n.cfg.Consistency == Strict,
		Cache: n.cache(), AllowOther: *n.cfg.AllowOther, Suid: n.cfg.Suid, Dev: n.cfg.Dev, NoAtime: n.cfg.Atime == NoAtime, Logger: n.log,
		History: historyModes[n.cfg.History],
	}
}

// cover keeps programs from writing to the directory below the mount while this node waits for others. One that needs no others is
// there in a moment.
func (n *instance) cover() error {
	if n.cfg.Mount == "" || n.cfg.Listen == "" || n.estate.hasMount() {
		return nil
	}
	return fusefs.Cover(fusefs.Config{MountPoint: n.cfg.Mount, Source: n.data.Path, AllowOther: *n.cfg.AllowOther})
}

// cache is for how long the kernel may keep names and attributes. Those of a node that no other can reach nobody else changes.
func (n *instance) cache() time.Duration {
	if n.cfg.Listen == "" {
		return time.Duration(maxCache)
	}
	return time.Duration(n.cfg.Cache)
}

// limitMemory makes the garbage collector work harder as the process comes near the limit. A limit from the
// environment (GOMEMLIMIT) wins.
func limitMemory(limit Size, getenv func(string) string) {
	if getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(int64(limit))
	}
}

const (
	knownBytes = 384  // more than the mount remembers of an inode that the kernel has, or of an open file
	knownStep  = 4096 // a new limit holds the process up for a moment
)

// allowForKnown raises the limit by what the mount remembers for as long as the kernel does. No collection frees that: with a few million files
// they would take half of the processors all the time.
func (n *instance) allowForKnown(server *fusefs.Server) {
	if server != nil {
		st := server.Stats()
		limitMemory(n.cfg.Memory+Size((st.Nodes+st.Past+st.Handles)/knownStep*knownStep*knownBytes), os.Getenv)
	}
}
