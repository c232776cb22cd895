package shards

import (
	"errors"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

const (
	repairRetryInterval = time.Second
	repairGiveUpAfter   = 5 * time.Second // minimum time before a repair fails

	blockedWarningInterval = time.Minute
)

var errNoCopy = errs.New(errs.Unavailable, "no other node has sent a good copy")

// repairer rewrites corrupt local data. It asks all connected peers for the record and uses the
// first intact copy. A repair waits while an absent replica may have one (G9). A metadata-only record
// has no room for its data, so the copy then goes only to the reader; backfill stores it.
type repairer struct {
	*env
	log       repairLog
	copies    copyIndex
	gaps      *gapRepairer
	rebuilder *rebuilder

	pending  map[ids.Version]*repair
	warnedAt time.Duration // last warning about blocked repairs, by Config.Monotonic
}

// repair is the state of one record's repair.
type repair struct {
	waited  time.Duration // total wait, excluding pauses of this node
	askedAt time.Duration // last broadcast, by Config.Monotonic
	denied  []ids.NodeID  // peers that have responded to it without ending the repair
	waiters []*repairWaiter
}

// repairWaiter is one caller's request for a repair.
type repairWaiter struct {
	future
	lsn     versionlog.LSN
	version ids.Version

	missing record.Record // the local record, if it is metadata-only
	data    []byte        // the result for such a record
}

// rewrites reports whether w waits for local data to be rewritten, rather than for missing data.
func (w *repairWaiter) rewrites() bool { return w.missing == nil }

// take keeps the data of rec if w is missing that data, and reports whether it did.
func (w *repairWaiter) take(rec record.Record) bool {
	if w.rewrites() || rec.MetadataOnly() || !rec.SameData(w.missing) {
		return false
	}
	w.data = rec.Data()
	return true
}

// repairAsync starts repairing the record at lsn: first its metadata if necessary, then its data.
// It reads the log and is called off the event loop.
func (r *repairer) repairAsync(lsn versionlog.LSN) *repairWaiter {
	w := &repairWaiter{future: newFuture(), lsn: lsn}
	_, err := r.log.Metadata(lsn)
	if kind := errs.KindOf(err); kind != errs.Corrupt && kind != errs.IO {
		r.repairData(w)
		return w
	}
	r.gaps.repair(lsn, func(err error) {
		if err != nil {
			w.finish(err)
			return
		}
		r.cfg.Work(func() {
			if _, err := r.log.Record(lsn); err != nil {
				r.repairData(w)
				return
			}
			w.finish(nil)
		})
	})
	return w
}

// repairCause starts to repair the corruption of the log that caused err, if any, and ignores the
// outcome. It is called off the event loop.
func (r *repairer) repairCause(err error) {
	if c := corruption(err); c != nil {
		r.repairAsync(c.LSN)
	} else if errs.KindOf(err) == errs.Corrupt {
		r.rebuilder.report(err)
	}
}

// repairData looks up the record's version and hands w to the event loop.
func (r *repairer) repairData(w *repairWaiter) {
	meta, err := r.log.Metadata(w.lsn)
	if err != nil {
		w.finish(err)
		return
	}
	if w.version = meta.Header().Version; meta.MetadataOnly() {
		w.missing = meta
	}
	r.post(func() { r.start(w) })
}

func (r *repairer) start(w *repairWaiter) {
	if r.clusterSize() == 1 {
		w.finish(errNoCopy)
		return
	}
	job := r.pending[w.version]
	if job == nil {
		job = &repair{}
		r.pending[w.version] = job
	}
	job.waiters = append(job.waiters, w)
	r.request(w.version, job)
}

func (r *repairer) request(v ids.Version, job *repair) {
	job.askedAt, job.denied = r.cfg.Monotonic(), nil
	r.broadcast(wire.RepairReq{Version: v})
}

// tick repeats requests, since other peers may have connected, and fails hopeless repairs.
func (r *repairer) tick(elapsed time.Duration) {
	now := r.cfg.Monotonic()
	for _, v := range slices.Sorted(maps.Keys(r.pending)) { // sorted to keep simulations deterministic
		job := r.pending[v]
		job.waited += elapsed
		job.waiters = slices.DeleteFunc(job.waiters, func(w *repairWaiter) bool { return w.abandoned.Load() })
		switch {
		case len(job.waiters) == 0:
			delete(r.pending, v)
		case now-job.askedAt <= repairRetryInterval:
		case job.waited > repairGiveUpAfter && r.allDenied(job),
			r.cfg.softExpired(job.waited, repairGiveUpAfter):
			r.finish(v, errNoCopy)
		default:
			r.request(v, job)
		}
	}
}

func (r *repairer) onResponse(from ids.NodeID, m wire.RepairResp) error {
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
	r.finishIf(m.Version, nil, func(w *repairWaiter) bool { return w.take(rec) })
	i := slices.IndexFunc(job.waiters, (*repairWaiter).rewrites)
	if i < 0 {
		return nil
	}
	lsn := job.waiters[i].lsn
	r.cfg.Work(func() { // the rewrite may have to wait for a compaction
		err := r.log.Repair(lsn, rec)
		r.post(func() { r.onRewritten(m.Version, err) })
	})
	return nil
}

func (r *repairer) onRewritten(v ids.Version, err error) {
	switch {
	case errors.Is(err, versionlog.ErrMismatch):
		r.logger.Warn("a peer's copy does not match the record; waiting for another", "version", v, "err", err)
	case r.pending[v] != nil:
		r.rebuilder.reportIfFinal(err, err)
		r.finishIf(v, err, (*repairWaiter).rewrites)
	}
}

func (r *repairer) finish(v ids.Version, err error) {
	r.finishIf(v, err, func(*repairWaiter) bool { return true })
}

// finishIf finishes the waiters for v that match, and ends the repair if no others remain.
func (r *repairer) finishIf(v ids.Version, err error, match func(*repairWaiter) bool) {
	job := r.pending[v]
	var remaining []*repairWaiter
	for _, w := range job.waiters {
		if match(w) {
			w.finish(err)
		} else {
			remaining = append(remaining, w)
		}
	}
	if job.waiters = remaining; len(remaining) == 0 {
		delete(r.pending, v)
	}
}

// allDenied reports whether every other replica, connected or not, has answered without the data.
func (r *repairer) allDenied(job *repair) bool {
	return !slices.ContainsFunc(r.configuredIDs(), func(p ids.NodeID) bool {
		return p != r.cfg.Self.Node && !slices.Contains(job.denied, p)
	})
}

// awaited returns the disconnected replicas, if a repair has long been waiting for them.
func (r *repairer) awaited() []ids.NodeID {
	for _, job := range r.pending { // in any order: one match is enough
		if job.waited > repairGiveUpAfter {
			up := r.connected()
			return slices.DeleteFunc(r.configuredIDs(), func(p ids.NodeID) bool { return slices.Contains(up, p) })
		}
	}
	return nil
}

// warnIfBlocked periodically logs the absent nodes that reads are waiting for.
func (r *repairer) warnIfBlocked(now time.Duration) {
	if r.warnedAt > 0 && now-r.warnedAt < blockedWarningInterval {
		return
	}
	if absent := r.awaited(); len(absent) > 0 {
		r.warnedAt = now
		r.logger.Warn("reads wait for data whose replicas are unreachable", "nodes", absent)
	}
}
