package shards

import (
	"sync/atomic"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/multicast"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// An order is this node's state of the group's total order, across all views.
type order struct {
	// Owned by the event loop.
	mc             *multicast.Group
	rings          [][]byte             // indexed by rank
	releaseSources []func()             // results of Fabric.Source for the rings
	last           ids.Version          // version of the last applied operation
	lastTime       hlc.Timestamp        // timestamp of the last applied operation
	hash           uint64               // running hash of the log up to last
	unsynced       queue[batchEnd]      // batches not yet durable locally
	unsyncedSince  time.Duration        // start of the sync delay, by Config.Monotonic
	uncommitted    queue[position]      // batches not yet known to be durable on all members
	unsent         []record.Record      // own operations to resend in the next view
	stalled        []multicast.Delivery // deliveries that did not fit into the log
	stalledAt      hlc.Timestamp        // last attempt to log the stalled deliveries
	stalledSince   time.Duration        // start of the stall, by Config.Monotonic
	vector         []uint64             // scratch space for received
	bulk           bulkThrottle

	// Guarded by callers.mu.
	outbox  *multicast.Outbox // nil while no view is open
	counter uint64            // counter of the last submitted operation
	calls   queue[*Call]      // submitted but not delivered, in order

	// Read by any goroutine. Like versions, slot positions carry the view in their high bits.
	acked       atomic.Uint64   // slot position after the last acknowledged message
	ackedIn     []atomic.Uint64 // per subgroup: acked when its last operation was acknowledged
	applied     atomic.Uint64   // slot position before which all messages are applied
	version     atomic.Uint64   // version of the last applied operation
	hiding      atomic.Bool     // a view has ended here, and the next one has not opened
	beforeTrim  atomic.Uint64   // version when hiding was set
	now         atomic.Int64    // timestamp of the last applied operation
	frontier    atomic.Int64    // no operation at or before this timestamp will be delivered
	floor       atomic.Int64    // all members would continue after this timestamp if they crashed
	durable     atomic.Uint64   // last version persisted by all members
	durableTime atomic.Int64    // all members have persisted the operations up to this timestamp
	landmarks   landmarkTracker
}

// batchEnd is the end of an appended batch, as a log position and as a version.
type batchEnd struct {
	end     versionlog.LSN
	version ids.Version
}

// position is the version and the timestamp of an operation.
type position = wire.Position

func (o *order) appliedTime() hlc.Timestamp { return hlc.Timestamp(o.now.Load()) }

func (o *order) lastPosition() position { return position{Version: o.last, Time: o.lastTime} }

func (o *order) lastPrefix() logmeta.Prefix {
	return logmeta.Prefix{Position: o.lastPosition(), Hash: o.hash}
}

func (o *order) durablePosition() position {
	return position{Version: ids.Version(o.durable.Load()), Time: hlc.Timestamp(o.durableTime.Load())}
}

// seqIn returns the sequence number of the last operation applied in v, or 0 if there is none.
func (o *order) seqIn(v *activeView) multicast.Seq {
	if o.last.View() != v.ID {
		return 0
	}
	return multicast.Seq(o.last.Seq())
}

// received returns the slot position after the last received message.
func (o *order) received(members int) uint64 {
	o.vector = o.mc.ReceivedVector(o.vector[:0])
	pos := uint64(0)
	for r, slots := range o.vector {
		if slots > 0 {
			pos = max(pos, (slots-1)*uint64(members)+uint64(r)+1)
		}
	}
	return pos
}

func (o *order) advanceFrontier(t hlc.Timestamp) { o.frontier.Store(max(o.frontier.Load(), int64(t))) }

// publishProgress makes the multicast's progress visible to readers.
func (o *order) publishProgress(v *activeView) {
	o.applied.Store(uint64(ids.MakeVersion(v.ID, v.table.Get(v.table.Layout().Delivered()))))
	o.advanceFrontier(o.mc.TimeFrontier())
	if seq := o.mc.PersistedByAll(); seq > 0 {
		o.setDurable(ids.MakeVersion(v.ID, uint64(seq)))
	}
}

// markSynced records that the local log is durable below lsn, and tells the members if v is open.
func (o *order) markSynced(lsn versionlog.LSN, v *activeView) {
	var synced ids.Version
	for o.unsynced.len() > 0 && o.unsynced.front().end <= lsn {
		synced = o.unsynced.pop().version
	}
	if synced != 0 && v.isOpen() && synced.View() == v.ID {
		o.mc.SetPersisted(multicast.Seq(synced.Seq()))
	}
}

// setDurable records that all members have persisted the operations up to v.
func (o *order) setDurable(v ids.Version) {
	if uint64(v) <= o.durable.Load() {
		return
	}
	o.durable.Store(uint64(v))
	var latest position // of which both the version and the timestamp are known
	for o.uncommitted.len() > 0 && o.uncommitted.front().Version <= v {
		latest = o.uncommitted.pop()
		o.durableTime.Store(int64(latest.Time))
	}
	if v >= o.last {
		latest = o.lastPosition()
	}
	o.landmarks.advance(landmark.Landmark(latest))
	if o.uncommitted.len() == 0 {
		o.durableTime.Store(max(o.durableTime.Load(), o.now.Load()))
	}
}

// isFinal reports whether no operation at or before t can still be delivered or lost, even after a crash.
func (o *order) isFinal(t hlc.Timestamp) bool {
	frontier := o.frontier.Load()
	durable := o.durableTime.Load()
	return int64(t) <= frontier && (int64(t) <= durable || int64(t) <= o.floor.Load() && durable == o.now.Load())
}

// expediteDelivery asks for all acknowledged messages to be delivered without delay. It reports
// whether another step can make progress now.
func (o *order) expediteDelivery(v *activeView) bool {
	return v.isOpen() && o.applied.Load() < o.acked.Load() && o.mc.WantDelivered(o.mc.Acknowledged())
}

// setAcked makes current reads of every subgroup wait until pos is applied.
func (o *order) setAcked(pos uint64) {
	o.acked.Store(pos)
	for sub := range o.ackedIn {
		o.ackedIn[sub].Store(pos)
	}
}
