package groups

import (
	"context"
	"errors"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/gc"
	"dfs/shards/group"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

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
	drive    *drive
	log      *watchedLog
	index    *index.Index
	standing arbiter.Standing
	loop     *task
	stepping bool // the loop is within a step
	stepAt   time.Duration
	stopped  bool
	stalled  bool // the engine takes no further step
	sweeping bool
	synced   versionlog.LSN
}

// openReplica opens the log and the index of a group, and sets the fields of cfg that refer to them.
func (p *process) openReplica(g ids.Group, cfg *shards.Config) *replica {
	s := p.store(g)
	log, err := versionlog.Open(p.logConfig(g))
	if err != nil {
		fail("%s cannot open the log of group %d: %v", name(p.id), g, err)
	}
	r := &replica{p: p, store: s, drive: &p.drives[0], log: &watchedLog{Log: log, m: p.machine, group: g}}
	r.index = index.New(s.kv, index.Config{CacheBytes: 256 << 10})
	s.opened, p.c.applying = r, g // the engine replays its log next
	cfg.Log, cfg.Index, cfg.LogLost = r.log, r.index, s.logLost
	cfg.ViewState, cfg.SaveState = s.state, func(state views.PersistentState) error { s.state = state; return nil }
	cfg.Floor, cfg.SaveFloor = s.floor, func(t hlc.Timestamp) error { s.floor = t; return nil }
	cfg.Work = func(fn func()) { r.after(p.c.delay(p.c.wakeup), fn) }
	cfg.Sync, cfg.Disk, cfg.Checkpoint = r.startSync, r.space, r.checkpoint
	cfg.Staging = &r.store.staging
	return r
}

// start makes the process step an engine that has recovered.
func (r *replica) start(engine *group.Replica) {
	c := r.p.c
	r.Replica, r.loop = engine, newTask(r.runLoop)
	r.loop.loop = true
	r.p.replicas = append(r.p.replicas, r)
	c.synced[r.ID] = max(c.synced[r.ID], r.Engine.Progress().Time) // recovery syncs
}

// after calls fn after d, unless the replica has stopped.
func (r *replica) after(d time.Duration, fn func()) {
	r.p.after(d, func() {
		if r.drive.hangs && !r.stopped {
			r.after(10*time.Millisecond, fn)
		} else if !r.stopped {
			fn()
		}
	})
}

// due returns when the engine needs its next step.
func (r *replica) due() time.Duration {
	if r.stepping || r.drive.hangs || r.stalled {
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
		c.applying = r.ID
		c.proceed(r.loop)
	}
}

// runLoop takes one step whenever it is resumed.
func (r *replica) runLoop() {
	for {
		r.p.spend(r.p.stepCost + r.p.memberCost*time.Duration(r.members()))
		r.stepAt = 0
		r.stepping = true
		if !r.Engine.Step() {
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

// space returns the size and the free space of every disk.
func (c *cluster) space() shards.Disk {
	if c.lowDisk {
		return shards.Disk{Total: 1 << 30, Available: 8 << 20}
	}
	return shards.Disk{Total: 1 << 40, Available: 1 << 39}
}

// space returns the size and the free space of the replica's disk.
func (r *replica) space() shards.Disk {
	space := r.p.c.space()
	if r.p.c.now() < r.p.c.fullUntil[r.log.group] {
		space.Available = 0
	}
	return space
}

func (r *replica) checkpoint() (install func(ids.Version) error, err error) {
	r.flush()
	kv := r.store.kv.Crash()
	return func(upTo ids.Version) error { r.store.checkpoint, r.store.checkpointUpTo = kv, upTo; return nil }, nil
}

// flush makes the log durable, and then the index.
func (r *replica) flush() {
	_, err := r.log.Sync()
	if err = errors.Join(err, r.index.Flush()); err != nil {
		fail("%s cannot flush group %d: %v", name(r.p.id), r.log.group, err)
	}
}

// sweep runs a garbage collection. It blocks.
func (r *replica) sweep() { r.sweepFor(nil) }

// sweepFor is sweep with an erasure, which may be nil.
func (r *replica) sweepFor(e *gc.Erasure) {
	run := r.Engine.GC().Begin(nil, func(int) error { return nil })
	if run == nil || r.sweeping {
		return
	}
	run.Erasure = e
	r.sweeping = true
	for more := true; more; {
		r.p.sleep(r.p.c.delay(time.Millisecond))
		if r.p.await(func() bool { return run.Ready() || r.stopped }); r.stopped {
			return
		}
		var err error
		if more, err = run.Next(context.Background()); err != nil {
			fail("GC of group %d on %s failed: %v", r.ID, name(r.p.id), err)
		}
	}
	r.sweeping = false
	r.p.c.note(r.p.id, "group %d: GC deleted %d rows and freed %d bytes", r.ID, run.Rows, run.Freed)
}
