package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/shards"
	"dfs/shards/gc"
	"dfs/shards/transfer"
	"dfs/shards/transfer/transfertest"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// machine is a simulated host: its disk, its clocks and the node process, if one is running.
type machine struct {
	w  *world
	id ids.NodeID

	nodes   []views.Peer // initial configuration
	absent  bool         // not provisioned yet, or destroyed
	removed bool         // removed or being removed permanently; its ID is not reused

	// Persistent state. The incarnation, the view state and the timestamp floor are written synchronously.
	disk           *nvmtest.CrashableDir
	incarnation    uint32
	state          views.PersistentState
	floor          hlc.Timestamp
	kv             *index.Mem
	checkpoint     *index.Mem  // last index checkpoint
	checkpointUpTo ids.Version // upper bound of the versions in the checkpoint
	logLost        bool        // the log was replaced since the node was last in a view
	staging        transfertest.Staging
	offset         time.Duration // wall clock offset
	drift          float64       // relative rate error of the monotonic clock
	costs          costs
	rot            []flip // injected bit flips

	// Process state and injected faults. node is nil while the process is down.
	node    *shards.Node
	log     *versionlog.Log
	index   *index.Index
	fab     fabric.Fabric
	regions map[fabric.RegionID]bool // regions registered for remote writes
	clients []*client
	waiting []*waiter
	gc      *gc.Run

	counter     uint64        // last operation submitted in this incarnation
	stepAt      time.Duration // time of the next step
	pausedUntil time.Duration // the process does not run before this time
	hungUntil   time.Duration // no sync completes before this time
	fullUntil   time.Duration // see space
	diskFaulty  bool          // a disk fault was injected, so errors are expected
	badFiles    bool          // saving the view state or floor fails
	writeFailed bool          // after a failed write, the disk may lack cached data
	outages     int           // power failures so far
	busy        int           // steps since busyFrom
	busyFrom    time.Duration

	dying, dyingPower bool // crashing in this step (by power failure); output is discarded

	// Checker state. Counts are prefixes of the total order.
	pos         int        // operations in the log
	diverged    bool       // past pos, the log has operations that the cluster lost
	synced      int        // operations covered by a sync
	cache       readCache  // last current read
	notified    int        // operations reported to OnApply or recovered at startup
	claimed     int        // operations reported as persisted
	ringView    ids.ViewID // view whose rings are registered
	wedged      bool       // the node has wedged ringView
	stalled     bool       // the last append failed
	lateAppends int        // appends attempted after the log failed
}

const (
	epoch      = hlc.Timestamp(1_795_341_600_000_000_000) // virtual time 0: 2026-11-22T10:00:00Z
	dataShards = 2
	heartbeat  = 100 * time.Millisecond
	syncAfter  = 50 * time.Millisecond
	// suspectAfter is the failure detection timeout. It exceeds the time that a partitioned link
	// takes to break.
	suspectAfter = 500 * time.Millisecond
)

func (m *machine) physical() hlc.Timestamp { return epoch + hlc.Timestamp(m.w.now()+m.offset) }

// monotonic returns the machine's monotonic clock. It never jumps, but slewing makes its rate
// differ between machines.
func (m *machine) monotonic() time.Duration {
	now := max(m.w.now(), m.costs.busyUntil)
	return now + time.Duration(float64(now)*m.drift)
}

func (m *machine) up() bool { return m.node != nil }

// start starts the next incarnation. If a disk fault prevents that, it schedules a retry.
func (m *machine) start() {
	if m.up() || m.absent {
		return
	}
	m.incarnation++
	m.fullUntil = m.w.now() + time.Second
	log, err := versionlog.Open(versionlog.Config{Dir: m.disk, SegmentSize: m.w.segmentSize})
	if err == nil {
		m.log = log
		n, bad := m.scan(m.withoutRot(log))
		if bad != nil || n < m.pos {
			m.w.fail("W4: the log of node %d has %d operations, want at least %d: %v", m.id, n, m.pos, bad)
		}
		m.pos = n
		m.index = index.New(m.kv, index.Config{CacheBytes: 1 << 20})
		var node *shards.Node
		if node, err = shards.New(m.config()); err == nil {
			m.begin(node)
			return
		}
		if errors.Is(err, shards.ErrLogCompacted) {
			m.replace(nvmtest.NewCrashableDir(), index.NewMem())
			return
		}
	}
	m.w.note(m.id, "start failed", uint64(m.incarnation), 0)
	if !m.diskFaulty {
		m.w.fail("node %d cannot start: %v", m.id, err)
	}
	m.halt()
	m.w.faults.restart(m, false)
}

