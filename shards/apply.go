package shards

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"

	"dfs/internal/index"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/logmeta"
	"dfs/shards/statemachine"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// applier appends records to the log and runs the state machine on them, exactly once each.
type applier struct {
	*env
	log     appendLog
	order   *order
	missing *missingData
	hashes  logmeta.Hashes
	sharer  statemachine.Sharer // the machine, or nil

	clock        hlc.Clock             // has observed every applied timestamp
	next         versionlog.LSN        // first record that is not applied
	origins      map[ids.NodeID]origin // deduplication table (G4)
	savedOrigins int                   // number of nodes listed under logmeta.KeyOrigins
	subgroups    []SubgroupStatus

	born         atomic.Int64 // timestamp of the cluster's first operation, or 0
	appliedBytes atomic.Int64 // see Node.AppliedBytes
	reserving    atomic.Bool  // the log's next segment is being allocated
}

// origin identifies the last applied operation of one node.
type origin struct {
	incarnation uint32
	counter     uint64
}

func newApplier(e *env, log appendLog, o *order, missing *missingData) *applier {
	sharer, _ := e.cfg.Machine.(statemachine.Sharer)
	return &applier{
		env: e, log: log, order: o, missing: missing, hashes: logmeta.NewHashes(log, e.cfg.Index), sharer: sharer,
		origins: map[ids.NodeID]origin{}, subgroups: make([]SubgroupStatus, e.cfg.subgroups()),
	}
}

// append appends to the log and allocates its next segment in the background. On a busy disk that
// takes 100 ms, for which all members would otherwise wait.
func (a *applier) append(recs []record.Record) ([]versionlog.LSN, error) {
	lsns, err := a.log.Append(recs)
	if !a.log.Reserved() && a.reserving.CompareAndSwap(false, true) {
		a.loop.Work(func() {
			_ = a.log.Reserve() // a later Append reports the same error
			a.reserving.Store(false)
		})
	}
	return lsns, err
}

// apply runs the state machine on a batch of logged records that ends at next. It needs only their
// metadata.
func (a *applier) apply(lsns []versionlog.LSN, recs []record.Record, next versionlog.LSN) ([]Result, error) {
	results := make([]Result, len(recs))
	for done := 0; done < len(recs); {
		count, err := a.applyTx(lsns[done:], recs[done:], next, results[done:])
		if err != nil {
			return nil, err
		}
		done += count
	}
	return results, nil
}

// applyTx applies as many of recs as one index transaction can take, and returns their number.
func (a *applier) applyTx(
	lsns []versionlog.LSN, recs []record.Record, next versionlog.LSN, results []Result,
) (count int, err error) {
	tx := a.cfg.Index.Begin()
	defer func() {
		// A failed index reports rows as absent, which can violate the state machine's invariants.
		if failed := a.cfg.Index.Err(); failed != nil && recover() != nil {
			tx.Discard()
			count = 0
			err = failed
		}
	}()
	var h record.Header
	prefix := a.order.lastPrefix()
	changedOrigins := map[ids.NodeID]bool{}
	missingChanged := false
	for i, r := range recs {
		invalid := a.cfg.validate(r.Subgroup(), r.Op(), r.DataLen())
		if invalid != nil && i == 0 { // G22
			tx.Discard()
			return 0, halt(fmt.Sprint("operation ", r.Header().Version), invalid)
		}
		if invalid != nil || a.readsUncommitted(tx, r) {
			next = lsns[i]
			break
		}
		count++
		h = r.Header()
		prefix = a.hashes.Extend(tx, prefix, r)
		results[i] = Result{Timestamp: h.Timestamp, Version: h.Version}
		if a.born.Load() == 0 {
			a.born.Store(int64(h.Timestamp))
		}
		if r.MetadataOnly() && !r.Reclaimed() {
			missingChanged = a.missing.add(h.Version, lsns[i]) || missingChanged
		}
		if !a.markIfNew(h) {
			continue
		}
		changedOrigins[h.Origin] = true
		if cost := a.cfg.Machine.Cost(r.Op()); cost > 0 {
			a.appliedBytes.Add(cost + int64(h.DataLen))
		}
		a.subgroups[h.Subgroup].Applied++
		a.subgroups[h.Subgroup].Version = h.Version
		data := statemachine.DataRef{LSN: uint64(lsns[i]), Len: int(h.DataLen), Sum: checksum.Sum{CRC: r.DataCRC()}}
		results[i].Kind, results[i].Body = a.run(tx, &h, r.Op(), data)
	}
	a.setNext(tx, next)
	logmeta.Set(tx, logmeta.KeyOrder, uint64(h.Version), uint64(h.Timestamp), uint64(a.order.durableTime.Load()))
	logmeta.Set(tx, logmeta.KeyHash, prefix.Hash)
	a.saveOrigins(tx, changedOrigins)
	if missingChanged {
		a.missing.save(tx)
	}
	if err := logmeta.Commit(tx); err != nil {
		return 0, err
	}
	a.advance(prefix)
	return count, nil
}

