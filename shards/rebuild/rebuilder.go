package rebuild

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/capacity"
	"dfs/shards/internal/loop"
	"dfs/shards/transfer"
)

// The pause after a pass over all sources doubles from minBackoff to maxBackoff. A
// rebuild counts as stuck from stuckBackoff on. The first passes often fail only because a source is
// changing its view or repairing a record of its own.
const (
	minBackoff   = time.Second
	stuckBackoff = 4 * time.Second
	maxBackoff   = 30 * time.Minute
)

var errNoSource = errs.New(errs.Unavailable, "no other replica is connected")

// Config is what a Rebuilder needs from its engine. It calls the functions on the event loop.
type Config struct {
	Receiver   *transfer.Receiver
	LogSize    func() (bytes int64, segments int)
	Disk       func() capacity.Disk
	OpenWith   func(ids.NodeID) bool // a view is open here, and the node is a member
	CatchingUp func() bool           // a view runs without this replica

	OnDamage func() // called by the first Report, on its goroutine; may be nil
}

// A Rebuilder rebuilds one replica. Tick and OnPeerUp belong to the event loop. The other methods
// are safe for concurrent use and do not block.
type Rebuilder struct {
	cfg  Config
	loop *loop.Loop

	damage atomic.Pointer[error] // the first that was reported
	stuck  atomic.Pointer[error] // why the latest passes have failed

	source  ids.NodeID // the last peer asked in this pass
	lastErr error      // of this pass
	backoff time.Duration
	retryAt time.Duration // by the monotonic clock
}

// New returns a rebuilder, which is idle until damage is reported.
func New(l *loop.Loop, cfg Config) *Rebuilder { return &Rebuilder{cfg: cfg, loop: l} }

// Report starts a rebuild because of damage. The replica serves meanwhile.
func (r *Rebuilder) Report(damage error) {
	if r.damage.CompareAndSwap(nil, &damage) {
		r.loop.Logger.Error("the replica is damaged; rebuilding it from another", "err", damage)
		if r.cfg.OnDamage != nil {
			r.cfg.OnDamage()
		}
	}
}

// Damaged reports whether Report has been called.
func (r *Rebuilder) Damaged() bool { return r.damage.Load() != nil }

// OnPeerUp makes a rebuild try again at once, since it has a new source.
func (r *Rebuilder) OnPeerUp() { r.retryNow() }

// retryNow ends the pause between two passes, because the next may succeed.
func (r *Rebuilder) retryNow() {
	r.backoff = 0
	r.retryAt = 0
}

// askNextSource starts a transfer if one is due, or ends the pass. The source of an interrupted
// transfer comes before its turn.
func (r *Rebuilder) askNextSource() {
	if !r.Damaged() || r.cfg.Receiver.Busy() || r.loop.Monotonic() < r.retryAt {
		return
	}
	peers := r.loop.Peers()
	earlier, worthWaiting := r.cfg.Receiver.Resumable()
	resumes := slices.Contains(peers, earlier) && r.cfg.OpenWith(earlier)
	i := slices.IndexFunc(peers, func(p ids.NodeID) bool { return p > r.source })
	switch size, _ := r.cfg.LogSize(); {
	case worthWaiting && !resumes:
	case i < 0 && !resumes || !r.cfg.Receiver.Enabled():
		r.endPass(cmp.Or(r.lastErr, error(errNoSource)))
	case r.cfg.Disk().Available < size-r.cfg.Receiver.KeptBytes():
		r.endPass(errs.New(errs.NoSpace, "the disk has no space for a second copy of %d MiB", size>>20))
	case resumes:
		r.retryAt = r.loop.Monotonic() + minBackoff // in case the source refuses
		r.ask(earlier)
	default:
		r.source = peers[i]
		r.ask(r.source)
	}
}

func (r *Rebuilder) ask(source ids.NodeID) {
	r.cfg.Receiver.StartRebuild(source, func(err error) {
		r.lastErr = errs.Wrap(errs.KindOf(err), err, "copy from node %d", source)
	})
}

func (r *Rebuilder) endPass(err error) {
	r.backoff = min(max(2*r.backoff, minBackoff), maxBackoff)
	r.source = 0
	r.lastErr = nil
	r.retryAt = r.loop.Monotonic() + r.backoff
	if r.backoff >= stuckBackoff || r.loop.GroupSize() == 1 {
		r.stuck.Store(&err)
		r.loop.Logger.Error("cannot rebuild the damaged replica", "err", err, "retry in", r.backoff)
	}
}

// Tick advances the rebuild. Once the transfer is complete it stops the replica, provided
// that no operation is lost with it: those after the transfer's snapshot must be on other nodes.
func (r *Rebuilder) Tick() {
	switch source, _ := r.cfg.Receiver.Progress(); {
	case !r.cfg.Receiver.Complete():
		r.askNextSource()
	case r.cfg.OpenWith(source), r.cfg.CatchingUp():
		r.loop.Restart(&transfer.ReceivedError{})
	case r.cfg.OpenWith(r.loop.Self): // the source has left the view, and lacks what followed
		r.cfg.Receiver.Abort()
	}
}

// Damage returns why the replica needs to be rebuilt, or nil. stuck is nil unless repeated attempts
// have failed, with errs.NoSpace if the disk cannot hold a second copy.
func (r *Rebuilder) Damage() (damage, stuck error) {
	if p := r.damage.Load(); p != nil {
		damage = *p
	}
	if p := r.stuck.Load(); p != nil {
		stuck = *p
	}
	return damage, stuck
}

// Retry makes a rebuild that is stuck try again at once.
func (r *Rebuilder) Retry() {
	r.stuck.Store(nil)
	r.loop.Post(r.retryNow)
}
