package shards

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/capacity"
	"dfs/shards/compare"
	"dfs/shards/gc"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/wire"
	"dfs/shards/rebuild"
	"dfs/shards/repair"
	"dfs/shards/transfer"
	"dfs/versionlog"
	"dfs/views"
)

// A Node is the replication engine of one cluster member. Step does all of its work, and Run calls
// Step when needed. The other methods are safe for concurrent use unless they say otherwise.
type Node struct {
	*env
	log appendLog

	core      *views.Core
	view      *activeView // the last installed view; nil before the first
	order     *order
	timers    timers
	onApply   []func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)
	onDeliver []func(Delivery)
	onAck     func(sub ids.Subgroup, op []byte)

	// callers is the state that the event loop shares with submitting and reading goroutines.
	callers callers
	waiting *waitList

	// Storage.
	applier   *applier
	syncer    *syncer
	floor     *floorSaver
	disks     *capacity.Monitor
	collector *gc.Collector
	comparer  *compare.Comparer

	// Liveness and membership.
	heartbeats  *heartbeats
	detector    *failureDetector
	lease       *readLease
	wall        *wallClock
	eviction    *selfEviction
	demoter     *demoter
	reconfig    *reconfigurer
	arbitration *Arbitration
	leaving     bool // see Leave

	// Catching up.
	fetcher       *logFetcher
	logServer     *logServer
	stateReceiver *transfer.Receiver
	stateSender   *transfer.Sender
	pacer         catchUpPacer

	// Data that is missing or corrupt.
	missing    *missingData
	backfiller *backfiller
	repairer   *repair.Repairer
	gaps       *repair.GapRepairer
	rebuilder  *rebuild.Rebuilder
	dataServer *repair.Server
}

// New replays the log into the index and returns a node without peers. Pass its Events to a fabric,
// then call Start and Run. New fails with ErrLogCompacted if the index cannot be rebuilt, and with
// errs.Corrupt if it is ahead of the log.
func New(cfg Config) (*Node, error) {
	n := &Node{env: newEnv(cfg), log: cfg.Log, order: &order{ackedIn: make([]atomic.Uint64, cfg.subgroups())}}
	n.callers.init(n.env)
	// The cluster may have advanced without this node, so reads wait for its first view (G2).
	n.order.setAcked(1)
	n.lease = newReadLease(&n.cfg) // the grants of the previous incarnation expire during the replay
	n.missing = &missingData{cfg: &n.cfg, log: cfg.Log, copies: logmeta.Copies{Index: cfg.Index}}
	n.applier = newApplier(n.env, cfg.Log, n.order, n.missing)
	n.applier.clock.Observe(max(cfg.Floor, cfg.ViewState.View.Floor))
	indexed := IndexedUpTo(cfg.Index)
	if err := n.applier.recover(); err != nil {
		return nil, err
	}
	if !n.Lacks(cfg.Landmark) { // otherwise the log has been replaced since
		n.order.landmarks.advance(cfg.Landmark)
	}
	n.order.landmarks.onAdvance = cfg.OnLandmark
	n.missing.backfilled = cfg.ViewState.View.ID > 0 && !n.missing.wanted.nonEmpty
	n.core = views.New(views.Config{
		Self: cfg.Self, Nodes: cfg.Nodes, State: cfg.ViewState, Grace: n.cfg.Grace,
		Join: cfg.Join, Recovered: cfg.Recovered, LogStatus: n.logStatus,
	})
	n.loop.Connected = n.core.Connected
	n.timers.lastTick = n.cfg.Monotonic()
	n.timers.lastOpen = n.timers.lastTick
	n.assembleOrdering()
	n.assembleRecovery(indexed == 0 && n.order.last > 0)
	return n, nil
}

