package shards

import (
	"encoding/binary"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/multicast"
	"dfs/shards/statemachine"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// appliedMark is what the index has of the log; it is kept in the index, atomically with it.
type appliedMark struct {
	next versionlog.LSN // the first record that is not applied
	born hlc.Timestamp  // of the first operation ever
}

const (
	metaApplied = "applied"
	metaOrigin  = "origin."
	metaOrigins = "origins" // whose there are
	metaOrder   = "order."
)

// retryFull is how often a full log is tried again.
const retryFull = hlc.Timestamp(50 * time.Millisecond)

// applyAtOnce is how many records are applied between two signs of life. A step delivers no more (multicast.Config); the
// end of a view may bring whole rings of small ones, which take seconds where others want the processor too.
const applyAtOnce = 512

// deliver logs and applies messages and then gives up their place in the rings. If the log has no
// room, they wait, and everyone with them: nothing is half-applied. When that lasts and the others have room, they go on
// without this replica.
func (n *Node) deliver(o *order, ds []multicast.Delivery) {
	full := len(o.stalled) > 0
	if full {
		ds = append(o.stalled, ds...)
		if now := n.cfg.Physical(); now >= o.stalledAt && now-o.stalledAt < retryFull {
			o.stalled = ds
			return
		}
		o.stalled = nil
	}
	for len(ds) > 0 {
		some := ds[:min(len(ds), applyAtOnce)]
		recs := make([]record.Record, len(some))
		for i := range some {
			recs[i] = n.stored(&n.view.homes, some[i].Record)
		}
		if err := n.ingest(o, recs); err != nil {
			if errs.KindOf(err) != errs.NoSpace {
				n.fail(err)
				return
			}
			if !full {
				n.log.Error("the log is full: free space on the disk of the data directory", "err", err)
				o.stalledSince = n.cfg.Monotonic()
			}
			o.stalled, o.stalledAt = append([]multicast.Delivery(nil), ds...), n.cfg.Physical()
			if n.cfg.Monotonic()-o.stalledSince >= n.cfg.SuspectAfter && n.othersHaveRoom() {
				n.abstain(err)
			}
			return
		}
		if full {
			full = false
			n.log.Info("the log has room again")
		}
		o.mc.Logged(some[len(some)-1].Seq)
		if ds = ds[len(some):]; len(ds) > 0 {
			n.ping()
			n.fab.Flush()
		}
	}
}

// ingest appends records to the log, applies them, and lets everyone see them. An error of kind errs.NoSpace means
// that nothing happened, and that the same may be tried again.
func (n *Node) ingest(o *order, recs []record.Record) error {
	lsns, err := n.append(recs)
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "appending to the log")
	}
	n.absence.pause = 0
	if o.unsynced.len() == 0 {
		n.startWaiting(o)
	}
	if n.cfg.Monotonic() < n.hot && len(lsns) > 0 {
		n.cfg.Log.Hurry(lsns[0]) // while it is applied
	}
	results, err := n.apply(o, lsns, recs, n.cfg.Log.End())
	if err != nil {
		return err
	}
	o.unsynced.push(mark{end: n.cfg.Log.End(), ver: o.last})
	o.undurable.push(moment{o.last, o.timeNow()})
	n.answer(o, recs, results)
	return nil
}

// append appends to the log, and has the log's next segment made beside the steps if there is none: with a busy disk that takes a
// tenth of a second, for which every member would wait.
func (n *Node) append(recs []record.Record) ([]versionlog.LSN, error) {
	lsns, err := n.cfg.Log.Append(recs)
	if !n.cfg.Log.Reserved() && n.reserving.CompareAndSwap(false, true) {
		n.cfg.Work(func() {
			_ = n.cfg.Log.Reserve() // the next Append says it too
			n.reserving.Store(false)
		})
	}
	return lsns, err
}

// apply runs the state machines over records that are in the log, which go up to next, and commits the
// outcome. It needs only the heads of the records.
func (n *Node) apply(o *order, lsns []versionlog.LSN, recs []record.Record, next versionlog.LSN) ([]Result, error) {
	tx := n.cfg.Index.Begin()
	results := make([]Result, len(recs))
	var h record.Header
	changed, lacks := map[ids.NodeID]bool{}, false
	for i, r := range recs {
		h = r.Header()
		results[i] = Result{Timestamp: h.Timestamp, Version: h.Version}
		if n.applied.born == 0 {
			n.bornAt.Store(int64(h.Timestamp))
			n.applied.born = h.Timestamp
		}
		if r.DataLen() > 0 {
			n.written[h.Subgroup] = h.Version
		}
		if r.Hollow() && !r.Gone() {
			lacks = n.noteHollow(h, lsns[i]) || lacks
		}
		if !n.first(h) {
			continue
		}
		changed[h.Origin] = true
		n.volume.Add(n.cfg.Machine.Cost(r.Op()) + int64(h.DataLen))
		n.subs[h.Subgroup].Applied++
		n.subs[h.Subgroup].Version = h.Version
		w, data := tx.Writer(h.Subgroup, h.Timestamp), statemachine.DataRef{LSN: uint64(lsns[i]), Len: int(h.DataLen)}
		results[i].Kind, results[i].Body = n.cfg.Machine.Apply(w, h.Subgroup, h.Timestamp, r.Op(), data)
	}
	n.applied.next = next
	n.saveMarks(tx, o, h, changed)
	if lacks {
		n.saveLacks(tx)
	}
	if err := commit(tx); err != nil {
		return nil, err
	}
	o.last, o.stamp = h.Version, h.Timestamp
	n.clock.Observe(h.Timestamp)
	o.now.Store(int64(h.Timestamp))
	o.frontier.Store(max(o.frontier.Load(), int64(h.Timestamp)))
	return results, nil
}

