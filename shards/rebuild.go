package shards

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// The pause after a pass over all sources doubles from minRebuildBackoff to maxRebuildBackoff. A
// rebuild counts as stuck from stuckBackoff on. The first passes often fail only because a source is
// changing its view or repairing a record of its own.
const (
	minRebuildBackoff = time.Second
	stuckBackoff      = 4 * time.Second
	maxRebuildBackoff = 30 * time.Minute
)

var errNoSource = errs.New(errs.Unavailable, "no other replica is connected")

// rebuilder replaces a replica whose damage cannot be repaired in place, such as a segment file that
// is missing. The rest of such a replica may be the last good copy of something, so the replica
// keeps serving and discards nothing (G20). It asks its peers in turn for a state transfer, which a
// peer sends only after it has verified all of its own state. When that is complete, the replica
// stops with a StateReceivedError.
type rebuilder struct {
	*env
	log      exportLog
	transfer *stateReceiver
	catchUp  *stateReceiver // has priority; both use the same TransferTarget

	damage atomic.Pointer[error] // the first that was reported
	stuck  atomic.Pointer[error] // why the latest passes have failed

	source  ids.NodeID // the last peer asked in this pass
	lastErr error      // of this pass
	backoff time.Duration
	retryAt time.Duration // by Config.Monotonic
}

// report starts a rebuild because of damage. Any goroutine may call it.
func (r *rebuilder) report(damage error) {
	if r.damage.CompareAndSwap(nil, &damage) {
		r.logger.Error("the replica is damaged; rebuilding it from another", "err", damage)
	}
}

// reportIfFinal reports damage whose repair in place has ended with err, unless that has succeeded,
// has proved unnecessary, or lacked only space.
func (r *rebuilder) reportIfFinal(damage, err error) {
	switch errs.KindOf(err) {
	case errs.OK, errs.NotFound, errs.Stale, errs.NoSpace:
	default:
		r.report(damage)
	}
}

func (r *rebuilder) damaged() bool { return r.damage.Load() != nil }

// retryNow ends the pause between two passes, because the next may succeed.
func (r *rebuilder) retryNow() { r.backoff, r.retryAt = 0, 0 }

// askNextSource starts a transfer if one is due, or ends the pass.
func (r *rebuilder) askNextSource() {
	if !r.damaged() || r.transfer.busy() || r.catchUp.busy() || r.cfg.Monotonic() < r.retryAt {
		return
	}
	peers := r.peers()
	i := slices.IndexFunc(peers, func(p ids.NodeID) bool { return p > r.source })
	switch size, _ := r.log.Size(); {
	case i < 0 || r.cfg.NewTransferTarget == nil:
		r.endPass(cmp.Or(r.lastErr, error(errNoSource)))
	case r.cfg.Disk().Available < size:
		r.endPass(errs.New(errs.NoSpace, "the disk has no space for a second copy of %d MiB", size>>20))
	default:
		r.source = peers[i]
		r.transfer.begin(r.source)
	}
}

func (r *rebuilder) endPass(err error) {
	r.backoff = min(max(2*r.backoff, minRebuildBackoff), maxRebuildBackoff)
	r.source, r.lastErr, r.retryAt = 0, nil, r.cfg.Monotonic()+r.backoff
	if r.backoff >= stuckBackoff || r.clusterSize() == 1 {
		r.stuck.Store(&err)
		r.logger.Error("cannot rebuild the damaged replica", "err", err, "retry in", r.backoff)
	}
}

func (r *rebuilder) onFailed(source ids.NodeID, err error) {
	r.lastErr = errs.Wrap(errs.KindOf(err), err, "copy from node %d", source)
}

// tickRebuild advances the rebuild. Once the transfer is complete it stops the replica, provided
// that no operation is lost with it: those after the transfer's snapshot must be on other nodes.
func (n *Node) tickRebuild() {
	r := n.rebuilder
	t := r.transfer.completed()
	switch f := n.fetcher.active; {
	case t == nil:
		r.askNextSource()
	case n.view.isOpenWith(t.from), f != nil && f.catchUp:
		n.restart(&StateReceivedError{})
	case n.view.isOpen(): // the source has left the view, and lacks what followed
		r.transfer.abort()
	}
}

// isIntact reports whether this replica knows of no damage, and has all data.
func (n *Node) isIntact() bool {
	return !n.rebuilder.damaged() && !n.missing.wanted.nonEmpty && !n.missing.skipped.nonEmpty
}

// ReportDamage makes the replica rebuild itself from a peer, because its owner has found one of its
// files damaged. The replica serves meanwhile. It does not block.
func (n *Node) ReportDamage(damage error) { n.rebuilder.report(damage) }

// Damage returns why the replica needs to be rebuilt, or nil. stuck is nil unless repeated attempts
// have failed, with errs.NoSpace if the disk cannot hold a second copy. It does not block.
func (n *Node) Damage() (damage, stuck error) {
	if p := n.rebuilder.damage.Load(); p != nil {
		damage = *p
	}
	if p := n.rebuilder.stuck.Load(); p != nil {
		stuck = *p
	}
	return damage, stuck
}

// RetryRebuild makes a rebuild that is stuck try again at once. It does not block.
func (n *Node) RetryRebuild() {
	n.rebuilder.stuck.Store(nil)
	n.post(n.rebuilder.retryNow)
}

// askLoop returns the result of fn, which runs on the event loop, or false if the replica stops
// first.
func (n *Node) askLoop(fn func() bool) bool {
	var result atomic.Bool
	done := newFuture()
	n.post(func() {
		result.Store(fn())
		done.finish(nil)
	})
	_ = done.wait(context.Background(), n.stopped)
	return result.Load()
}
