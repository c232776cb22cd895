package transfer

import (
	"errors"
	"sync/atomic"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/shards/internal/loop"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
)

const (
	// retryDelay is the pause after a failed state transfer.
	retryDelay = 10 * time.Second

	// After an interruption, a receiver waits for its source for one second, and one more for each
	// bytesPerPatience that it has kept, but at most for maxPatience.
	bytesPerPatience = 64 << 20
	maxPatience      = 5 * time.Minute

	// maxFruitless is the number of interrupted attempts without progress after which a receiver stops
	// preferring their source.
	maxFruitless = 3
)

// Staging is the storage into which state transfers are received. It outlasts the replica's process.
// Its methods may block, and are not called concurrently.
type Staging interface {
	// Open prepares for an attempt to copy from source. The directory of the log has the files of
	// earlier attempts, in any condition. The index is empty.
	Open(source ids.NodeID) (log nvm.Dir, kv index.KV, err error)
	// Suspend deletes the index of an attempt that has ended. It returns the argument of the last
	// Open, or 0 if that is unknown, and the size of the files that remain.
	Suspend() (source ids.NodeID, bytes int64)
	// Discard deletes everything.
	Discard()
}

// ReceivedError stops a node whose Staging is complete and durable. The owner must
// restart the node on that state with shards.Config.LogLost, since it may lack records that the node
// acknowledged.
type ReceivedError struct{}

// Error says why the node stopped.
func (*ReceivedError) Error() string {
	return "state transfer complete; the received state replaces the local one"
}

// ReceiverConfig is what a Receiver needs from its engine.
type ReceiverConfig struct {
	Staging     Staging // nil if the node cannot receive a state
	ResumeFetch func()  // repeats the log fetch, whose response may start another transfer
	BaseID      uint64  // transfer IDs follow it, and must be unique across incarnations

	InView   func() bool // a view is open here
	Damaged  func() bool // the replica needs a rebuild
	DiskFull func() bool
}

// A Receiver obtains one state transfer at a time, because all use the same storage. A transfer for
// catching up displaces one for a rebuild. The methods belong to the event loop, except for HasData.
type Receiver struct {
	cfg  ReceiverConfig
	loop *loop.Loop

	active  *incoming
	aborted *incoming // an aborted transfer that still uses the staging
	kept    remains   // valid unless the receiver is Busy
	lastID  uint64
	retryAt time.Duration // earliest next attempt to catch up, by the monotonic clock, or 0

	hasData atomic.Bool // see HasData
}

// remains describes the files that interrupted transfers have left in the staging.
type remains struct {
	source    ids.NodeID // 0 if it is unknown, or has been given up
	bytes     int64
	since     time.Duration // time of the last progress, by the monotonic clock
	reached   uint64        // the highest incoming.reached of the attempts from source
	fruitless int           // interrupted attempts since the last progress
}

// NewReceiver returns an idle receiver.
func NewReceiver(l *loop.Loop, cfg ReceiverConfig) *Receiver {
	r := &Receiver{cfg: cfg, loop: l, lastID: cfg.BaseID}
	if r.Enabled() {
		source, bytes := cfg.Staging.Suspend()
		r.keep(remains{source: source, bytes: bytes})
	}
	return r
}

// keep replaces what is known of the kept files, and renews the patience.
func (r *Receiver) keep(files remains) {
	r.hasData.Store(files.bytes > 0)
	r.kept = remains{}
	if files.bytes > 0 {
		r.kept = files
		r.kept.since = r.loop.Monotonic()
	}
}

// onReleased notes what an attempt has left in the staging, and decides whether its source is still
// the one to ask.
//
// Only an attempt that gets to a later segment than those before it has made progress. Stored pieces
// prove nothing, because every attempt sends the index again. A refusal is not a fruitless attempt: a
// source refuses during each view change, so the receiver asks again until its patience ends.
func (r *Receiver) onReleased(t *incoming, source ids.NodeID, bytes int64) {
	k := &r.kept
	k.bytes = bytes
	switch {
	case bytes == 0, t.reached > 0 && (t.from != k.source || t.reached > k.reached):
		r.keep(remains{source: source, bytes: bytes, reached: t.reached})
	case t.from != k.source:
	case errors.Is(t.failure, errSourceFailed):
		if !r.isPatient() {
			k.source = 0
		}
	default:
		k.fruitless++
		if k.fruitless == maxFruitless {
			k.source = 0
		}
	}
}