// Start attaches the fabric and begins to form the first view. Call it once, before Run or Step.
func (n *Node) Start(f fabric.Fabric) {
	n.loop.Fabric = f
	// Allocating the rings triggers Go's garbage collector, which would delay the first view.
	n.order.newRings(slices.Repeat([]int{n.cfg.baseRing(len(n.cfg.Nodes))}, len(n.cfg.Nodes)))
	n.applyEffects(n.core.Start(n.cfg.Monotonic()))
	n.loop.Fabric.Flush()
	n.loop.Bell.Ring()
}

// Run drives the event loop until ctx ends, when it returns nil, or until the replica stops. It
// then closes the node. Most steps run on the goroutines of the fabric and of callers, but only
// while Run is active; Run takes the remaining steps and the timers.
func (n *Node) Run(ctx context.Context) error {
	defer n.Close()
	defer n.stateReceiver.Close()
	defer n.stateSender.Close()
	defer n.comparer.Close()
	defer n.loop.StopWork()
	if n.cfg.Sync == nil {
		stop, err := n.syncer.startThread(func(lsn versionlog.LSN, err error) {
			n.loop.Enqueue(func() { n.onBackgroundSync(lsn, err) })
			n.tryStep()
		})
		if err != nil {
			return err
		}
		defer stop()
	}
	n.timers.start(&n.cfg, n.loop.Bell.Ring)
	defer n.timers.stop()
	defer n.callers.startCorkTimer()()
	n.syncer.timer = time.AfterFunc(n.cfg.SyncAfter, n.loop.Bell.Ring)
	defer n.syncer.timer.Stop()
	n.loop.Bell.Run(n.Step)
	for {
		select {
		case <-ctx.Done():
			n.loop.Bell.Stop()
			n.announceShutdown()
			return nil
		case err := <-n.loop.Fatal():
			n.loop.Bell.Stop()
			return err
		case <-n.loop.Bell.Handoff():
			n.loop.Bell.Run(n.Step)
		}
	}
}

// announceShutdown gives up the read lease and tells the peers not to wait for its expiry.
func (n *Node) announceShutdown() {
	n.endLease()
	n.loop.Broadcast(wire.Shutdown{})
	n.loop.Fabric.Flush()
}

// Close fails all pending and future calls with errs.Unavailable. It is idempotent.
func (n *Node) Close() {
	c := &n.callers
	defer c.runCallbacks()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return
	}
	c.closed = true
	stopped := n.loop.StoppedError()
	c.failCallsLocked(n.order, stopped)
	n.order.calls = queue[*Call]{}
	// The held operations did take effect. Reporting that is safe now: a reader on an excluded node
	// can no longer compare its state with this node's. The node of an arbitrated engine lives on.
	if n.cfg.arbitrated() {
		for _, h := range c.held {
			c.finishCallLocked(h.call, Result{}, stopped)
		}
	} else {
		c.releaseHeldLocked()
	}
	n.waiting.failLocked(stopped)
	close(c.ringAvailable)
	n.loop.Close()
}

// Abandon stops the replica so that its owner can start a new one; Run returns reason. If an
// OnApply callback calls it, no pending operation is resent.
func (n *Node) Abandon(reason error) { n.loop.Restart(reason) }

// Err returns why the replica stopped, or nil.
func (n *Node) Err() error { return n.loop.Err() }

// Self returns this node's ID.
func (n *Node) Self() ids.NodeID { return n.cfg.Self.Node }

// Members returns the configured nodes as of the last view that this node installed.
func (n *Node) Members() []ids.NodeID { return n.loop.Nodes() }

// Physical returns the time of the wall clock.
func (n *Node) Physical() hlc.Timestamp { return n.cfg.Physical() }

// DataShard returns the subgroup that holds an object.
func (n *Node) DataShard(ino ids.Ino) ids.Subgroup { return ids.ShardOf(ino, n.cfg.Shards) }

// DataShards returns the number of data shards, whose subgroups are numbered from 1.
func (n *Node) DataShards() int { return n.cfg.Shards }