func (m *machine) config() shards.Config {
	m.staging.OnOpen = func() error {
		for _, o := range m.w.present() { // race GC on the sender with the transfer
			o.startGC()
		}
		return nil
	}
	return shards.Config{
		Machine: fsmachine.Machine{},

		Self: views.Member{Node: m.id, Incarnation: m.incarnation}, Nodes: m.nodes, Shards: dataShards,
		Log: &watchedLog{m.log, m}, Index: m.index, ViewState: m.state, Floor: m.floor,
		SaveState: func(d views.PersistentState) error { m.w.accepted(d); return m.save(func() { m.state = d }) },
		SaveFloor: func(t hlc.Timestamp) error { return m.save(func() { m.floor = t }) },
		OnView:    m.onView, LogLost: m.logLost, CatchUp: m.w.catchUp,
		Checkpoint: func() (func(ids.Version) error, error) {
			err := m.index.Flush()
			kv := m.kv.Crash()
			return func(upTo ids.Version) error { m.checkpoint, m.checkpointUpTo = kv, upTo; return nil }, err
		},
		Staging: &m.staging,
		Disk:    m.space, Physical: m.physical, Sync: m.startSync, Monotonic: m.monotonic,
		Work: m.work, Relay: m.w.relay, RelayFrom: m.w.relayFrom,
		SuspectAfter: suspectAfter, Grace: heartbeat,
		Logger: slog.New(&logHandler{m: m, incarnation: m.incarnation}), RingBytes: m.w.ringBytes,
		Heartbeat: heartbeat, SyncAfter: syncAfter,
	}
}

// onView records an installed view, and checks that it is unique and has a quorum (W3).
func (m *machine) onView(v views.View) {
	w := m.w
	m.logLost, m.fullUntil = false, 0
	if old, ok := w.views[v.ID]; ok && !reflect.DeepEqual(old, v) {
		w.fail("W3: view %d of node %d is %+v, elsewhere it is %+v", v.ID, m.id, v, old)
	}
	if v.Rank(m.id) < 0 || 2*len(v.Members) <= len(v.Nodes) {
		w.fail("W3: node %d installs view %+v", m.id, v)
	}
	w.views[v.ID] = v
	w.changes.follow(v)
}

// save simulates writing a small file. A write that fails may still take effect.
func (m *machine) save(write func()) error {
	if m.dying {
		return errDying
	}
	if !m.badFiles {
		write()
		m.w.faults.reach(m, pointPersisted, 0)
		return nil
	}
	if m.w.rng.IntN(2) == 0 {
		write()
	}
	return errs.New(errs.IO, "injected: write of a small file")
}

func (m *machine) begin(node *shards.Node) {
	m.node, m.synced = node, m.pos // recovery has synced the log
	m.w.note(m.id, "starts", uint64(m.incarnation), uint64(m.pos))
	m.regions = map[fabric.RegionID]bool{}
	m.fab = m.w.net.Endpoint(m.id, m.events(node.Events()))
	m.notified = m.pos
	node.OnApply(m.onApply)
	m.cache = readCache{}
	node.OnAcknowledge(m.cache.invalidate)
	node.Start(&watchedFabric{m.fab, m})
	if m.exited() { // a single node saves its view, and so may fail, during Start
		return
	}
	m.wake()
	for i := range m.w.clientsPerNode {
		c := newClient(m, i)
		m.clients = append(m.clients, c)
		c.scheduleNext()
	}
}

// events wraps the node's fabric callbacks so that each schedules a step if one is needed.
func (m *machine) events(e fabric.Events) fabric.Events {
	return fabric.Events{
		Up:      func(p ids.NodeID) { e.Up(p); m.wake() },
		Down:    func(p ids.NodeID, err error) { e.Down(p, err); m.wake() },
		Message: func(p ids.NodeID, msg []byte) { e.Message(p, msg); m.wake() },
		Wake:    func() { e.Wake(); m.wake() },
	}
}

// halt stops the process abruptly and discards its volatile state.
func (m *machine) halt() {
	if m.fab != nil {
		m.fab.Close()
	}
	m.node, m.log, m.index, m.fab, m.clients, m.waiting = nil, nil, nil, nil, nil, nil
	m.counter, m.stepAt, m.pausedUntil, m.ringView, m.wedged, m.stalled, m.lateAppends = 0, 0, 0, 0, false, false, 0
	m.dying, m.gc = false, nil
	m.kv = m.kv.Crash()
}

// crash kills the process. If power is set, unsynced writes may be lost too.
func (m *machine) crash(power bool) {
	m.w.count.crashes++
	m.halt()
	if power {
		m.w.count.powerFailures++
		m.outages++
		m.staging.Crash(m.w.rng)
		m.disk = m.undoRot(m.disk.Crash(m.w.rng)) // the log does not tolerate bit rot plus torn writes
		m.rot = nil
		m.pos = m.recovered()
		m.synced = m.pos
	}
	m.w.note(m.id, "crash", uint64(m.pos), b2u(power))
	m.w.order.crashed(m)
}