// isPatient reports whether the kept files are still worth waiting for their source.
func (r *Receiver) isPatient() bool {
	patience := min(time.Duration(1+r.kept.bytes/bytesPerPatience)*time.Second, maxPatience)
	return r.loop.Monotonic() < r.kept.since+patience
}

// Resumable returns the source from which an interrupted transfer could continue, or 0. If that node
// is not available, worthWaiting says whether the caller should wait rather than ask another node.
func (r *Receiver) Resumable() (source ids.NodeID, worthWaiting bool) {
	if r.Busy() || r.kept.source == 0 {
		return 0, false
	}
	return r.kept.source, r.isPatient()
}

// KeptBytes returns the space that the next transfer finds allocated. The receiver must not be Busy.
func (r *Receiver) KeptBytes() int64 { return r.kept.bytes }

// Postpone makes the receiver resume the log fetch in a second, unless it is pausing already.
func (r *Receiver) Postpone() {
	if r.retryAt == 0 {
		r.retryAt = r.loop.Monotonic() + time.Second
	}
}

// StartCatchUp begins a transfer from a peer, unless one is running or was aborted so recently that
// it may still write to the staging. When it is complete, the replica stops with a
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

// Busy reports whether a transfer may still write to the staging.
func (r *Receiver) Busy() bool { return r.active != nil || r.aborted != nil }

// StartRebuild begins a transfer that the source sends only after it has verified all of its state.
// The receiver must be Enabled and not Busy. The replica keeps running when the transfer is Complete.
func (r *Receiver) StartRebuild(from ids.NodeID, onFailed func(error)) {
	r.begin(&incoming{from: from, forRebuild: true, onFailed: onFailed})
}

// Enabled reports whether the node can receive a state.
func (r *Receiver) Enabled() bool { return r.cfg.Staging != nil }

// CatchingUp reports whether StartCatchUp began the active transfer.
func (r *Receiver) CatchingUp() bool { return r.active != nil && !r.active.forRebuild }

// Complete reports whether the active transfer is complete and durable.
func (r *Receiver) Complete() bool { return r.active != nil && !r.active.storing && r.active.complete }

// Progress returns the source of the active transfer and the bytes stored, or zeros.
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
	r.loop.Send(t.from, wire.StateReq{ID: t.id, Intact: t.forRebuild})
}

// OnResponse queues a piece, to be stored in the background.
func (r *Receiver) OnResponse(from ids.NodeID, m wire.StateResp) {
	t := r.active
	if t == nil || t.from != from || m.ID != t.id || m.Seq != t.received || len(t.queue) >= wire.MaxPieces {
		return
	}
	t.received++
	t.queue = append(t.queue, m.Piece)
	r.storeNext(t)
}

// storeNext starts to store the first piece in the queue, unless another is being stored.
func (r *Receiver) storeNext(t *incoming) {
	if t.storing || t.complete || len(t.queue) == 0 {
		return
	}
	piece := t.queue[0]
	t.queue[0] = nil
	t.queue = t.queue[1:]
	t.storing = true
	r.hasData.Store(true)
	r.loop.Work(func() {
		stored, err := t.store(piece, r.cfg.Staging)
		t.failure = err // not on the event loop, which may stop before it hears of the failure
		r.loop.Post(func() { r.onStored(t, stored, err) })
	})
}

func (r *Receiver) onStored(t *incoming, stored receipt, err error) {
	t.storing = false
	t.bytes += stored.bytes
	switch {
	case r.active != t:
		r.closeAborted()
	case err != nil:
		r.fail(t, err)
	case t.complete && t.forRebuild: // the rebuilder chooses when to restart
	case t.complete:
		r.loop.Restart(&ReceivedError{})
	default:
		r.loop.Send(t.from, stored.report)
		r.storeNext(t)
		if stored.unsynced != nil {
			r.startSync(t, stored.unsynced)
		}
	}
}

