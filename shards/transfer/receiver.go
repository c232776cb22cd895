package transfer

import (
	"errors"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/loop"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
)

// retryDelay is the pause after a failed state transfer.
const retryDelay = 10 * time.Second

// Target is the empty storage into which a state transfer is received.
type Target struct {
	Log   *versionlog.Import
	Index index.KV
	// Discard, if set, frees the space of an aborted transfer after Log and Index are closed.
	Discard func()
}

// ReceivedError stops a node whose Target is complete and durable. The owner must
// restart the node on that state with shards.Config.LogLost, since it may lack records that the node
// acknowledged.
type ReceivedError struct{}

// Error says why the node stopped.
func (*ReceivedError) Error() string {
	return "state transfer complete; the received state replaces the local one"
}

// ReceiverConfig is what a Receiver needs from its engine.
type ReceiverConfig struct {
	NewTarget   func() (Target, error) // runs in the background; nil if the node cannot receive a state
	ResumeFetch func()                 // repeats the log fetch, whose response may start another transfer
	BaseID      uint64                 // transfer IDs follow it, and must be unique across incarnations
}

// A Receiver obtains one state transfer at a time, because all use the same storage. A transfer for
// catching up displaces one for a rebuild. The methods belong to the event loop.
type Receiver struct {
	cfg  ReceiverConfig
	loop *loop.Loop

	active  *incoming
	aborted *incoming // an aborted transfer whose target is still open
	lastID  uint64
	retryAt time.Duration // earliest next attempt to catch up, by the monotonic clock, or 0
}

// NewReceiver returns an idle receiver.
func NewReceiver(l *loop.Loop, cfg ReceiverConfig) *Receiver {
	return &Receiver{cfg: cfg, loop: l, lastID: cfg.BaseID}
}

// StartCatchUp begins a transfer from a peer, unless one is running or was aborted so recently that
// it may still write to the same target. When it is complete, the replica stops with a
// ReceivedError.
func (r *Receiver) StartCatchUp(from ids.NodeID) {
	if !r.CatchingUp() {
		r.Abort()
	}
	if r.Busy() || r.loop.Monotonic() < r.retryAt {
		return
	}
	if !r.Enabled() {
		r.loop.Fail(errs.New(errs.NotSupported,
			"this node needs a state transfer but is not configured to receive one"))
		return
	}
	r.loop.Logger.Warn("missing records were compacted away; starting state transfer", "source", from)
	r.begin(&incoming{from: from})
}

// Busy reports whether a transfer may still write to the target.
func (r *Receiver) Busy() bool { return r.active != nil || r.aborted != nil }

// StartRebuild begins a transfer that the source sends only after it has verified all of its state.
// The receiver must be Enabled and not Busy. The replica keeps running when the transfer is Complete.
func (r *Receiver) StartRebuild(from ids.NodeID, onFailed func(error)) {
	r.begin(&incoming{from: from, forRebuild: true, onFailed: onFailed})
}

// Enabled reports whether the node can receive a state.
func (r *Receiver) Enabled() bool { return r.cfg.NewTarget != nil }

// CatchingUp reports whether StartCatchUp began the active transfer.
func (r *Receiver) CatchingUp() bool { return r.active != nil && !r.active.forRebuild }

// Complete reports whether the active transfer is complete and durable.
func (r *Receiver) Complete() bool { return r.active != nil && !r.active.storing && r.active.complete }

// Progress returns the source of the active transfer and the bytes received, or zeros.
func (r *Receiver) Progress() (source ids.NodeID, bytes int64) {
	if r.active == nil {
		return 0, 0
	}
	return r.active.from, r.active.bytes
}

func (r *Receiver) begin(t *incoming) {
	r.lastID++
	r.active = t
	t.id = r.lastID
	r.request(0)
}

func (r *Receiver) request(seq uint64) {
	r.loop.Send(r.active.from, wire.StateReq{ID: r.active.id, Seq: seq, Intact: r.active.forRebuild})
}