func b2u(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}

// reopen opens the log on a copy of a disk.
func (m *machine) reopen(disk *nvmtest.CrashableDir) *versionlog.Log {
	disk = m.undoRot(disk.Crash(nil))
	disk.SetCapacity(1 << 40)
	log, err := versionlog.Open(versionlog.Config{Dir: disk, SegmentSize: m.w.segmentSize})
	if err != nil {
		m.w.fail("W4: the log of node %d does not recover: %v", m.id, err)
	}
	return log
}

// recovered returns how many operations the log on the disk has after a crash.
func (m *machine) recovered() int {
	n, err := m.scan(m.reopen(m.disk))
	if err != nil {
		m.w.fail("W4: the log of node %d cannot be read: %v", m.id, err)
	}
	return n
}

// scan checks a log against the total order and returns its number of operations. The log may
// extend the order, because a failed Append may have been partly written.
func (m *machine) scan(log *versionlog.Log) (n int, err error) {
	order := m.w.order
	m.diverged = false
	_, horizon := log.CompactionHorizon()
	n = order.ofVersion(horizon)
	err = log.Scan(0, func(_ versionlog.LSN, r record.Record) error {
		if r.Header().Version <= horizon {
			return nil // compaction left only some of these records
		}
		m.diverged = m.diverged || r.Kind() == record.Op && order.lost(n, r)
		if r.Kind() == record.Op && !m.diverged {
			order.found(m, n, r)
			n++
		}
		return nil
	})
	return n, err
}

// heal clears the injected disk faults. A failed log stays failed until the process exits.
func (m *machine) heal() {
	m.diskFaulty = m.log != nil && m.log.Err() != nil
	m.badFiles = false
	m.disk.SetHook(nil)
	m.disk.SetCapacity(1 << 40)
}

// wake schedules a step if the node has pending work.
func (m *machine) wake() {
	if m.node != nil && m.node.Woken() {
		m.stepBy(m.w.now() + m.w.delays.schedule(m.w.rng))
	}
}

// stepBy schedules a step no later than at, or than the end of a pause.
func (m *machine) stepBy(at time.Duration) {
	at = max(at, m.pausedUntil)
	if m.stepAt > m.w.now() && m.stepAt <= at {
		return
	}
	m.stepAt = at
	incarnation := m.incarnation
	m.w.at(at, func() {
		switch {
		case m.incarnation != incarnation || m.node == nil || m.stepAt != at:
		case m.w.now() < m.pausedUntil:
			m.stepAt = 0
			m.stepBy(m.pausedUntil)
		default:
			m.step()
		}
	})
}

// A node that takes more than busySteps steps, of a microsecond each, within busyTime is spinning.
const (
	busySteps = 30_000
	busyTime  = 50 * time.Millisecond
)

func (m *machine) step() {
	m.w.count.steps++
	m.busy++
	if m.w.now() > m.busyFrom+busyTime {
		m.busy, m.busyFrom = 0, m.w.now()
	} else if m.busy > busySteps {
		m.w.fail("W9: node %d spins: %d steps in %v", m.id, m.busy, m.w.now()-m.busyFrom)
	}
	m.stepAt = 0
	again := m.node.Step()
	if m.exited() {
		return
	}
	m.poll()
	m.stepBy(m.w.now() + m.node.Due())
	if again {
		m.stepBy(m.w.now() + m.w.delays.betweenSteps)
	}
	m.wake()
}

// exited handles an injected crash or a fatal engine error, and reports whether there was one.
func (m *machine) exited() bool {
	if m.dying {
		m.w.faults.crash(m, m.dyingPower)
		return true
	}
	if err := m.node.Err(); err != nil {
		m.failed(err)
		return true
	}
	return false
}

// failed handles a fatal engine error the way package node does.
func (m *machine) failed(err error) {
	var cut *shards.TruncateError
	if errors.As(err, &cut) {
		m.truncateLog(cut.After)
		return
	}
	var copied *transfer.ReceivedError
	if errors.As(err, &copied) {
		m.w.count.transfers++
		m.replace(m.staging.Install(m.w.rng))
		return
	}
	m.w.note(m.id, "failed", uint64(errs.KindOf(err)), 0)
	if !m.diskFaulty {
		m.w.fail("node %d stopped: %v", m.id, err)
	}
	m.w.faults.afterFailure(m)
}

