package shards

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
)

// ReadLatest returns a linearizable snapshot of a subgroup (G2). It waits for a read lease, and
// until the subgroup's operations that this node had acknowledged are applied; those include all
// that were delivered anywhere. It fails like Pending.Wait.
func (n *Node) ReadLatest(ctx context.Context, sub ids.Subgroup) (index.Reader, error) {
	p, err := n.ReadLatestAsync(sub)
	if err != nil {
		return nil, err
	}
	return p.Wait(ctx)
}

// ReadLatestAsync is the non-blocking form of ReadLatest.
func (n *Node) ReadLatestAsync(sub ids.Subgroup) (_ Pending, err error) {
	if err = n.cfg.checkSubgroup(sub); err != nil {
		return Pending{}, err
	}
	o := n.order
	p := Pending{n: n, isRead: true, sub: sub}
	if !n.lease.valid() {
		err = p.await(&waiter{sub: sub, kind: waitLease})
		return p, err
	}
	if acked := n.order.ackedIn[sub].Load(); o.applied.Load() < acked {
		err = p.await(&waiter{sub: sub, kind: waitApplied, until: acked})
		return p, err
	}
	p.now = o.appliedTime()
	if !n.lease.servedRead.Load() {
		n.lease.servedRead.Store(true)
	}
	if !n.lease.valid() { // p.now may include a trim that only the next view may show
		err = p.await(&waiter{sub: sub, kind: waitLease})
	}
	return p, err
}

// CanReadLatest reports whether ReadLatest would return at once for each of subs, or for every
// subgroup if none is given.
func (n *Node) CanReadLatest(subs ...ids.Subgroup) bool {
	if !n.lease.valid() {
		return false
	}
	if len(subs) == 0 {
		return n.order.applied.Load() >= n.order.acked.Load()
	}
	for _, sub := range subs {
		if int(sub) >= len(n.order.ackedIn) || n.order.applied.Load() < n.order.ackedIn[sub].Load() {
			return false
		}
	}
	return true
}

// ReadAt returns the state of a subgroup at t, once no operation at or before t can be delivered or
// lost (G3). It fails with errs.Future if t is in the future, with errs.BeforeBeginning if t
// precedes the first operation, and otherwise like Pending.Wait.
func (n *Node) ReadAt(ctx context.Context, sub ids.Subgroup, t hlc.Timestamp) (index.Reader, error) {
	p, err := n.ReadAtAsync(sub, t)
	if err != nil {
		return nil, err
	}
	return p.Wait(ctx)
}

// ReadAtAsync is the non-blocking form of ReadAt.
func (n *Node) ReadAtAsync(sub ids.Subgroup, t hlc.Timestamp) (_ Pending, err error) {
	if err = n.cfg.checkSubgroup(sub); err != nil {
		return Pending{}, err
	}
	o := n.order
	if t > o.appliedTime() && t > n.cfg.Physical() && int64(t) > n.callers.observed.Load() {
		return Pending{}, futureError(t, n.cfg.Physical())
	}
	if born := hlc.Timestamp(n.applier.born.Load()); !n.cfg.Imports && (born == 0 || t < born) {
		return Pending{}, errs.New(errs.BeforeBeginning, "history begins at %v", born)
	}
	p := Pending{n: n, isRead: true, sub: sub, at: t}
	if !o.isFinal(t) {
		err = p.await(&waiter{kind: waitFinal, until: uint64(t)})
	}
	return p, err
}

func futureError(t, now hlc.Timestamp) error {
	return errs.New(errs.Future, "%v is in the future; the time is %v", t, now)
}

// Applied returns the newest local state of a subgroup without waiting. It may be stale.
func (n *Node) Applied(sub ids.Subgroup) index.Reader { return n.cfg.Index.At(sub, hlc.Latest) }

// DeliverNow turns off delayed delivery for the operations that this node is acknowledging. Call it from
// the OnAcknowledge callback.
func (n *Node) DeliverNow() { n.callers.urgent.Store(true) }

// DeliverEagerly turns off delayed delivery until done is called. By default, operations of other
// nodes may stay unapplied for some milliseconds unless a read needs them.
func (n *Node) DeliverEagerly() (done func()) {
	n.callers.eager.Add(1)
	n.tryStep()
	return func() { n.callers.eager.Add(-1) }
}

// Retained returns the retained timestamps according to the local state. A historical read is valid
// only if its timestamp is still retained afterwards, since garbage collection runs concurrently.
func (n *Node) Retained() retention.Retained {
	return n.cfg.Machine.Retained(n.Applied(ids.Namespace))
}

// TimeOf returns the timestamp of a version. It fails with errs.NotFound if there is no such
// version, and with errs.Stale if its record was compacted away.
func (n *Node) TimeOf(v ids.Version) (hlc.Timestamp, error) {
	t, ok, err := n.log.FindVersion(v)
	if err != nil || ok {
		n.gaps.RepairCause(err) // so that a retry can succeed
		return t, err
	}
	if _, horizon := n.log.CompactionHorizon(); v <= horizon {
		return 0, errs.New(errs.Stale, "version %v was compacted away; only versions after %v remain", v, horizon)
	}
	return 0, errs.New(errs.NotFound, "no version %v", v)
}