// readsUncommitted reports whether an operation reads the history of a subgroup that tx has changed.
// It would miss those changes, on the replicas that happen to batch it with them (G1).
func (a *applier) readsUncommitted(tx *index.Tx, r record.Record) bool {
	if a.sharer == nil {
		return false
	}
	source, ok := a.sharer.Source(r.Subgroup(), r.Op())
	return ok && source.At != 0 && tx.Touches(source.Sub)
}

// run passes one operation to the state machine.
func (a *applier) run(tx *index.Tx, h *record.Header, op []byte, data statemachine.DataRef) (errs.Kind, []byte) {
	if d, ok := a.cfg.Machine.(statemachine.Dispatcher); ok {
		return d.Dispatch(tx, h.Subgroup, h.Origin, h.Timestamp, op, data)
	}
	if a.sharer != nil {
		if source, ok := a.sharer.Source(h.Subgroup, op); ok {
			w := tx.Writer(h.Subgroup, h.Timestamp)
			return a.sharer.Share(dataformat.Current, w, h.Timestamp, op, source.In(tx, a.cfg.Machine), tx.Reader(0))
		}
	}
	return a.cfg.Machine.Apply(dataformat.Current, tx.Writer(h.Subgroup, h.Timestamp), h.Subgroup, h.Timestamp, op, data)
}

// advance records the last applied operation.
func (a *applier) advance(last logmeta.Prefix) {
	o := a.order
	o.last = last.Version
	o.lastTime = last.Time
	o.hash = last.Hash
	a.clock.Observe(last.Time)
	o.version.Store(uint64(last.Version))
	o.now.Store(int64(last.Time))
	o.advanceFrontier(last.Time)
}

// applyCopies indexes copies that are in the log, which is then applied up to next.
func (a *applier) applyCopies(copies []logmeta.Copy, next versionlog.LSN) error {
	if len(copies) == 0 {
		return nil
	}
	tx := a.cfg.Index.Begin()
	for _, c := range copies {
		c.Save(tx)
	}
	a.setNext(tx, next)
	a.missing.save(tx)
	return logmeta.Commit(tx)
}

// markIfNew adds an operation to the deduplication table, or returns false for a duplicate (G4).
func (a *applier) markIfNew(h record.Header) bool {
	seen := a.origins[h.Origin]
	if h.Incarnation < seen.incarnation || h.Incarnation == seen.incarnation && h.Counter <= seen.counter {
		return false
	}
	a.origins[h.Origin] = origin{incarnation: h.Incarnation, counter: h.Counter}
	return true
}

func (a *applier) setNext(tx *index.Tx, next versionlog.LSN) {
	a.next = next
	logmeta.Set(tx, logmeta.KeyApplied, uint64(next), uint64(a.born.Load()))
}

func (a *applier) saveOrigins(tx *index.Tx, changed map[ids.NodeID]bool) {
	if len(a.origins) != a.savedOrigins {
		a.savedOrigins = len(a.origins)
		var b []byte
		for node := range a.origins {
			b = binary.LittleEndian.AppendUint32(b, uint32(node))
		}
		tx.SetMeta(logmeta.KeyOrigins, b)
	}
	for node := range changed {
		logmeta.Set(tx, logmeta.OriginKey(node), uint64(a.origins[node].incarnation), a.origins[node].counter)
	}
}

// IndexedUpTo returns the version of the last operation applied to x, or 0.
func IndexedUpTo(x *index.Index) ids.Version { return logmeta.LastVersion(x) }

// withoutVolatileData returns recs as the log stores them (G17). It does not modify recs.
func (a *applier) withoutVolatileData(recs []record.Record) []record.Record {
	m, ok := a.cfg.Machine.(statemachine.Messenger)
	logged := recs
	for i, r := range recs {
		if ok && r.DataLen() > 0 && m.IsVolatile(r.Subgroup(), r.Op()) {
			if &logged[0] == &recs[0] {
				logged = slices.Clone(recs)
			}
			logged[i] = r.AsReclaimed()
		}
	}
	return logged
}