// truncateLog drops the log suffix that the cluster has lost, and restarts the node from its index
// checkpoint, or with an empty index if the checkpoint is too new.
func (m *machine) truncateLog(after ids.Version) {
	m.w.note(m.id, "cut", uint64(after), uint64(m.pos))
	m.w.count.truncations++
	// A diverged suffix was checked when it was lost. Only operations before m.pos are new losses.
	if pos := m.w.order.ofVersion(after); !m.diverged || pos < m.pos {
		m.w.order.checkTruncate(m, pos)
	}
	m.halt()
	m.disk, m.rot = m.undoRot(m.disk), nil
	err := versionlog.TruncateAfter(versionlog.Config{Dir: m.disk, SegmentSize: m.w.segmentSize}, after)
	if err != nil && !m.diskFaulty {
		m.w.fail("node %d cannot truncate its log: %v", m.id, err)
	}
	m.kv, m.diverged = m.checkpoint.Crash(), false
	if m.checkpointUpTo > after {
		m.kv = index.NewMem()
	}
	m.pos = m.recovered()
	m.synced = min(m.synced, m.pos)
	m.claimed = min(m.claimed, m.pos)
	m.w.order.crashed(m)
	m.w.faults.restart(m, false)
}

// replace restarts the process with a different log and index, as a node that has lost its log.
func (m *machine) replace(disk *nvmtest.CrashableDir, kv *index.Mem) {
	m.halt()
	m.disk, m.rot, m.kv, m.checkpoint, m.logLost, m.diverged = disk, nil, kv, index.NewMem(), m.state.View.ID > 0, false
	m.pos = m.recovered()
	m.w.note(m.id, "has another log", uint64(m.pos), 0)
	m.synced = m.pos
	m.claimed = min(m.claimed, m.pos)
	m.w.order.crashed(m)
	m.w.faults.restart(m, false)
}

// work runs the engine's background work after a delay.
func (m *machine) work(fn func()) {
	incarnation := m.incarnation
	m.w.after(m.w.delays.schedule(m.w.rng)+m.w.delays.background, func() {
		if m.incarnation == incarnation && m.node != nil && !m.dying {
			fn()
			m.poll() // fn may have unblocked a waiter
			m.wake()
		}
	})
}

// startSync syncs the log after a delay, and reports the result after another.
func (m *machine) startSync() {
	incarnation := m.incarnation
	alive := func() bool { return m.incarnation == incarnation && m.node != nil }
	m.w.after(m.costs.sync+max(m.w.delays.sync(m.w.rng), min(m.hungUntil-m.w.now(), heartbeat)), func() {
		if !alive() {
			return
		}
		if m.w.now() < m.hungUntil {
			m.startSync()
			return
		}
		log := &watchedLog{m.log, m}
		lsn, err := log.Sync()
		m.w.after(m.w.delays.sync(m.w.rng), func() {
			if alive() {
				m.node.Synced(lsn, err)
				m.wake()
			}
		})
	})
}

// onApply checks that the node reports every successful operation, in order, and only once it is
// readable (G5).
func (m *machine) onApply(sub ids.Subgroup, origin ids.NodeID, _ hlc.Timestamp, op []byte) {
	if m.diverged || m.dying {
		return
	}
	o := m.w.order
	o.run(m.pos)
	for m.notified < m.pos && o.entries[m.notified].kind != errs.OK {
		m.notified++
	}
	if m.notified == m.pos {
		m.w.fail("W6: node %d reported applying an operation of node %d that is not in its log", m.id, origin)
	}
	e := &o.entries[m.notified]
	if e.sub != sub || e.id.node != origin || !bytes.Equal(e.op, op) || m.index.Newest(sub) < e.time {
		m.w.fail("W6: node %d reported applying an operation of node %d, want %v", m.id, origin, e.id)
	}
	m.notified++
}

// flushIndex simulates a background flush of the index store, which syncs the log first (X7).
func (m *machine) flushIndex() {
	if m.node == nil || m.dying {
		return
	}
	log := &watchedLog{m.log, m}
	if _, err := log.Sync(); err != nil {
		return
	}
	m.w.note(m.id, "flush", uint64(m.pos), 0)
	if err := m.index.Flush(); err != nil {
		m.w.fail("node %d: flush of the index: %v", m.id, err)
	}
}

// logHandler copies the engine's log to the trace. A message at error level fails the run, unless
// an injected fault explains it.
type logHandler struct {
	m           *machine
	incarnation uint32
	slog.Handler
}

func (h *logHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h *logHandler) Handle(_ context.Context, r slog.Record) error {
	text := r.Message
	r.Attrs(func(a slog.Attr) bool {
		text += fmt.Sprintf(" %s=%v", a.Key, a.Value)
		return true
	})
	h.m.w.note(h.m.id, text, 0, 0)
	if r.Level >= slog.LevelError && !h.m.diskFaulty && !h.m.dying && !(h.m.w.faults.on && len(h.m.rot) > 0) {
		h.m.w.fail("node %d logged an error: %s", h.m.id, text)
	}
	return nil
}
