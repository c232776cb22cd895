package shards

import (
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/multicast"
	"dfs/versionlog/record"
)

// fullLogRetry is the shortest interval between attempts to append to a full log.
const fullLogRetry = hlc.Timestamp(50 * time.Millisecond)

// maxApplyBatch is the most records that are applied between two heartbeats. A normal step delivers
// no more (multicast.Config), but a trim can hold whole rings of small records, which take seconds
// on a busy machine.
const maxApplyBatch = 512

// deliver logs and applies messages and then frees their ring space. If the log is full, they
// stall, and the view with them; none is applied partially. If the stall lasts and a quorum has
// space, this replica evicts itself.
func (n *Node) deliver(ds []multicast.Delivery) {
	o := n.order
	wasFull := len(o.stalled) > 0
	if wasFull {
		ds = append(o.stalled, ds...)
		if now := n.cfg.Physical(); now >= o.stalledAt && now-o.stalledAt < fullLogRetry {
			o.stalled = ds
			return
		}
		o.stalled = nil
	}
	for len(ds) > 0 {
		batch := ds[:min(len(ds), maxApplyBatch)]
		if hold := n.cfg.HoldDelivery; hold != nil {
			held := slices.IndexFunc(batch, func(d multicast.Delivery) bool {
				return hold(d.Record.Subgroup(), d.Record.Op())
			})
			if held == 0 {
				o.stalled = slices.Clone(ds)
				return
			}
			if held > 0 {
				batch = batch[:held]
			}
		}
		batch = batch[:n.comparer.BeforeApplying(batch)]
		recs := make([]record.Record, len(batch))
		for i := range batch {
			recs[i] = batch[i].Record
		}
		if err := n.ingest(recs); err != nil {
			if errs.KindOf(err) != errs.NoSpace {
				n.loop.Fail(err)
				return
			}
			if !wasFull {
				n.logger.Error("the log is full: free some space on its disk", "err", err)
				o.stalledSince = n.cfg.Monotonic()
			}
			o.stalled = slices.Clone(ds)
			o.stalledAt = n.cfg.Physical()
			if n.cfg.Monotonic()-o.stalledSince >= n.cfg.SuspectAfter && n.view.peersHaveSpace() {
				n.eviction.request(err)
			}
			return
		}
		if wasFull {
			wasFull = false
			n.logger.Info("the log has space again")
		}
		o.mc.Logged(batch[len(batch)-1].Seq)
		ds = ds[len(batch):]
		if len(ds) > 0 {
			n.ping()
			n.loop.Fabric.Flush()
		}
	}
}

// ingestFetched is ingest for records from another node's log.
func (n *Node) ingestFetched(recs []record.Record) error {
	n.log.ExpectErased()
	return n.ingest(recs)
}

// ingest logs and applies delivered or fetched records, and notifies the callers (G5). After
// errs.NoSpace nothing has changed, and the call may be repeated.
func (n *Node) ingest(recs []record.Record) error {
	began := n.cfg.Monotonic()
	end := n.log.End()
	defer func() { n.demoter.onApplied(n.cfg.Monotonic()-began, uint64(n.log.End()-end)) }()
	logged := n.applier.withoutVolatileData(recs)
	lsns, err := n.applier.append(logged)
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "appending to the log")
	}
	n.eviction.backoff = 0
	o := n.order
	if o.unsynced.len() == 0 {
		n.syncer.startDelay(o)
	}
	results, err := n.applier.apply(lsns, logged, n.log.End())
	if err != nil {
		return err
	}
	o.unsynced.push(batchEnd{end: n.log.End(), version: o.last})
	o.uncommitted.push(o.lastPosition())
	for _, fn := range n.onDeliver {
		for i, r := range recs {
			if results[i].Kind == errs.OK {
				fn(Delivery{Result: results[i], Sub: r.Subgroup(), Op: r.Op(), record: r})
			}
		}
	}
	n.completeCalls(recs, results)
	for _, fn := range n.onApply {
		for i, r := range recs {
			if results[i].Kind == errs.OK {
				h := r.Header()
				fn(h.Subgroup, h.Origin, h.Timestamp, r.Op())
			}
		}
	}
	return nil
}

// completeCalls passes results to the local submitters, or holds them if no view is open.
func (n *Node) completeCalls(recs []record.Record, results []Result) {
	c := &n.callers
	o := n.order
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, r := range recs {
		h := r.Header()
		own := h.Origin == n.cfg.Self.Node && h.Incarnation == n.cfg.Self.Incarnation
		if !own || o.calls.len() == 0 || (*o.calls.front()).counter != h.Counter {
			continue
		}
		call := o.calls.pop()
		if n.view.isOpen() {
			c.finishCallLocked(call, results[i], nil)
		} else {
			c.held = append(c.held, heldResult{call, results[i]})
		}
	}
	if c.cork.count.Load() > 0 {
		n.loop.Bell.Ring() // operations were corked behind these during this step (G18)
	}
}