// OnResponse stores a piece in the background, and then asks for the next.
func (r *Receiver) OnResponse(from ids.NodeID, m wire.StateResp) {
	t := r.active
	if t == nil || t.from != from || t.storing || m.ID != t.id || m.Seq != t.seq {
		return
	}
	t.storing = true
	t.seq++
	t.bytes += int64(len(m.Piece))
	r.loop.Work(func() {
		err := t.store(m.Piece, r.cfg.NewTarget)
		r.loop.Post(func() { r.onStored(t, err) })
	})
}

func (r *Receiver) onStored(t *incoming, err error) {
	t.storing = false
	switch {
	case r.active != t:
		r.discardAborted()
	case err != nil && t.forRebuild:
		t.onFailed(err)
		r.Abort()
	case err != nil:
		r.loop.Logger.Warn("state transfer failed; will retry", "source", t.from, "err", err)
		r.retryAt = r.loop.Monotonic() + retryDelay
		r.Abort()
	case t.complete && t.forRebuild: // the rebuilder chooses when to restart
	case t.complete:
		r.loop.Restart(&ReceivedError{})
	default:
		r.request(t.seq)
	}
}

// Abort ends the active transfer, if there is one, and deletes what it has received. It does nothing
// once the replica has stopped, because the owner may be about to install that.
func (r *Receiver) Abort() {
	if r.active == nil || r.loop.Err() != nil {
		return
	}
	r.request(wire.AbortTransfer) // or the source would hold its snapshots until the link breaks
	r.aborted = r.active
	r.active = nil
	if !r.aborted.storing {
		r.discardAborted()
	}
}

// AbortCatchUp is like Abort, but lets a rebuild continue.
func (r *Receiver) AbortCatchUp() {
	if r.CatchingUp() {
		r.Abort()
	}
}

func (r *Receiver) discardAborted() {
	t := r.aborted
	r.loop.Work(func() {
		t.discard()
		r.loop.Post(func() {
			r.aborted = nil
			if !t.forRebuild {
				r.cfg.ResumeFetch()
			}
		})
	})
}

// OnPeerDown aborts a transfer from p.
func (r *Receiver) OnPeerDown(p ids.NodeID) {
	if r.active != nil && r.active.from == p {
		r.Abort()
	}
}

// Tick resumes the log fetch when the pause after a failure has passed.
func (r *Receiver) Tick() {
	if r.retryAt > 0 && r.loop.Monotonic() >= r.retryAt {
		r.retryAt = 0
		r.cfg.ResumeFetch()
	}
}

// Close discards an incomplete or aborted transfer. Background work must have stopped.
func (r *Receiver) Close() {
	if t := r.active; t != nil && !t.complete {
		t.discard()
	}
	if r.aborted != nil {
		r.aborted.discard()
	}
}

// incoming is one attempt to receive a peer's state.
type incoming struct {
	from       ids.NodeID
	forRebuild bool
	onFailed   func(error) // set if forRebuild is

	id      uint64
	seq     uint64 // number of the next piece
	bytes   int64  // bytes received
	storing bool   // store is running in the background and owns the fields below

	target   *Target // created for the first piece; nil again once closed
	remove   func()  // its Discard, until that is called
	complete bool
}

// store writes an encoded piece to the target.
func (t *incoming) store(b []byte, newTarget func() (Target, error)) error {
	if t.target == nil {
		target, err := newTarget()
		if err != nil {
			return err
		}
		t.target = &target
		t.remove = target.Discard
	}
	piece, err := wire.DecodePiece(b)
	if err != nil {
		return err
	}
	switch piece.Kind {
	case wire.PieceRows:
		return t.target.Index.Apply(piece.Rows)
	case wire.PieceSegment:
		return t.target.Log.Put(piece.Segment)
	case wire.PieceEnd:
		t.complete = true
		return errors.Join(t.target.Log.Finish(piece.End), t.target.Index.Flush(), t.closeTarget())
	}
	return errs.New(errs.Unavailable, "the source has no intact state to send; see its log")
}

func (t *incoming) closeTarget() error {
	target := t.target
	t.target = nil
	return errors.Join(target.Log.Close(), target.Index.Close())
}

// discard closes and deletes the target, if there is one.
func (t *incoming) discard() {
	if t.target != nil {
		_ = t.closeTarget() // the next attempt starts from scratch
	}
	if t.remove != nil {
		t.remove()
		t.remove = nil
	}
}
