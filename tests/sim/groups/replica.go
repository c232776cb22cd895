package groups

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/nvm/nvmtest"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// A store is the directory of one group on one node.
type store struct {
	epoch          uint32
	state          views.PersistentState
	floor          hlc.Timestamp // survives a crash of the process, but not a power failure
	disk           *nvmtest.CrashableDir
	kv             *index.Mem
	checkpoint     *index.Mem
	checkpointUpTo ids.Version
	logLost        bool
}

func (m *machine) store(g ids.Group) *store {
	if m.stores[g] == nil {
		m.stores[g] = &store{}
		m.stores[g].replace(nvmtest.NewCrashableDir(), index.NewMem())
	}
	return m.stores[g]
}

// replace installs another log and index.
func (s *store) replace(disk *nvmtest.CrashableDir, kv *index.Mem) {
	s.disk, s.kv, s.checkpoint, s.checkpointUpTo, s.logLost = disk, kv, index.NewMem(), 0, s.state.View.ID > 0
}

func (s *store) crash(rng *rand.Rand, power bool) {
	if power {
		s.disk, s.floor = s.disk.Crash(rng), 0
	}
	s.kv = s.kv.Crash()
}

// watchedLog charges for the records that an engine logs, and notes what it syncs.
type watchedLog struct {
	*versionlog.Log
	m     *machine
	group ids.Group
	last  hlc.Timestamp // of the last record
}

func (l *watchedLog) Append(records []record.Record) ([]versionlog.LSN, error) {
	from := l.End()
	lsns, err := l.Log.Append(records)
	l.m.spend(l.m.recordCost*time.Duration(len(records)) + l.m.kibCost*time.Duration(l.End()-from)>>10)
	for _, r := range records {
		l.last = max(l.last, r.Header().Timestamp)
	}
	return lsns, err
}

func (l *watchedLog) Sync() (versionlog.LSN, error) {
	synced := l.m.c.synced
	synced[l.group] = max(synced[l.group], l.last)
	return l.Log.Sync()
}

// A replica is one run of a group's engine.
type replica struct {
	*group.Replica
	p        *process
	store    *store
	log      *watchedLog
	channel  fabric.Fabric
	detach   func() // from the hub
	standing arbiter.Standing
	loop     *task
	stepping bool // the loop is within a step
	stepAt   time.Duration
	stopped  bool
	sweeping bool
	synced   versionlog.LSN

	incomingDisk *nvmtest.CrashableDir // target of a state transfer
	incomingKV   *index.Mem
}

func (p *process) openRoot() *replica {
	r := &replica{p: p, store: p.store(group.Root)}
	cfg := p.c.engine
	cfg.Self.Incarnation, cfg.Nodes, cfg.RingBytes = p.incarnation, peers(p.c.nodes), p.c.rootRing
	cfg.OnView = func(v views.View) {
		if p.view, r.store.logLost = v, false; p.hub != nil {
			p.hub.OnView(v)
		}
	}
	r.open(group.Root, cfg)
	return r
}

func (p *process) openGroup(g ids.Group, incarnation uint32, start arbiter.Action) *replica {
	r := &replica{p: p, store: p.store(g)}
	cfg := p.c.engine
	cfg.Self.Incarnation, cfg.Nodes, cfg.Join = incarnation, peers(start.Record.Nodes), start.Join
	cfg.Replicas, cfg.Imports = math.MaxInt16, true
	cfg.OnView = func(views.View) { r.store.logLost = false }
	cfg.OnStanding = func(s arbiter.Standing) {
		if s.Phase != r.standing.Phase || s.View.ID != r.standing.View.ID {
			p.c.onMilestone()
		}
		r.standing = s
	}
	r.open(g, cfg)
	return r
}

func peers(nodes []ids.NodeID) (peers []views.Peer) {
	for _, n := range nodes {
		peers = append(peers, views.Peer{Node: n})
	}
	return peers
}

func (r *replica) logConfig() versionlog.Config {
	return versionlog.Config{Dir: r.store.disk, SegmentSize: r.p.c.segmentSize}
}

// open recovers the engine from the store.
func (r *replica) open(g ids.Group, cfg shards.Config) {
	p, s := r.p, r.store
	log, err := versionlog.Open(r.logConfig())
	if err != nil {
		fail("%s cannot open the log of group %d: %v", name(p.id), g, err)
	}
	r.log = &watchedLog{Log: log, m: p.machine, group: g}
	x, m := index.New(s.kv, index.Config{CacheBytes: 1 << 20}), group.NewMachine(p.c.app(g), g)
	cfg.Self.Node, cfg.Machine, cfg.Log, cfg.Index = p.id, m, r.log, x
	cfg.ViewState, cfg.SaveState = s.state, func(state views.PersistentState) error { s.state = state; return nil }
	cfg.MaxReadTimestamp, cfg.SaveFloor = s.floor, func(t hlc.Timestamp) error { s.floor = t; return nil }
	cfg.LogLost, cfg.Logger, cfg.Physical, cfg.Monotonic = s.logLost, p.logger(g), p.physical, p.c.now
	cfg.Work = func(fn func()) { r.after(p.c.delay(p.c.wakeup), fn) }
	cfg.Sync, cfg.Disk, cfg.Checkpoint, cfg.NewTransferTarget = r.startSync, r.space, r.checkpoint, r.newTransferTarget
	engine, err := shards.New(cfg)
	if err != nil {
		fail("%s cannot start group %d: %v", name(p.id), g, err)
	}
	p.c.synced[g] = max(p.c.synced[g], engine.Progress().Time) // recovery syncs
	r.Replica = group.NewReplica(m, engine, x)
}

