package shards

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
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
	acked     []atomic.Uint64 // per subgroup: order.acked when its last operation was acknowledged
	timers    timers
	onApply   []func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)
	onDeliver []func(Delivery)
	onAck     func(sub ids.Subgroup, op []byte)

	// callers is the state that the event loop shares with submitting and reading goroutines.
	callers callers

	// Storage.
	applier   *applier
	syncer    *syncer
	floor     *floorKeeper
	disks     *diskMonitor
	collector *collector
	comparer  *comparer

	// Liveness and membership.
	detector *failureDetector
	lease    *readLease
	wall     *wallClock
	eviction *selfEviction
	demoter  *demoter
	reconfig *reconfigurer

	arbitration arbitration

	// Catching up.
	fetcher       *logFetcher
	logServer     *logServer
	stateReceiver *stateReceiver
	stateSender   *stateSender

	// Data that is missing or corrupt.
	missing    *missingData
	backfiller *backfiller
	repairer   *repairer
	gaps       *gapRepairer
	rebuilder  *rebuilder
	dataServer *dataServer
}

// New replays the log into the index and returns a node without peers. Pass its Events to a fabric,
// then call Start and Run. New fails with ErrLogCompacted if the index cannot be rebuilt, and with
// errs.Corrupt if it is ahead of the log.
func New(cfg Config) (*Node, error) {
	n := &Node{env: newEnv(cfg), log: cfg.Log, order: &order{}, acked: make([]atomic.Uint64, cfg.subgroups())}
	n.callers.init()
	n.timers.lastTick = n.cfg.Monotonic()
	n.timers.lastOpen = n.timers.lastTick
	n.setAcked(1) // the cluster may have advanced without this node, so reads wait for its first view (G2)
	n.assemble(cfg.Log)
	n.applier.clock.Observe(max(cfg.Floor, cfg.ViewState.View.Floor))
	indexed := IndexedUpTo(cfg.Index)
	if err := n.applier.recover(); err != nil {
		return nil, err
	}
	n.comparer.replayed = indexed == 0 && n.order.last > 0
	n.missing.backfilled = cfg.ViewState.View.ID > 0 && !n.missing.wanted.nonEmpty
	n.core = views.New(views.Config{
		Self: cfg.Self, Nodes: cfg.Nodes, State: cfg.ViewState, Grace: n.cfg.Grace,
		Join: cfg.Join, LogStatus: n.logStatus,
	})
	n.connected = n.core.Connected
	n.reconfig = &reconfigurer{logger: n.logger, core: n.core, applyEffects: n.applyEffects}
	return n, nil
}

// assemble creates the components in dependency order.
func (n *Node) assemble(log Log) {
	e, copies, fetching := n.env, copyIndex{n.cfg.Index}, &fetchState{}
	// Request IDs include the incarnation, because a response to an earlier one can arrive late.
	baseID := uint64(n.cfg.Self.Incarnation) << 32

	n.detector, n.lease, n.wall = newFailureDetector(e), newReadLease(&e.cfg), newWallClock(e)
	n.eviction, n.demoter = &selfEviction{env: e}, newDemoter(e)
	n.syncer = &syncer{cfg: &e.cfg, log: log}
	n.disks = newDiskMonitor(e, log, n.order)
	n.missing = &missingData{cfg: &e.cfg, log: log, copies: copies}
	n.applier = newApplier(&e.cfg, log, n.order, n.missing)
	n.floor = &floorKeeper{env: e, clock: &n.applier.clock, order: n.order}

	n.comparer = newComparer(e, n.order)

	n.rebuilder = &rebuilder{env: e, log: log}
	n.gaps = &gapRepairer{env: e, log: log, copies: copies, rebuilder: n.rebuilder}
	n.repairer = &repairer{
		env: e, log: log, copies: copies, gaps: n.gaps, rebuilder: n.rebuilder, pending: map[ids.Version]*repair{},
	}
	n.dataServer = &dataServer{env: e, log: log, copies: copies, gaps: n.gaps, onServed: n.countServed}
	n.backfiller = &backfiller{
		env: e, log: log, applier: n.applier, syncer: n.syncer, missing: n.missing,
		gaps: n.gaps, eviction: n.eviction, fetching: fetching, lastID: baseID,
	}

	n.stateSender = &stateSender{
		env: e, log: log, repairer: n.repairer, comparer: n.comparer, active: map[ids.NodeID]*outgoingTransfer{},
		isIntact: func() bool { return n.view.isOpen() && n.isIntact() },
	}
	n.stateReceiver = &stateReceiver{env: e, rebuilder: n.rebuilder, lastID: baseID}
	n.rebuilder.catchUp = n.stateReceiver
	n.rebuilder.transfer = &stateReceiver{
		env: e, rebuilder: n.rebuilder, forRebuild: true, resumeFetch: func() {}, lastID: baseID + 1<<31,
	}
	n.collector = &collector{
		env: e, log: log, order: n.order, copies: copies, repairer: n.repairer,
		transfers: &n.stateSender.count, compacted: map[uint64]*compactedSegment{},
	}
	n.logServer = &logServer{
		env: e, log: log, hashes: n.applier.hashes, order: n.order, gaps: n.gaps, fetching: fetching,
		canServe: n.canServeFetch, onServed: n.countServed, cursors: map[ids.NodeID]fetchCursor{},
	}
	n.fetcher = &logFetcher{
		env: e, fetchState: fetching, log: log, order: n.order, syncer: n.syncer,
		backfiller: n.backfiller, transfer: n.stateReceiver, eviction: n.eviction, ingest: n.ingestFetched,
		demoter: n.demoter, hashes: n.applier.hashes,
		onDiskFull: func(source ids.NodeID) { n.collector.adoptDurable(n.disks.reports[source].Durable) },
	}
	n.stateReceiver.resumeFetch = n.fetcher.resume
}

