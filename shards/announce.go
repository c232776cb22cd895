package shards

import (
	"bytes"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/versionlog/record"
)

// OnApply adds a callback for every successful operation, in delivery order. When fn runs, the
// index shows the operation, and no read that must see it has returned. fn runs on the event loop
// and must not block. Call OnApply before Start.
func (n *Node) OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	n.onApply = append(n.onApply, fn)
}

// A Delivery is a successful operation. Op is valid only during the callback that receives it.
type Delivery struct {
	Result
	Sub ids.Subgroup
	Op  []byte

	record record.Record
}

// Data returns a verified copy of the operation's data. ok is false if this node lacks the data: it
// has fetched the operation from a log that had none for it. Call it during the callback.
func (d *Delivery) Data() (data []byte, ok bool) {
	if d.record.MetadataOnly() || d.record.VerifyData() != nil {
		return nil, false
	}
	return bytes.Clone(d.record.Data()), true
}

// OnDeliver is like OnApply, for a callback that needs the result or the data (G17). It runs before
// the operation's Call is done.
func (n *Node) OnDeliver(fn func(Delivery)) { n.onDeliver = append(n.onDeliver, fn) }

// OnAcknowledge sets a callback for cache invalidation (G10). fn sees each operation before this
// node acknowledges or publishes it. It is also called with a nil op for each subgroup when
// operations that it has not seen may become visible, as after a view change.
//
// A ReadLatest that starts after fn was entered shows the operation, and no node shows it before fn
// returns. fn runs on the event loop. It may block for a few milliseconds, which the peers see as a
// short pause. Call OnAcknowledge before Start.
func (n *Node) OnAcknowledge(fn func(sub ids.Subgroup, op []byte)) { n.onAck = fn }

// ReadLeaseRemaining returns how long a result of ReadLatest may be cached, unless the OnAcknowledge
// callback invalidates it: no view without this node opens before then. It is at most
// Config.LeaseFor even on a single node, since other nodes may join and then exclude it.
func (n *Node) ReadLeaseRemaining() time.Duration { return n.lease.remaining() }

// announce reports the operations that the next push will acknowledge or publish (G10).
func (n *Node) announce() {
	o := n.order
	report := func(r record.Record) {
		o.bulk.contended = o.bulk.contended || r.DataLen() < bulkBytes
		o.ackedIn[r.Subgroup()].Store(o.acked.Load())
		if n.onAck != nil {
			n.onAck(r.Subgroup(), r.Op())
		}
	}
	o.mc.Published(report)
	o.mc.Arrived(func(_ ids.Rank, r record.Record) { report(r) })
}

// announceAll reports that any state may have changed.
func (n *Node) announceAll() {
	if n.onAck == nil {
		return
	}
	for sub := range n.cfg.subgroups() {
		n.onAck(ids.Subgroup(sub), nil)
	}
}

// endLease invalidates all caches and makes current reads wait for the next view.
func (n *Node) endLease() {
	n.lease.expiry.Store(0)
	n.announceAll()
	if o := n.order; !o.hiding.Load() { // see Progress.Visible
		o.beforeTrim.Store(o.version.Load())
		o.hiding.Store(true)
	}
}
