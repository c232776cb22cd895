package group

import (
	"cmp"
	"context"
	"sync/atomic"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/statemachine"
)

// A Replica is a node's copy of one group, for one run of its engine. It is safe for concurrent
// use.
type Replica struct {
	ID     ids.Group
	Engine *shards.Node
	Index  *index.Index

	machine  *Machine
	observer atomic.Pointer[Observer]
	throttle atomic.Pointer[chan struct{}] // closed when the throttle releases; nil unless engaged

	users   atomic.Int64 // successful calls of Acquire, plus closing once Close was called
	drained chan struct{}
}

// closing is the bit of Replica.users that Close sets.
const closing = 1 << 40

// An Observer receives the application's operations from the event loop, without their envelopes. A
// nil op means that anything in sub may have changed, as when the subgroup arrives or is sealed. An
// Observer does not hear of messages; see OnMessage.
type Observer struct {
	Applied      func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) // see shards.Node.OnApply
	Acknowledged func(sub ids.Subgroup, op []byte)                                      // see shards.Node.OnAcknowledge
}

// NewReplica combines an engine that has not started with its machine and its index. It takes over
// the engine's OnAcknowledge callback.
func NewReplica(m *Machine, engine *shards.Node, x *index.Index) *Replica {
	r := &Replica{ID: m.id, Engine: engine, Index: x, machine: m, drained: make(chan struct{}, 1)}
	m.overhead.start(engine)
	m.states = make([]atomic.Uint32, engine.DataShards()+1)
	m.changed = make([]atomic.Int64, len(m.states))
	for sub := range ids.Subgroup(len(m.states)) {
		m.publish(sub, StateOf(x, m.id, sub))
		m.noteChange(sub, engine.Progress().Time)
	}
	m.journal.begin(engine.Progress().Time) // the journal lacks the changes of earlier runs
	m.skipped.Store(fenceOf(x.At(system, hlc.Latest), SkipCounter))
	m.rewound.Store(int64(getNumber(x.At(system, hlc.Latest), []byte{tableRewound})))
	engine.OnApply(r.onApply)
	engine.OnAcknowledge(r.onAcknowledge)
	return r
}

// SetObserver replaces the replica's observer. o may be nil.
func (r *Replica) SetObserver(o *Observer) { r.observer.Store(o) }

func (r *Replica) onApply(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	inner, sender, ok := Unwrap(op)
	activated := startsOwnership(op)
	if activated {
		r.machine.publish(sub, StateOf(r.Index, r.ID, sub))
	}
	if o := r.observer.Load(); o != nil && (ok || activated) && !r.machine.IsMessage(sub, op) {
		o.Applied(sub, cmp.Or(sender, origin), at, inner)
	}
}

func (r *Replica) onAcknowledge(sub ids.Subgroup, op []byte) {
	o := r.observer.Load()
	inner, _, ok := Unwrap(op)
	if o == nil || !ok && !isAction(op, Seal) || r.machine.IsMessage(sub, op) {
		return
	}
	o.Acknowledged(sub, inner)
}

// OnMessage adds callbacks for a statemachine.Messenger, under the rules of shards.Node.OnDeliver.
// deliver receives the application's messages without their envelopes. moved is called when the
// group has gained or lost a subgroup.
func (r *Replica) OnMessage(deliver func(shards.Delivery), moved func(ids.Subgroup)) {
	r.Engine.OnDeliver(func(d shards.Delivery) {
		if r.machine.IsMessage(d.Sub, d.Op) {
			d.Op, _, _ = Unwrap(d.Op)
			deliver(d)
		}
	})
	r.Engine.OnApply(func(sub ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) {
		if isAction(op, Seal) || startsOwnership(op) {
			moved(sub)
		}
	})
}

// Application returns the state machine that the group replicates.
func (r *Replica) Application() Application { return r.machine.Application }

// Journal returns the replica's recent changes.
func (r *Replica) Journal() *Journal { return &r.machine.journal }

