package shards

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Pending is the future of a read or a Sync. The methods that return one never block, so the
// goroutine that calls Step may use them.
type Pending struct {
	n      *Node
	waiter *waiter // nil if there is nothing to wait for
	isRead bool    // otherwise it is a Sync
	sub    ids.Subgroup
	at     hlc.Timestamp // timestamp of a historical read; 0 for a current one
	now    hlc.Timestamp // timestamp of a current read that did not have to wait
}

// await registers a waiter with the event loop.
func (p *Pending) await(w *waiter) error {
	p.waiter = w
	if err := p.n.waiting.add(w); err != nil {
		return err
	}
	p.n.tryStep()
	return nil
}

// Ready reports whether Wait would return without blocking.
func (p *Pending) Ready() bool { return p.waiter == nil || p.waiter.latch.isDone() }

// Wait returns the state to read, or nil for a Sync. It fails with errs.Interrupted if ctx ends
// first, errs.Unavailable if the node is closed, and errs.IO after Config.QuorumTimeout without a
// quorum.
func (p *Pending) Wait(ctx context.Context) (index.Reader, error) {
	w := p.waiter
	if w != nil {
		p.n.cfg.Scheduler.Expect(ctx, w.latch.isDone)
		select {
		case <-w.latch.wait():
		case <-ctx.Done():
		}
		if !w.latch.isDone() {
			p.n.waiting.cancel(w)
			return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for the cluster")
		}
		if w.err != nil {
			return nil, w.err
		}
	}
	switch {
	case !p.isRead:
		return nil, nil
	case p.at == 0 && w != nil:
		return p.n.cfg.Index.At(p.sub, w.now), nil
	case p.at == 0:
		return p.n.cfg.Index.At(p.sub, p.now), nil
	}
	return p.n.cfg.Machine.ReadAt(p.n.cfg.Index, p.sub, p.at), nil
}

// Then calls fn with the outcome of a Sync: at once if it has finished, and otherwise on the event
// loop. fn must not block.
func (p *Pending) Then(fn func(error)) {
	w := p.waiter
	w.latch.onDone(func() { fn(w.err) })
}

// Sync blocks until all members have persisted every operation that was submitted on this node, or
// completed on any node, before the call. It fails like Pending.Wait.
//
// A node that its group has excluded does not know of later operations, and Sync does not cover them.
// To rule that out, check that ReadLeaseRemaining is positive, or call ReadLatest first.
func (n *Node) Sync(ctx context.Context) error {
	p, err := n.SyncAsync()
	if err != nil {
		return err
	}
	_, err = p.Wait(ctx)
	return err
}

// SyncAsync is the non-blocking form of Sync.
func (n *Node) SyncAsync() (Pending, error) {
	p := Pending{n: n}
	err := p.await(&waiter{kind: waitSyncApplied})
	return p, err
}
