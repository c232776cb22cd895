package repair

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/loop"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

const (
	retryInterval = time.Second
	giveUpAfter   = 5 * time.Second // minimum time before a repair fails

	blockedWarningInterval = time.Minute
)

var errNoCopy = errs.New(errs.Unavailable, "no other node has sent a good copy")

// A Repairer rewrites corrupt local data. It asks all connected peers for the record and uses the
// first intact copy. A repair waits while an absent replica may have one (G9). A metadata-only record
// has no room for its data, so the copy then goes only to the reader; backfill stores it.
//
// Tick, OnResponse and Awaited belong to the event loop. The other methods read the log, and are safe
// for concurrent use.
type Repairer struct {
	cfg  Config
	loop *loop.Loop
	gaps *GapRepairer

	ledger ledger

	pending  map[ids.Version]*repair
	warnedAt time.Duration // last warning about blocked repairs, by the monotonic clock
}

// New returns a repairer, which leaves corrupt metadata to gaps.
func New(l *loop.Loop, cfg Config, gaps *GapRepairer) *Repairer {
	return &Repairer{
		cfg: cfg, loop: l, gaps: gaps, pending: map[ids.Version]*repair{},
		ledger: ledger{counters: cmp.Or(cfg.Counters, new(Counters)), found: map[versionlog.LSN]time.Duration{}},
	}
}

// repair is the state of one record's repair.
type repair struct {
	waited  time.Duration // total wait, excluding pauses of this node
	askedAt time.Duration // last broadcast, by the monotonic clock
	denied  []ids.NodeID  // peers that have responded to it without ending the repair
	waiters []*waiter
}

// waiter is one caller's request for a repair.
type waiter struct {
	future
	ledger  *ledger
	lsn     versionlog.LSN
	version ids.Version

	missing record.Record // the local record, if it is metadata-only
	data    []byte        // the result for such a record
}

func (w *waiter) finish(err error) {
	w.ledger.settle(w.lsn, err)
	w.future.finish(err)
}

// rewrites reports whether w waits for local data to be rewritten, rather than for missing data.
func (w *waiter) rewrites() bool { return w.missing == nil }

// take keeps the data of rec if w is missing that data, and reports whether it did.
func (w *waiter) take(rec record.Record) bool {
	if w.rewrites() || rec.MetadataOnly() || !rec.SameData(w.missing) {
		return false
	}
	w.data = rec.Data()
	return true
}

// repairAsync starts repairing the record at lsn: first its metadata if necessary, then its data.
// It reads the log and is called off the event loop.
func (r *Repairer) repairAsync(lsn versionlog.LSN) *waiter {
	w := &waiter{future: newFuture(), ledger: &r.ledger, lsn: lsn}
	_, err := r.cfg.Log.Metadata(lsn)
	if kind := errs.KindOf(err); kind != errs.Corrupt && kind != errs.IO {
		r.repairData(w)
		return w
	}
	r.ledger.add(lsn, r.loop.Monotonic())
	r.gaps.Repair(lsn, func(err error) {
		if err != nil {
			w.finish(err)
			return
		}
		r.loop.Work(func() {
			if _, err := r.cfg.Log.Record(lsn); err != nil {
				r.repairData(w)
				return
			}
			w.finish(nil)
		})
	})
	return w
}

// RepairCause starts to repair the corruption of the log that caused err, if any, and ignores the
// outcome. It is called off the event loop.
func (r *Repairer) RepairCause(err error) {
	if c := versionlog.CorruptionOf(err); c != nil {
		r.repairAsync(c.LSN)
	} else if errs.KindOf(err) == errs.Corrupt {
		r.cfg.Rebuild(err)
	}
}

// repairData looks up the record's version and hands w to the event loop.
func (r *Repairer) repairData(w *waiter) {
	meta, err := r.cfg.Log.Metadata(w.lsn)
	if err != nil {
		w.finish(err)
		return
	}
	w.version = meta.Header().Version
	if meta.MetadataOnly() {
		w.missing = meta
	} else {
		r.ledger.add(w.lsn, r.loop.Monotonic())
	}
	r.loop.Post(func() { r.start(w) })
}

func (r *Repairer) start(w *waiter) {
	if r.loop.GroupSize() == 1 {
		w.finish(errNoCopy)
		return
	}
	job := r.pending[w.version]
	if job == nil {
		job = &repair{}
		r.pending[w.version] = job
		r.request(w.version, job) // only once: each request restarts the count of denials
	}
	job.waiters = append(job.waiters, w)
}