func (r *replica) start(channel fabric.Fabric) {
	r.channel, r.loop = channel, newTask(r.runLoop)
	r.loop.loop = true
	r.p.replicas = append(r.p.replicas, r)
	r.p.router.Attach(r.Replica)
	if r.detach = func() {}; r.p.hub != nil {
		r.detach = r.p.hub.Attach(r.Replica)
	}
	r.Engine.Start(channel)
}

// after calls fn after d, unless the replica has stopped.
func (r *replica) after(d time.Duration, fn func()) {
	r.p.after(d, func() {
		if !r.stopped {
			fn()
		}
	})
}

// due returns when the engine needs its next step.
func (r *replica) due() time.Duration {
	if r.stepping {
		return forever // the end of its sleep wakes the process
	}
	if r.Engine.Woken() {
		r.stepAt = 0
	}
	return r.stepAt
}

// step steps the engine if that is due. At times it waits, as if its thread were not scheduled.
func (r *replica) step() {
	c := r.p.c
	if r.stepping || r.due() <= c.now() && (c.steady || c.rng.IntN(8) > 0) {
		c.proceed(r.loop)
	}
}

// runLoop takes one step whenever it is resumed.
func (r *replica) runLoop() {
	for {
		r.p.spend(r.p.stepCost + r.p.memberCost*time.Duration(r.members()))
		if r.stepAt, r.stepping = 0, true; !r.Engine.Step() {
			r.stepAt = r.p.c.now() + r.Engine.Due()
		}
		r.stepping = false
		r.loop.suspend(nil)
	}
}

func (r *replica) members() int {
	if r.ID == group.Root {
		return len(r.p.view.Members)
	}
	return len(r.standing.View.Members)
}

// startSync syncs the log after a delay, and reports the result after another.
func (r *replica) startSync() {
	c := r.p.c
	r.after(c.delay(c.sync/2), func() {
		lsn, err := r.log.Sync()
		done := r.p.writeToDisk(int64(max(lsn, r.synced) - r.synced))
		r.synced = lsn
		r.after(done+c.delay(c.sync/2), func() { r.Engine.Synced(lsn, err) })
	})
}

func (r *replica) space() shards.Disk {
	if r.p.c.lowDisk {
		return shards.Disk{Total: 1 << 30, Available: 8 << 20}
	}
	return shards.Disk{Total: 1 << 40, Available: 1 << 39}
}

func (r *replica) checkpoint() (install func(ids.Version) error, err error) {
	r.flush()
	kv := r.store.kv.Crash()
	return func(upTo ids.Version) error { r.store.checkpoint, r.store.checkpointUpTo = kv, upTo; return nil }, nil
}

func (r *replica) newTransferTarget() (shards.TransferTarget, error) {
	r.incomingDisk, r.incomingKV = nvmtest.NewCrashableDir(), index.NewMem()
	return shards.TransferTarget{Log: versionlog.NewImport(r.incomingDisk), Index: r.incomingKV}, nil
}

// flush makes the log durable, and then the index.
func (r *replica) flush() {
	_, err := r.log.Sync()
	if err = errors.Join(err, r.Index.Flush()); err != nil {
		fail("%s cannot flush group %d: %v", name(r.p.id), r.ID, err)
	}
}

// sweep runs a garbage collection. It blocks.
func (r *replica) sweep() {
	gc := r.Engine.NewGC(func(int) error { return nil })
	if gc == nil || r.sweeping {
		return
	}
	r.sweeping = true
	for more := true; more; {
		r.p.sleep(r.p.c.delay(time.Millisecond))
		if r.p.await(func() bool { return gc.Ready() || r.stopped }); r.stopped {
			return
		}
		var err error
		if more, err = gc.Next(context.Background()); err != nil {
			fail("GC of group %d on %s failed: %v", r.ID, name(r.p.id), err)
		}
	}
	r.sweeping = false
	r.p.c.note(r.p.id, "group %d: GC deleted %d rows and freed %d bytes", r.ID, gc.Rows, gc.Freed)
}

// repair prepares the store for the next start, after the engine has stopped with cause.
func (r *replica) repair(cause error) {
	s := r.store
	var cut *shards.TruncateError
	switch {
	case errors.As(cause, &cut):
		r.p.c.truncations++
		if err := versionlog.TruncateAfter(r.logConfig(), cut.After); err != nil {
			fail("%s cannot truncate the log of group %d: %v", name(r.p.id), r.ID, err)
		}
		if s.kv = s.checkpoint.Crash(); s.checkpointUpTo > cut.After {
			s.kv = index.NewMem()
		}
	case errors.As(cause, new(*shards.StateReceivedError)):
		s.replace(r.incomingDisk.Crash(nil), r.incomingKV.Crash())
	case cause != nil && !errors.Is(cause, shards.ErrSalvaged):
		fail("GS20: group %d stopped on %s: %v", r.ID, name(r.p.id), cause)
	}
}