// State returns the state of a subgroup, without blocking. A reader must check the state before it
// reads the index, and must check afterwards that the state is still Readable. A Discard may have
// deleted rows during the read, and a file would seem to be missing.
func (r *Replica) State(sub ids.Subgroup) ShardState { return ShardState(r.machine.states[sub].Load()) }

// Changed returns a timestamp after which no applied operation has changed a subgroup. It does not block.
func (r *Replica) Changed(sub ids.Subgroup) hlc.Timestamp {
	return hlc.Timestamp(r.machine.changed[sub].Load())
}

// OwnsAll reports whether the group owns every subgroup, without blocking.
func (r *Replica) OwnsAll() bool { return int(r.machine.owned.Load()) == len(r.machine.states) }

// HasFence reports whether the replica has applied f, or a later fence of its origin.
func (r *Replica) HasFence(f Fence) bool {
	return fenceOf(r.Index.At(system, hlc.Latest), f.Origin) >= f.Mount
}

// Sync waits until the replica has applied all completed operations, and they are durable.
func (r *Replica) Sync(ctx context.Context, sched *tasks.Scheduler) error {
	synced, err := r.Engine.SyncAsync()
	if err == nil {
		sched.Expect(ctx, synced.Ready)
		_, err = synced.Wait(ctx)
	}
	return err
}

// SkippedFences returns the group's value of SkipCounter, without blocking.
func (r *Replica) SkippedFences() uint32 { return r.machine.skipped.Load() }

// SetThrottled asks the routers that use this replica to slow their writers down, or stops asking.
func (r *Replica) SetThrottled(engaged bool) {
	if engaged {
		released := make(chan struct{})
		r.throttle.CompareAndSwap(nil, &released)
	} else if released := r.throttle.Swap(nil); released != nil {
		close(*released)
	}
}

// Throttled reports whether the throttle is engaged. If so, released is closed when that ends.
func (r *Replica) Throttled() (engaged bool, released <-chan struct{}) {
	if c := r.throttle.Load(); c != nil {
		return true, *c
	}
	return false, nil
}

// Acquire keeps the log and the index open until Release. It returns false after Close.
func (r *Replica) Acquire() bool {
	for {
		n := r.users.Load()
		if n >= closing {
			return false
		}
		if r.users.CompareAndSwap(n, n+1) {
			return true
		}
	}
}

// Release undoes a successful Acquire.
func (r *Replica) Release() {
	if r.users.Add(-1) == closing {
		r.drained <- struct{}{}
	}
}

// Close waits until the log and the index are no longer in use. Call it after the engine has
// stopped.
func (r *Replica) Close() {
	if n := r.users.Or(closing); n > 0 && n < closing {
		<-r.drained
	}
}

// TryClose is the non-blocking form of Close, for an owner that polls. It reports whether the log and
// the index are no longer in use.
func (r *Replica) TryClose() bool { return r.users.Or(closing)&^closing == 0 }

// Importing reports whether a subgroup is arriving, or still has the pieces of its move. A piece
// keeps its data in the log even if no row needs that data.
func (r *Replica) Importing(sub ids.Subgroup) bool {
	_, _, pieces := r.Index.At(system, hlc.Latest).Last(subKey(tablePiece, sub), subKey(tablePiece, sub+1))
	state := r.State(sub)
	return pieces || state == Incoming || state == Received
}

// Piece returns where this replica stores a piece that a subgroup has imported or borrowed in its
// current move. lsn is the piece's position in the source's log.
func (r *Replica) Piece(sub ids.Subgroup, lsn uint64) (statemachine.DataRef, bool) {
	value, ok := r.Index.At(system, hlc.Latest).Get(pieceKey(sub, lsn))
	return decodePiece(value), ok
}

// LastMove returns the ID of the latest move of a subgroup from or to this group, or 0.
func (r *Replica) LastMove(sub ids.Subgroup) uint64 {
	return getShard(r.Index.At(system, hlc.Latest), r.ID, sub).move
}
