package shards

import (
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/compare"
	"dfs/shards/internal/loop"
	"dfs/shards/slow"
	"dfs/views"
)

// Status is a snapshot of a node's state.
type Status struct {
	View             views.View
	Open             bool          // the view accepts operations
	ClosedFor        time.Duration // for how long it has not, within Config.Heartbeat; 0 before the first view
	Full             []ids.NodeID  // members that have no disk space for new data
	Waiting          []ids.NodeID  // nodes that are needed to form a view
	LostState        []ids.NodeID  // nodes that block progress because they have lost their state
	Awaited          []ids.NodeID  // unreachable replicas for which reads are waiting
	FetchSource      ids.NodeID    // source of the current log fetch or state transfer, or 0
	TransferredBytes int64         // bytes received in the current state transfer, or 0
	Connected        []ids.NodeID  // connected nodes, including this one
	Evicted          error         // why this node has evicted itself, or nil

	// Mismatches lists the replicas whose state has differed since this one started, by node ID.
	Mismatches []compare.Mismatch

	// Slow lists the nodes that are far slower than their peers, in ascending order.
	Slow []slow.Member
	// Lag tells how far each member of an open view and each demoted node is behind this node,
	// beyond the delays of a healthy member. Its resolution is Config.Heartbeat.
	Lag map[ids.NodeID]time.Duration

	Born  hlc.Timestamp // timestamp of the cluster's first operation, or 0
	Order OrderStatus
	Subs  []SubgroupStatus // indexed by subgroup
}

// OrderStatus describes the total order as this node sees it.
type OrderStatus struct {
	Version   ids.Version   // last applied version
	Time      hlc.Timestamp // timestamp of Version
	Durable   ids.Version   // last version persisted by all members
	Frontier  hlc.Timestamp // no operation at or before this timestamp will be delivered
	Pending   int           // operations submitted here and not yet applied
	RingBytes int           // size of this node's ring
	RingUsed  int           // bytes of the ring that some member still needs
	Stalled   bool          // delivery is blocked by a full log
}

// SubgroupStatus describes one subgroup.
type SubgroupStatus struct {
	Applied uint64      // operations applied since the node started, including replay
	Version ids.Version // version of the last operation counted in Applied, or 0
}

// Progress is how far a replica has come. Each field only grows.
type Progress struct {
	Time    hlc.Timestamp // all operations up to this timestamp are applied
	Version ids.Version   // the last applied operation; at least the one at Time
	Durable ids.Version   // last version persisted by all members
	// DurableTime is the timestamp up to which all members have persisted the operations.
	DurableTime hlc.Timestamp

	// Visible is the last operation that a reader may have seen. It lags Version during a view change,
	// whose trim no reader sees before the next view opens, and which a takeover may still undo.
	Visible ids.Version
}

// Progress returns the replica's progress without blocking, even after it has stopped.
func (n *Node) Progress() Progress {
	o := n.order
	p := Progress{
		Time: o.appliedTime(), Version: ids.Version(o.version.Load()), Durable: ids.Version(o.durable.Load()),
		DurableTime: hlc.Timestamp(o.durableTime.Load()),
	}
	p.Visible = p.Version
	if o.hiding.Load() {
		p.Visible = min(p.Version, ids.Version(o.beforeTrim.Load()))
	}
	return p
}

// Serving reports, without blocking, whether this node is a member of an open view.
func (n *Node) Serving() bool {
	return n.callers.serving.Load() && n.Err() == nil && !loop.IsClosed(n.loop.Closed())
}

// LastView returns the latest view that has opened since this node started, or 0. It does not block.
func (n *Node) LastView() ids.ViewID { return ids.ViewID(n.callers.lastView.Load()) }

// Born returns the timestamp of the group's first operation, or 0. It does not block.
func (n *Node) Born() hlc.Timestamp { return hlc.Timestamp(n.applier.born.Load()) }

// AppliedBytes estimates the space taken by the operations applied since this node started.
func (n *Node) AppliedBytes() int64 { return n.applier.appliedBytes.Load() }

// Status asks the event loop for the node's state. It fails with errs.Interrupted if ctx ends
// first, and with errs.Unavailable if the node is closed.
func (n *Node) Status(ctx context.Context) (Status, error) {
	if loop.IsClosed(n.loop.Closed()) {
		return Status{}, n.loop.StoppedError()
	}
	out := make(chan Status, 1)
	n.loop.Inspect(func() { out <- n.StatusNow() })
	n.cfg.Scheduler.Expect(ctx, func() bool { return len(out) > 0 })
	select {
	case s := <-out:
		return s, nil
	case <-ctx.Done():
		return Status{}, errs.Wrap(errs.Interrupted, ctx.Err(), "asking for the status")
	}
}

// StatusNow is like Status, for an owner that calls Step itself. It must not run concurrently with
// Step.
func (n *Node) StatusNow() Status {
	s := Status{
		View: n.core.View(), Open: n.view.isOpen(), Connected: n.loop.Connected(),
		Waiting: n.core.Waiting(), LostState: n.core.NodesWithLostState(), Awaited: n.repairer.Awaited(),
		Born: hlc.Timestamp(n.applier.born.Load()), Subs: slices.Clone(n.applier.subgroups),
	}
	if !s.Open && n.view != nil {
		s.ClosedFor = n.cfg.Monotonic() - n.timers.lastOpen
	}
	if s.Open {
		for r, m := range n.view.Members {
			if ids.Rank(r) == n.view.rank && n.disks.Full() || n.view.diskFull(ids.Rank(r)) {
				s.Full = append(s.Full, m.Node)
			}
		}
	}
	s.Slow = n.demoter.detector.Slow(n.cfg.Monotonic())
	s.Mismatches = n.comparer.Mismatches()
	s.Lag = n.demoter.lags(n.view, s.Slow)
	if n.eviction.evicted {
		s.Evicted = n.eviction.reason
	}
	if f := n.fetcher.active; f != nil {
		s.FetchSource = f.sources[0]
	}
	if source, bytes := n.stateReceiver.Progress(); source != 0 {
		s.FetchSource = source
		s.TransferredBytes = bytes
	}
	n.callers.mu.Lock()
	defer n.callers.mu.Unlock()
	o := n.order
	s.Order = OrderStatus{
		Version: o.last, Time: o.appliedTime(), Durable: ids.Version(o.durable.Load()),
		Frontier: hlc.Timestamp(o.frontier.Load()), Pending: o.calls.len(), RingBytes: n.cfg.RingBytes,
		Stalled: len(o.stalled) > 0,
	}
	if o.outbox != nil {
		s.Order.RingBytes = o.outbox.Size()
		s.Order.RingUsed = o.outbox.Used()
	}
	return s
}

// IsSole reports whether this node is the only configured one. It does not block.
func (n *Node) IsSole() bool { return n.loop.GroupSize() == 1 }

// Monotonic reads Config.Monotonic.
func (n *Node) Monotonic() time.Duration { return n.cfg.Monotonic() }
