package maintenance

import (
	"context"
	"reflect"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fs/contents"
	"dfs/internal/host/config"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/internal/streams"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/gc"
	"dfs/shards/group"
)

const (
	gcPollPeriod     = time.Second     // how often to check whether a run is due
	gcIdlePollPeriod = 2 * time.Second // the same on an idle replica; a check may have to ask another node
	gcIdleFactor     = 10              // pause after a run, as a multiple of its duration
	gcRate           = 64 << 20        // bytes per second, unless disk space is low
	gcMaxInterval    = 24 * time.Hour  // records also expire by age (shards.Config.CatchUp)
)

// gcRoots determines which data a run must preserve.
type gcRoots struct {
	retained retention.Retained
	pins     retention.Pins
	trims    uint64
	holds    hlc.Timestamp // see retain.HoldsChanged
	stamp    uint64        // of the node's copy of the rules, if the run uses it
	drops    uint64        // see worker.drops

	garbageAt hlc.Timestamp // see worker.garbageAt
}

// noteStreamTrim makes a run due if an operation has trimmed a stream, or has imported one that was.
func (w *worker) noteStreamTrim(sub ids.Subgroup, _ ids.NodeID, at hlc.Timestamp, op []byte) {
	inner, _, ok := group.Unwrap(op)
	if (!ok || streams.Shrinks(inner)) && sub != ids.Namespace && streams.HasGarbage(w.Index, sub) {
		w.noteGarbage(at)
	}
}

// noteGarbage makes a run due that covers the operation at a timestamp.
func (w *worker) noteGarbage(at hlc.Timestamp) {
	for {
		old := w.garbageAt.Load()
		if old >= int64(at) || w.garbageAt.CompareAndSwap(old, int64(at)) {
			return
		}
	}
}

// lateDeletions describes the operations since the last check that have deleted rows after their end times.
type lateDeletions struct {
	mu       sync.Mutex
	earliest hlc.Timestamp // no end time is earlier
	last     hlc.Timestamp // of the last operation; 0 if there is none
	previous hlc.Timestamp // the earliest end time of that operation, which outlasts a check
}