// AppliedBytes estimates the space taken by the operations applied since this node started.
func (n *Node) AppliedBytes() int64 { return n.volume.Load() }

// commit tells the index of what is in the log. If that finds no room it is errs.IO: the same must not be appended again, and the
// index takes nothing more in this life.
func commit(tx *index.Tx) error {
	err := tx.Commit()
	if err == nil {
		return nil
	}
	kind := errs.KindOf(err)
	if kind == errs.NoSpace {
		kind = errs.IO
	}
	return errs.Wrap(kind, err, "committing to the index")
}

// first reports whether an operation was not applied before (G4).
func (n *Node) first(h record.Header) bool {
	seen := n.origins[h.Origin]
	if h.Incarnation < seen.incarnation || h.Incarnation == seen.incarnation && h.Counter <= seen.counter {
		return false
	}
	n.origins[h.Origin] = origin{incarnation: h.Incarnation, counter: h.Counter}
	return true
}

func (n *Node) saveMarks(tx *index.Tx, o *order, last record.Header, changed map[ids.NodeID]bool) {
	n.saveApplied(tx)
	le := binary.LittleEndian
	b := le.AppendUint64(nil, uint64(last.Version))
	b = le.AppendUint64(b, uint64(last.Timestamp))
	tx.SetMeta(metaOrder+string(rune('0'+o.id)), le.AppendUint64(b, uint64(o.safe.Load())))
	if len(n.origins) != n.savedOrigins {
		n.savedOrigins = len(n.origins)
		b = nil
		for node := range n.origins {
			b = le.AppendUint32(b, uint32(node))
		}
		tx.SetMeta(metaOrigins, b)
	}
	for node := range changed {
		b = le.AppendUint64(nil, uint64(n.origins[node].incarnation))
		tx.SetMeta(originKey(node), le.AppendUint64(b, n.origins[node].counter))
	}
}

func (n *Node) saveApplied(tx *index.Tx) {
	le := binary.LittleEndian
	b := le.AppendUint64(nil, uint64(n.applied.next))
	tx.SetMeta(metaApplied, le.AppendUint64(b, uint64(n.applied.born)))
}

// IndexedUpTo returns the version up to which an index has the operations of a log.
func IndexedUpTo(x *index.Index) ids.Version {
	b, ok := x.Meta(metaOrder + "0")
	if !ok || len(b) < 8 {
		return 0
	}
	return ids.Version(binary.LittleEndian.Uint64(b))
}

// knownNodes returns the nodes whose operations the index has.
func (n *Node) knownNodes() []ids.NodeID {
	var nodes []ids.NodeID
	b, _ := n.cfg.Index.Meta(metaOrigins)
	for ; len(b) >= 4; b = b[4:] {
		nodes = append(nodes, ids.NodeID(binary.LittleEndian.Uint32(b)))
	}
	n.savedOrigins = len(nodes)
	return nodes
}

func originKey(node ids.NodeID) string {
	return metaOrigin + string(binary.BigEndian.AppendUint32(nil, uint32(node)))
}

// answer tells those who submitted the operations here. What was delivered between two views is answered when the next
// one is open everywhere (answerHeld): until then a node that is left out may answer reads without it.
func (n *Node) answer(o *order, recs []record.Record, results []Result) {
	n.mu.Lock()
	for i, r := range recs {
		h := r.Header()
		if h.Origin == n.cfg.Self.Node && h.Incarnation == n.cfg.Self.Incarnation && o.calls.len() > 0 {
			if call := *o.calls.front(); call.counter == h.Counter {
				o.calls.pop()
				if n.view != nil && n.view.open {
					n.finishLocked(call, results[i], nil)
				} else {
					n.held = append(n.held, heldAnswer{call, results[i]})
				}
			}
		}
	}
	n.mu.Unlock()
	for _, fn := range n.onApply {
		for i, r := range recs {
			if results[i].Kind == errs.OK {
				h := r.Header()
				fn(h.Subgroup, h.Origin, h.Timestamp, r.Op())
			}
		}
	}
}