// Start attaches the fabric and begins to form the first view. Call it once, before Run or Step.
func (n *Node) Start(f fabric.Fabric) {
	n.fab = f
	// Allocating the rings triggers Go's garbage collector, which would delay the first view.
	n.order.newRings(slices.Repeat([]int{n.cfg.baseRing(len(n.cfg.Nodes))}, len(n.cfg.Nodes)))
	n.applyEffects(n.core.Start(n.cfg.Monotonic()))
	n.fab.Flush()
	n.bell.Ring()
}

// Run drives the event loop until ctx ends, when it returns nil, or until the replica stops. It
// then closes the node. Most steps run on the goroutines of the fabric and of callers, but only
// while Run is active; Run takes the remaining steps and the timers.
func (n *Node) Run(ctx context.Context) error {
	defer n.Close()
	defer n.closeTransfers()
	defer n.comparer.close()
	defer n.workers.stop()
	if n.cfg.Sync == nil {
		stop, err := n.syncer.startThread(func(lsn versionlog.LSN, err error) {
			n.inbox.add(event{run: func() { n.onBackgroundSync(lsn, err) }})
			n.tryStep()
		})
		if err != nil {
			return err
		}
		defer stop()
	}
	n.timers.start(&n.cfg, n.bell.Ring)
	defer n.timers.stop()
	defer n.startCorkTimer()()
	n.syncer.timer = time.AfterFunc(n.cfg.SyncAfter, n.bell.Ring)
	defer n.syncer.timer.Stop()
	n.bell.Run(n.Step)
	for {
		select {
		case <-ctx.Done():
			n.bell.Stop()
			n.announceShutdown()
			return nil
		case err := <-n.fatal:
			n.bell.Stop()
			return err
		case <-n.bell.Handoff():
			n.bell.Run(n.Step)
		}
	}
}

// announceShutdown gives up the read lease and tells the peers not to wait for its expiry.
func (n *Node) announceShutdown() {
	n.endLease()
	n.broadcast(wire.Shutdown{})
	n.fab.Flush()
}

// closeTransfers releases all state transfers. Background work must have stopped.
func (n *Node) closeTransfers() {
	n.stateSender.close()
	n.stateReceiver.close()
	n.rebuilder.transfer.close()
}

var errStopped = errs.New(errs.Unavailable, "the node was stopped")

// stoppedError is the error of calls after Close. It names the failure that stopped the node, if
// any, because a caller may report its own error before Run has returned.
func (n *Node) stoppedError() error {
	if err := n.Err(); err != nil {
		return errs.New(errs.Unavailable, "the node was stopped: %v", err)
	}
	return errStopped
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
	stopped := n.stoppedError()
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
	c.failWaitersLocked(stopped)
	close(c.ringAvailable)
	close(n.stopped)
}

// Abandon stops the replica so that its owner can start a new one; Run returns reason. If an
// OnApply callback calls it, no pending operation is resent.
func (n *Node) Abandon(reason error) { n.restart(reason) }

// Err returns why the replica stopped, or nil.
func (n *Node) Err() error {
	if e := n.failed.Load(); e != nil {
		return *e
	}
	return nil
}

// Self returns this node's ID.
func (n *Node) Self() ids.NodeID { return n.cfg.Self.Node }

// Members returns the configured nodes as of the last view that this node installed.
func (n *Node) Members() []ids.NodeID { return n.configuredIDs() }

// Physical returns the time of the wall clock.
func (n *Node) Physical() hlc.Timestamp { return n.cfg.Physical() }

// DataShard returns the subgroup that holds an object.
func (n *Node) DataShard(ino ids.Ino) ids.Subgroup { return ids.ShardOf(ino, n.cfg.Shards) }

// DataShards returns the number of data shards, whose subgroups are numbered from 1.
func (n *Node) DataShards() int { return n.cfg.Shards }