// onApply is an engine callback.
func (d *lateDeletions) onApply(sub ids.Subgroup, _ ids.NodeID, at hlc.Timestamp, op []byte) {
	inner, _, ok := group.Unwrap(op)
	if !ok || sub == ids.Namespace {
		return
	}
	ended, isLate := contents.EarliestEnd(inner)
	if !isLate {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if ended == hlc.Latest { // a Drop, whose Unlinked may have come before the last check
		ended = d.previous
	}
	d.previous = ended
	if d.last == 0 || ended < d.earliest {
		d.earliest = ended
	}
	d.last = at
}

// checkLateDeletions makes a run due if rows were deleted whose history may have been discarded already.
//
// Suppose that a large file is removed in a directory that keeps no history, and a program has the file open for
// another minute. The run that follows the discarding finds the file's rows in use. Nothing else would call for
// another run, so the disks could stay full for a day.
func (w *worker) checkLateDeletions(names index.Reader) {
	d := &w.lateDeletions
	d.mu.Lock()
	earliest := d.earliest
	last := d.last
	d.last = 0
	d.mu.Unlock()
	if last != 0 && earliest < retain.DiscardedBefore(names) {
		w.noteGarbage(last)
	}
}

// lastRun describes the previous run, to schedule the next.
type lastRun struct {
	gcRoots
	began      time.Time
	idleUntil  time.Time // end of the pause after the run
	free       int64     // free bytes at its start or end, whichever is more
	overhead   int64     // group.Replica.Overhead at its start
	unfinished bool      // the run failed or left work to do
	thorough   bool      // the run was thorough and is unfinished

	captured hlc.Timestamp // of the oldest capture that the run may have had to respect, or 0
}

// due reports whether to start a run. When disk space is low the pause is skipped, and shrinking
// space also triggers a run, because it makes more segments worth compacting. The pause is also
// skipped while a producer that is over its history budget uses up space.
func (l lastRun) due(now time.Time, current gcRoots, disk shards.Disk) bool {
	changed := !reflect.DeepEqual(current, l.gcRoots)
	shrunk := l.free-disk.Available > max(l.free/4, 1<<20) || disk.Full() && l.free > 0
	outrun := current.trims != l.trims && l.free-disk.Available > min(l.free/8, 256<<20)
	if disk.Low() && (changed || shrunk) || outrun {
		return true
	}
	return now.After(l.idleUntil) && (changed || l.unfinished || now.Sub(l.began) >= gcMaxInterval)
}

// flooded reports whether so much overhead has been logged since the run that the next must not wait.
func (l lastRun) flooded(overhead int64, disk shards.Disk) bool {
	return overhead-l.overhead > gc.OverheadLimit(disk)/2
}

// LastGC returns the result of the latest garbage collection that freed space, or nil.
func (t *Tasks) LastGC() *control.GC { return t.lastGC.Load() }

// roots returns what a run would have to preserve. copied is nil if the replica has the namespace.
func (w *worker) roots(ctx context.Context) (current gcRoots, copied index.Reader) {
	current = gcRoots{drops: w.drops.Load()}
	names := w.Engine.Applied(ids.Namespace)
	if w.State(ids.Namespace).Readable() {
		w.settling = nil
	} else {
		rules := w.settledRules(ctx)
		names = rules
		copied = rules
		current.stamp = rules.stamp
	}
	w.checkLateDeletions(names)
	current.garbageAt = hlc.Timestamp(w.garbageAt.Load())
	_, current.retained = retain.Retained(names)
	current.pins = retain.ExpiredPins(names)
	current.trims = retain.GetBudget(names).Trims
	current.holds = retain.HoldsChanged(names)
	return current, copied
}

// newGC begins a run, or returns nil if it is too early for one.
func (w *worker) newGC(ctx context.Context, copied index.Reader) *gc.Run {
	s := w.Engine.GC().Begin(copied, w.throttle(ctx))
	if s == nil || copied != nil {
		return s
	}
	// The run must have read a complete namespace (MT2). An imported one has only retained history.
	imported := w.LastMove(ids.Namespace) != 0
	if imported && !intact(w.Replica.Replica, s.Durable) || !w.State(ids.Namespace).Readable() {
		return nil
	}
	return s
}

// hasDropped reports whether the replica lacks a subgroup that it once had.
func (w *worker) hasDropped() bool {
	for sub := range ids.Subgroup(w.cfg.Shards + 1) {
		if w.State(sub) == group.Absent && w.LastMove(sub) != 0 {
			return true
		}
	}
	return false
}

// runGC schedules and throttles the engine's garbage collection, which frees the space of expired
// history, of trimmed streams and of dropped shards by log compaction, until ctx ends. After each
// check or run, it gives compression a turn.
func (w *worker) runGC(ctx context.Context) {
	last := lastRun{thorough: w.hasDropped()}
	var deadRows int64 // bytes deleted from the index since it was compacted
	var applied int64
	for period := gcPollPeriod; w.scheduler.Sleep(ctx, w.scheduler.Aligned(period)) == nil; w.compress(ctx) {
		period = gcPollPeriod
		current, copied := w.roots(ctx)
		began := w.scheduler.Instant()
		disk := w.Disk()
		overhead := w.Overhead()
		if last.captured != 0 && (last.captured != w.Captured() || disk.Low() && last.captured < w.captureDeadline()) {
			last.unfinished = true // a run can now free what the capture has kept
		}
		due := last.due(began, current, disk) || last.flooded(overhead, disk)
		if !w.scheduleErasure(ctx, copied, began.After(last.idleUntil)) && !due {
			before := applied
			applied = w.Engine.AppliedBytes()
			if applied == before && !disk.Low() && began.Sub(last.began) > idleAfter && len(w.settling) == 0 {
				period = gcIdlePollPeriod
			}
			continue
		}
		s := w.newGC(ctx, copied)
		if s == nil {
			continue
		}
		w.breakCaptures(disk) // the run ignores those that come later
		captured := w.Captured()
		s.Thorough = last.thorough || current.drops != last.drops
		s.Erasure = w.eraser.active
		err := w.collect(ctx, s)
		w.eraser.endRun()
		deadRows += s.RowBytes
		if err == nil {
			deadRows, err = w.compactIndex(ctx, deadRows, current.drops != last.drops)
		}
		idle := gcIdleFactor * w.scheduler.Since(began)
		if err != nil && ctx.Err() == nil {
			w.Logger.Error("garbage collection failed", "err", err)
			idle = max(idle, gcIdleFactor*time.Minute)
		} else if s.Unfinished && (s.Freed > 0 || !last.unfinished) {
			idle = 0
		}
		current.retained = s.Retained
		current.trims = s.Trims
		if copied == nil { // the run has used the durable state, which may be older
			durable := w.Index.At(ids.Namespace, s.Durable)
			current.pins = retain.ExpiredPins(durable)
			current.holds = retain.HoldsChanged(durable)
		}
		last = lastRun{
			gcRoots: current, began: began, idleUntil: w.scheduler.Instant().Add(idle),
			free:       max(disk.Available, w.Disk().Available),
			captured:   captured,
			overhead:   overhead,
			unfinished: s.Unfinished || err != nil || s.Durable < current.garbageAt,
		}
		last.thorough = s.Thorough && last.unfinished
	}
}

// captureGrace is how long a backup may keep garbage on a disk that is low. Most rounds are shorter.
const captureGrace = 10 * time.Second

func (w *worker) captureDeadline() hlc.Timestamp { return w.now() - hlc.Timestamp(captureGrace) }

// breakCaptures takes from backups the history that must go now. Such a round continues with a later cut (MT6).
func (w *worker) breakCaptures(disk shards.Disk) {
	e := &w.eraser
	if erased := e.erased.Load(); e.active != nil && erased != nil && e.scope.purges > *erased {
		w.BreakCaptures(hlc.Latest, errs.New(errs.Stale, "purged files are being erased"))
	} else if disk.Low() {
		w.BreakCaptures(w.captureDeadline(), errs.New(errs.Stale, "the disk is too full to keep expired history"))
	}
}

// compactIndex reclaims the space of deleted rows if a shard was dropped, or if the disk is low
// and they matter: by itself the index compacts only when it is written to. It returns how many of
// the dead bytes remain.
func (w *worker) compactIndex(ctx context.Context, dead int64, dropped bool) (int64, error) {
	disk := w.Disk()
	size := w.KV.Size()
	worth := dropped || disk.Low() && min(dead, size) > max(disk.Available/8, size/16, 1<<20)
	if !worth || datadir.NeedFree(w.Dir, datadir.IndexHeadroom) != nil {
		return dead, nil
	}
	if err := w.KV.Flush(); err != nil || datadir.NeedFree(w.Dir, w.KV.Size()+datadir.IndexHeadroom/4) != nil {
		return dead, err
	}
	return 0, w.KV.Compact(ctx)
}

// collect performs one run and records its result.
func (w *worker) collect(ctx context.Context, s *gc.Run) error {
	began := w.cfg.Clock.Time()
	for more := true; more; {
		w.scheduler.Expect(ctx, s.Ready)
		var err error
		if more, err = s.Next(ctx); err != nil {
			return err
		}
	}
	if s.Freed > 0 {
		ended := w.cfg.Clock.Time()
		w.Logger.Info("garbage collection gave back disk space",
			"log", config.Size(s.Freed>>20<<20), "rows", s.Rows, "took", ended.Sub(began).Round(time.Millisecond))
		w.lastGC.Store(&control.GC{Ended: ended, Freed: s.Freed, Rows: s.Rows})
	}
	return nil
}

// throttle returns a function that limits a run to gcRate. The run calls it before each unit of
// work.
func (w *worker) throttle(ctx context.Context) func(bytes int) error {
	ahead := 0
	return func(bytes int) error {
		ahead += bytes
		if ahead < gcRate/100 {
			return nil
		}
		wait := time.Duration(ahead) * time.Second / gcRate
		ahead = 0
		if w.Disk().Low() {
			wait = 0
		}
		if w.scheduler.Sleep(ctx, wait) != nil {
			return tasks.Interrupted(ctx)
		}
		return nil
	}
}