// answerHeld tells calls of what was delivered between two views, once the next one is open at all its members: at each that means
// that the lease on the last one which it gave to somebody who is left out is over. Who is left out may have one from any of them.
func (n *Node) answerHeld(v *activeView) {
	if len(n.held) == 0 || !v.seenOpen() {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, h := range n.held {
		n.finishLocked(h.call, h.result, nil)
	}
	n.held = nil
}

// heldAnswer is what a call is to be told when a view is open everywhere.
type heldAnswer struct {
	call   *Call
	result Result
}

// recover brings the index up to the end of the log.
func (n *Node) recover() error {
	le := binary.LittleEndian
	if b, ok := n.cfg.Index.Meta(metaApplied); ok && len(b) == 16 {
		n.applied = appliedMark{next: versionlog.LSN(le.Uint64(b)), born: hlc.Timestamp(le.Uint64(b[8:]))}
		n.bornAt.Store(int64(n.applied.born))
	}
	for _, node := range n.knownNodes() {
		if b, ok := n.cfg.Index.Meta(originKey(node)); ok && len(b) == 16 {
			n.origins[node] = origin{incarnation: uint32(le.Uint64(b)), counter: le.Uint64(b[8:])}
		}
	}
	for _, o := range n.orders {
		if b, ok := n.cfg.Index.Meta(metaOrder + string(rune('0'+o.id))); ok && len(b) == 24 {
			o.last, o.stamp = ids.Version(le.Uint64(b)), hlc.Timestamp(le.Uint64(b[8:]))
			o.safe.Store(int64(le.Uint64(b[16:])))
			n.settle(o, hlc.Timestamp(le.Uint64(b[8:])))
		}
	}
	if n.applied.next > n.cfg.Log.End() {
		return errs.New(errs.Corrupt, "the index is ahead of the log (%d, the log ends at %d): the log lost what was durable", n.applied.next, n.cfg.Log.End())
	}
	if _, whole := n.cfg.Log.Whole(); n.orders[0].last < whole {
		return ErrNotWhole
	}
	n.loadLacks()
	n.written = slices.Repeat([]ids.Version{n.orders[0].last}, len(n.subs)) // the index does not know it better
	if err := n.replay(); err != nil {
		return err
	}
	if err := n.recoverLacks(); err != nil {
		return err
	}
	// What is in the log may not have been synced by the life that wrote it.
	if _, err := n.cfg.Log.Sync(); err != nil {
		return errs.Wrap(errs.KindOf(err), err, "syncing the recovered log")
	}
	for _, o := range n.orders {
		o.durable.Store(0)
		n.settle(o, o.timeNow())
	}
	return nil
}

// settle notes where an order ends while there is no view.
func (n *Node) settle(o *order, t hlc.Timestamp) {
	n.clock.Observe(t)
	o.now.Store(int64(t))
	o.frontier.Store(max(o.frontier.Load(), int64(t)))
}

// replay applies the records that the index lacks, in batches. It reads heads only, so damaged data is no hindrance.
func (n *Node) replay() error {
	const batch = 512
	o := n.orders[0]
	var lsns []versionlog.LSN
	var recs []record.Record
	var copies []copied
	var next versionlog.LSN
	flush := func() error {
		upto := next
		if len(recs) > 0 {
			upto = n.applied.next // these are applied after the copies, and only then counted
		}
		err := n.noteCopies(copies, upto)
		if err == nil && len(recs) > 0 {
			_, err = n.apply(o, lsns, recs, next)
		}
		lsns, recs, copies = lsns[:0], recs[:0], copies[:0]
		return err
	}
	err := n.cfg.Log.Heads(n.applied.next, func(lsn versionlog.LSN, r record.Record) error {
		size, err := record.PeekSize(r)
		if err != nil {
			return err
		}
		if r.Kind() == record.Copy {
			of, err := versionlog.CopiedFrom(r)
			if err == nil && len(copies) == batch {
				err = flush()
			}
			copies, next = append(copies, copied{of, lsn}), lsn+versionlog.LSN(size)
			return err
		}
		if r.Kind() != record.Op {
			return nil
		}
		at, err := n.orderOf(r.Header().Subgroup)
		if err != nil {
			return errs.Wrap(errs.Corrupt, err, "log record at %d", lsn)
		}
		if at != o || len(recs) == batch {
			if err := flush(); err != nil {
				return err
			}
			o = at
		}
		lsns, recs = append(lsns, lsn), append(recs, append(record.Record(nil), r...))
		next = lsn + versionlog.LSN(size)
		return nil
	})
	if err == nil {
		err = flush()
	}
	return err
}

func (n *Node) born() hlc.Timestamp { return hlc.Timestamp(n.bornAt.Load()) }
