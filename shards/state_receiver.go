package shards

import (
	"errors"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
)

// transferRetryDelay is the pause after a failed state transfer.
const transferRetryDelay = 10 * time.Second

// TransferTarget is the empty storage into which a state transfer is received.
type TransferTarget struct {
	Log   *versionlog.Import
	Index index.KV
	// Discard, if set, frees the space of an aborted transfer after Log and Index are closed.
	Discard func()
}

// StateReceivedError stops a node whose TransferTarget is complete and durable. The owner must
// restart the node on that state with Config.LogLost, since it may lack records that the node
// acknowledged.
type StateReceivedError struct{}

// Error says why the node stopped.
func (*StateReceivedError) Error() string {
	return "state transfer complete; the received state replaces the local one"
}

// stateReceiver obtains a state transfer when the records that this node needs were compacted away
// (G12): it was absent for longer than Config.CatchUp, or is new to an older cluster. It copies a
// snapshot of a peer's index, and the peer's log files with their positions, to which the index
// refers. The result is like the peer's disk after a crash. The node restarts on it and fetches the
// rest.
//
// One request is outstanding at a time. An interrupted transfer starts again from the beginning.
type stateReceiver struct {
	*env
	resumeFetch func() // repeats the log fetch, whose response may start another transfer
	// rebuilder is the owner of this receiver if forRebuild is set. Otherwise it gives way to this one.
	rebuilder  *rebuilder
	forRebuild bool

	active  *incomingTransfer
	aborted *incomingTransfer // an aborted transfer whose target is still open
	lastID  uint64
	retryAt time.Duration // earliest next attempt, by Config.Monotonic, or 0
}

// start begins a transfer from a peer, unless one is running or was aborted so recently that it may
// still write to the same target.
func (r *stateReceiver) start(from ids.NodeID) {
	r.rebuilder.transfer.abort()
	if r.busy() || r.rebuilder.transfer.busy() || r.cfg.Monotonic() < r.retryAt {
		return
	}
	if r.cfg.NewTransferTarget == nil {
		r.fail(errs.New(errs.NotSupported, "this node needs a state transfer but is not configured to receive one"))
		return
	}
	r.logger.Warn("missing records were compacted away; starting state transfer", "source", from)
	r.begin(from)
}

// busy reports whether a transfer may still write to the target.
func (r *stateReceiver) busy() bool { return r.active != nil || r.aborted != nil }

// completed returns the active transfer if it is complete and durable, and otherwise nil.
func (r *stateReceiver) completed() *incomingTransfer {
	if t := r.active; t != nil && !t.storing && t.complete {
		return t
	}
	return nil
}

func (r *stateReceiver) begin(from ids.NodeID) {
	r.lastID++
	r.active = &incomingTransfer{from: from, id: r.lastID}
	r.request(0)
}

func (r *stateReceiver) request(seq uint64) {
	r.send(r.active.from, wire.StateReq{ID: r.active.id, Seq: seq, Intact: r.forRebuild})
}

func (r *stateReceiver) onResponse(from ids.NodeID, m wire.StateResp) {
	t := r.active
	if t == nil || t.from != from || t.storing || m.ID != t.id || m.Seq != t.seq {
		return
	}
	t.storing = true
	t.seq++
	t.bytes += int64(len(m.Piece))
	r.cfg.Work(func() {
		err := t.store(m.Piece, r.cfg.NewTransferTarget)
		r.post(func() { r.onStored(t, err) })
	})
}

func (r *stateReceiver) onStored(t *incomingTransfer, err error) {
	t.storing = false
	switch {
	case r.active != t:
		r.discardAborted()
	case err != nil && r.forRebuild:
		r.rebuilder.onFailed(t.from, err)
		r.abort()
	case err != nil:
		r.logger.Warn("state transfer failed; will retry", "source", t.from, "err", err)
		r.retryAt = r.cfg.Monotonic() + transferRetryDelay
		r.abort()
	case t.complete && r.forRebuild: // see Node.tickRebuild
	case t.complete:
		r.restart(&StateReceivedError{})
	default:
		r.request(t.seq)
	}
}

// abort ends the active transfer, if there is one.
func (r *stateReceiver) abort() {
	if r.active == nil {
		return
	}
	r.request(wire.AbortTransfer) // or the source would hold its snapshots until the link breaks
	r.active, r.aborted = nil, r.active
	if !r.aborted.storing {
		r.discardAborted()
	}
}

func (r *stateReceiver) discardAborted() {
	t := r.aborted
	r.cfg.Work(func() {
		t.discard()
		r.post(func() {
			r.aborted = nil
			r.resumeFetch()
		})
	})
}

func (r *stateReceiver) onPeerDown(p ids.NodeID) {
	if r.active != nil && r.active.from == p {
		r.abort()
	}
}

func (r *stateReceiver) tick() {
	if r.retryAt > 0 && r.cfg.Monotonic() >= r.retryAt {
		r.retryAt = 0
		r.resumeFetch()
	}
}

func (r *stateReceiver) close() {
	for _, t := range []*incomingTransfer{r.active, r.aborted} {
		if t != nil {
			t.discard()
		}
	}
}

// incomingTransfer is one attempt to receive a peer's state.
type incomingTransfer struct {
	from    ids.NodeID
	id      uint64
	seq     uint64 // number of the next piece
	bytes   int64  // bytes received
	storing bool   // store is running in the background and owns the fields below

	target   *TransferTarget // created for the first piece; nil again once closed
	complete bool
}

// store writes an encoded piece to the target.
func (t *incomingTransfer) store(b []byte, newTarget func() (TransferTarget, error)) error {
	if t.target == nil {
		target, err := newTarget()
		if err != nil {
			return err
		}
		t.target = &target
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

func (t *incomingTransfer) closeTarget() error {
	target := t.target
	t.target = nil
	return errors.Join(target.Log.Close(), target.Index.Close())
}

// discard closes and deletes an incomplete target.
func (t *incomingTransfer) discard() {
	if target := t.target; target != nil {
		_ = t.closeTarget() // the next attempt starts from scratch
		if target.Discard != nil {
			target.Discard()
		}
	}
}