func (r *Repairer) request(v ids.Version, job *repair) {
	job.askedAt = r.loop.Monotonic()
	job.denied = nil
	r.loop.Broadcast(wire.RepairReq{Version: v})
}

// Tick repeats requests, since other peers may have connected, and fails hopeless repairs.
func (r *Repairer) Tick(elapsed time.Duration) {
	now := r.loop.Monotonic()
	for _, v := range slices.Sorted(maps.Keys(r.pending)) { // sorted to keep simulations deterministic
		job := r.pending[v]
		job.waited += elapsed
		job.waiters = slices.DeleteFunc(job.waiters, func(w *waiter) bool { return w.abandoned.Load() })
		switch {
		case len(job.waiters) == 0:
			delete(r.pending, v)
		case now-job.askedAt <= retryInterval:
		case job.waited > giveUpAfter && r.allDenied(job),
			r.cfg.timedOut(job.waited):
			r.finish(v, errNoCopy)
		default:
			r.request(v, job)
		}
	}
	r.warnIfBlocked(now)
}

// OnResponse uses a peer's copy of a record. An error means that the message is invalid.
func (r *Repairer) OnResponse(from ids.NodeID, m wire.RepairResp) error {
	job := r.pending[m.Version]
	if job == nil || len(job.waiters) == 0 {
		return nil
	}
	job.denied = append(job.denied, from)
	if len(m.Record) == 0 {
		return nil
	}
	rec, err := record.Parse(m.Record)
	if err != nil {
		return err
	}
	if rec.Reclaimed() {
		r.finish(m.Version, errs.New(errs.Stale, "read version %v: data was garbage-collected", m.Version))
		return nil
	}
	if err := rec.VerifyData(); err != nil {
		return err
	}
	r.finishIf(m.Version, nil, func(w *waiter) bool { return w.take(rec) })
	i := slices.IndexFunc(job.waiters, (*waiter).rewrites)
	if i < 0 {
		return nil
	}
	lsn := job.waiters[i].lsn
	r.loop.Work(func() { // the rewrite may have to wait for a compaction
		err := r.cfg.Log.Repair(lsn, rec)
		r.loop.Post(func() { r.onRewritten(m.Version, err) })
	})
	return nil
}

func (r *Repairer) onRewritten(v ids.Version, err error) {
	switch {
	case errors.Is(err, versionlog.ErrMismatch):
		r.loop.Logger.Warn("a peer's copy does not match the record; waiting for another", "version", v, "err", err)
	case r.pending[v] != nil:
		r.cfg.reportIfFinal(err, err)
		r.finishIf(v, err, (*waiter).rewrites)
	}
}

func (r *Repairer) finish(v ids.Version, err error) {
	r.finishIf(v, err, func(*waiter) bool { return true })
}

// finishIf finishes the waiters for v that match, and ends the repair if no others remain.
func (r *Repairer) finishIf(v ids.Version, err error, match func(*waiter) bool) {
	job := r.pending[v]
	var remaining []*waiter
	for _, w := range job.waiters {
		if match(w) {
			w.finish(err)
		} else {
			remaining = append(remaining, w)
		}
	}
	job.waiters = remaining
	if len(remaining) == 0 {
		delete(r.pending, v)
	}
}

// allDenied reports whether every other replica, connected or not, has answered without the data.
func (r *Repairer) allDenied(job *repair) bool {
	return !slices.ContainsFunc(r.loop.Nodes(), func(p ids.NodeID) bool {
		return p != r.loop.Self && !slices.Contains(job.denied, p)
	})
}

// Awaited returns the disconnected replicas, if a repair has long been waiting for them.
func (r *Repairer) Awaited() []ids.NodeID {
	for _, job := range r.pending { // in any order: one match is enough
		if job.waited > giveUpAfter {
			up := r.loop.Connected()
			return slices.DeleteFunc(r.loop.Nodes(), func(p ids.NodeID) bool { return slices.Contains(up, p) })
		}
	}
	return nil
}

// warnIfBlocked periodically logs the absent nodes that reads are waiting for.
func (r *Repairer) warnIfBlocked(now time.Duration) {
	if r.warnedAt > 0 && now-r.warnedAt < blockedWarningInterval {
		return
	}
	if absent := r.Awaited(); len(absent) > 0 {
		r.warnedAt = now
		r.loop.Logger.Warn("reads wait for data whose replicas are unreachable", "nodes", absent)
	}
}