// startSync syncs the complete segments of t in the background. A failure ends the attempt. The import
// reports the failure again when it is closed, so release discards the files.
func (r *Receiver) startSync(t *incoming, log *versionlog.Import) {
	r.loop.Work(func() {
		if err := log.Sync(); err != nil {
			r.loop.Post(func() { r.fail(t, err) })
		}
	})
}

// fail ends an attempt because of err, unless the attempt has ended already.
func (r *Receiver) fail(t *incoming, err error) {
	if r.active != t {
		return
	}
	if t.forRebuild {
		t.onFailed(err)
	} else {
		r.loop.Logger.Warn("state transfer failed; will retry", "source", t.from, "err", err)
		r.retryAt = r.loop.Monotonic() + retryDelay
	}
	r.Abort()
}

// Abort ends the active transfer, if there is one. The next transfer can use its segments. Abort does
// nothing once the replica has stopped, because the owner may be about to install the transfer.
func (r *Receiver) Abort() {
	t := r.active
	if t == nil || r.loop.Err() != nil {
		return
	}
	// The source would otherwise hold its snapshots until the link breaks.
	r.loop.Send(t.from, wire.StateReq{ID: t.id, Seq: wire.AbortTransfer, Intact: t.forRebuild})
	r.aborted = t
	r.active = nil
	if !t.storing {
		r.closeAborted()
	}
}

// AbortCatchUp is like Abort, but lets a rebuild continue.
func (r *Receiver) AbortCatchUp() {
	if r.CatchingUp() {
		r.Abort()
	}
}

func (r *Receiver) closeAborted() {
	t := r.aborted
	r.loop.Work(func() {
		source, bytes := r.release(t)
		r.loop.Post(func() {
			r.aborted = nil
			r.onReleased(t, source, bytes)
			if !t.forRebuild {
				r.cfg.ResumeFetch()
			}
		})
	})
}

// release closes the files of a transfer that will not be installed, and returns what remains of them.
//
// Nothing remains after a failure of this node, because its disk may be full or unreliable.
func (r *Receiver) release(t *incoming) (source ids.NodeID, bytes int64) {
	err := t.close()
	if err != nil || t.failure != nil && !errors.Is(t.failure, errSourceFailed) {
		r.cfg.Staging.Discard()
		return 0, 0
	}
	return r.cfg.Staging.Suspend()
}

// OnPeerDown aborts a transfer from p.
func (r *Receiver) OnPeerDown(p ids.NodeID) {
	if r.active != nil && r.active.from == p {
		r.Abort()
	}
}

// Tick resumes the log fetch when a pause has passed, and deletes kept files that should go.
func (r *Receiver) Tick() {
	if r.kept.bytes > 0 && !r.mayKeep() {
		r.DiscardKept()
	}
	if r.retryAt > 0 && r.loop.Monotonic() >= r.retryAt {
		r.retryAt = 0
		r.cfg.ResumeFetch()
	}
}

// HasData reports whether the staging may have data, of the active transfer or of an earlier one. It
// is safe for concurrent use.
func (r *Receiver) HasData() bool { return r.hasData.Load() }

// DiscardKept starts to delete the files of interrupted transfers, unless a transfer is using them.
func (r *Receiver) DiscardKept() {
	if !r.Busy() && r.kept.bytes > 0 {
		r.aborted = &incoming{failure: errNotKept}
		r.closeAborted()
	}
}

var errNotKept = errors.New("the files of an interrupted transfer are not worth their space")

// mayKeep reports whether the files of an interrupted transfer may stay.
func (r *Receiver) mayKeep() bool {
	if r.cfg.DiskFull() {
		return false
	}
	return !r.cfg.InView() || r.cfg.Damaged() && r.loop.Monotonic() < r.kept.since+maxPatience
}

// Close closes the files of an incomplete or aborted transfer. Background work must have stopped.
func (r *Receiver) Close() {
	if t := r.active; t != nil && !t.complete {
		r.release(t)
	}
	if r.aborted != nil {
		r.release(r.aborted)
	}
}
