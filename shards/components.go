package shards

import (
	"dfs/internal/leaf/ids"
	"dfs/shards/capacity"
	"dfs/shards/compare"
	"dfs/shards/gc"
	"dfs/shards/internal/logmeta"
	"dfs/shards/rebuild"
	"dfs/shards/repair"
	"dfs/shards/transfer"
)

// Data returns the component that reads the data of operations, and repairs it if it is corrupt.
func (n *Node) Data() *repair.Repairer { return n.repairer }

// Disks returns the component that knows the free space of the members.
func (n *Node) Disks() *capacity.Monitor { return n.disks }

// GC returns the garbage collector.
func (n *Node) GC() *gc.Collector { return n.collector }

// Comparer returns the component that compares this replica with its peers.
func (n *Node) Comparer() *compare.Comparer { return n.comparer }

// Rebuilder returns the component that replaces this replica if it is damaged.
func (n *Node) Rebuilder() *rebuild.Rebuilder { return n.rebuilder }

// Arbitration returns the controls of an arbitrated engine; see Config.OnStanding.
func (n *Node) Arbitration() *Arbitration { return n.arbitration }

// assembleOrdering creates the components that keep a view running.
func (n *Node) assembleOrdering() {
	e := n.env
	cfg := &n.cfg
	o := n.order
	n.syncer = &syncer{cfg: cfg, log: cfg.Log}
	n.floor = &floorSaver{env: e, clock: &n.applier.clock, order: o}
	n.disks = capacity.NewMonitor(n.loop, capacity.Config{
		Machine: cfg.Machine, Disk: cfg.Disk, LogEnd: cfg.Log.End, Durable: o.durablePosition,
		NoOpenFiles: cfg.NoOpenFiles, OtherDisks: cfg.OtherDisks,
		MinWindow: 2 * cfg.RingBytes / quietRingDivisor, // more than members log without reporting it
	})
	n.detector = newFailureDetector(e)
	n.wall = newWallClock(e)
	n.eviction = &selfEviction{env: e}
	n.heartbeats = &heartbeats{cfg: cfg, order: o, lease: n.lease, detector: n.detector, disks: n.disks}
	n.waiting = &waitList{
		callers: &n.callers, order: o, lease: n.lease, heartbeats: n.heartbeats,
		wall: n.wall, floor: n.floor, syncer: n.syncer,
	}
	n.demoter = newDemoter(e, o, n.core, n.applyEffects)
	n.reconfig = &reconfigurer{logger: n.logger, core: n.core, applyEffects: n.applyEffects}
	n.arbitration = &Arbitration{env: e, core: n.core, applyEffects: n.applyEffects, reportStanding: n.reportStanding}
}

// assembleRecovery creates the components that check, complete, repair and compact the stored state.
// replayed means that New has built the index from the whole log.
func (n *Node) assembleRecovery(replayed bool) {
	e := n.env
	cfg := &n.cfg
	o := n.order
	log := n.cfg.Log
	fetching := &fetchState{}
	// Request IDs include the incarnation, because a response to an earlier one can arrive late.
	baseID := uint64(n.cfg.Self.Incarnation) << 32

	n.comparer = compare.New(n.loop, compare.Config{
		Machine: cfg.Machine, Index: cfg.Index, Every: cfg.CompareEvery, Replayed: replayed,
		Physical: cfg.Physical, Applied: o.lastPrefix,
		Open: func() bool { return n.view.isOpen() },
		Idle: func() bool { return o.applied.Load() >= o.acked.Load() },
		CanReplay: func() bool {
			_, horizon := log.CompactionHorizon()
			return horizon == 0
		},
	})
	n.stateReceiver = transfer.NewReceiver(n.loop, transfer.ReceiverConfig{
		Staging: cfg.Staging, ResumeFetch: func() { n.fetcher.resume() }, BaseID: baseID,
		InView:   func() bool { return n.view.isOpen() },
		Damaged:  func() bool { return n.rebuilder.Damaged() },
		DiskFull: func() bool { return cfg.Disk().Full() },
	})
	n.rebuilder = rebuild.New(n.loop, rebuild.Config{
		Receiver: n.stateReceiver, LogSize: log.Size, Disk: cfg.Disk, CatchingUp: fetching.catchingUp,
		OnDamage: func() { cfg.Repairs.Rebuilds.Add(1) },
		OpenWith: func(p ids.NodeID) bool { return n.view.isOpenWith(p) },
	})

	repairs := repair.Config{
		Log: log, Copies: logmeta.Copies{Index: cfg.Index}, Subgroups: cfg.subgroups(), Timeout: cfg.RepairTimeout,
		Counters: cfg.Repairs, Rebuild: n.rebuilder.Report, Rebuilding: n.rebuilder.Damaged, Scheduler: cfg.Scheduler,
	}
	n.gaps = repair.NewGapRepairer(n.loop, repairs)
	n.repairer = repair.New(n.loop, repairs, n.gaps)
	n.dataServer = repair.NewServer(n.loop, repairs, n.gaps, n.countServed)

	n.stateSender = transfer.NewSender(n.loop, transfer.SenderConfig{
		Log: log, Index: cfg.Index, Repair: n.repairer.RepairCause,
		InDoubt: n.comparer.InDoubt, Damaged: n.rebuilder.Damaged,
		Intact: func() bool { return n.view.isOpen() && n.isIntact() },
		Busy:   n.callersAwaitSyncs,
	})
	n.collector = gc.New(n.loop, gc.Config{
		Log: log, Index: cfg.Index, Machine: cfg.Machine, Shards: cfg.Shards, CatchUp: cfg.CatchUp,
		Checkpoint: cfg.Checkpoint, Physical: cfg.Physical, Disk: cfg.Disk,
		Applied: o.appliedTime, Durable: o.durablePosition,
		Sending: n.stateSender.Sending, Repair: n.repairer.RepairCause,
	})

	n.backfiller = &backfiller{
		env: e, log: log, applier: n.applier, syncer: n.syncer, missing: n.missing,
		gaps: n.gaps, eviction: n.eviction, fetching: fetching, lastID: baseID,
	}
	n.logServer = &logServer{
		env: e, log: log, hashes: n.applier.hashes, order: o, gaps: n.gaps, fetching: fetching,
		canServe: n.canServeFetch, onServed: n.countServed, cursors: map[ids.NodeID]fetchCursor{},
	}
	n.fetcher = &logFetcher{
		env: e, fetchState: fetching, log: log, order: o, syncer: n.syncer,
		backfiller: n.backfiller, transfer: n.stateReceiver, eviction: n.eviction, ingest: n.ingestFetched,
		demoter: n.demoter, hashes: n.applier.hashes,
		onDiskFull: func(source ids.NodeID) { n.collector.AdoptDurable(n.disks.DurableAt(source), o.lastPosition()) },
	}
}
