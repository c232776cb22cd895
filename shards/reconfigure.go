package shards

import (
	"context"
	"log/slog"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/loop"
	"dfs/views"
)

// Reconfigure changes the configured nodes in one view change. fn maps the current nodes, sorted by
// ID, to the desired ones, and may be called repeatedly. Reconfigure first waits for a view, and
// until added nodes have caught up and are connected to all members, so that the new view includes
// them. It fails with errs.Unavailable if another view change intervenes, and with errs.Interrupted
// if ctx ends first, in which case the change may still happen.
func (n *Node) Reconfigure(ctx context.Context, fn func([]views.Peer) []views.Peer) error {
	c, err := n.requestChange(fn, ctx.Done())
	if err != nil {
		return err
	}
	return c.Wait(ctx)
}

// ReconfigureAsync is the non-blocking form of Reconfigure.
func (n *Node) ReconfigureAsync(fn func([]views.Peer) []views.Peer) (*Change, error) {
	return n.requestChange(fn, nil)
}

func (n *Node) requestChange(fn func([]views.Peer) []views.Peer, canceled <-chan struct{}) (*Change, error) {
	c := &Change{fn: fn, done: make(chan struct{}), canceled: canceled}
	n.callers.mu.Lock()
	err := n.callers.usableLocked()
	n.callers.mu.Unlock()
	if err == nil {
		n.loop.Post(func() { n.reconfig.add(c) })
	}
	return c, err
}

// A Change is a pending reconfiguration.
type Change struct {
	fn         func([]views.Peer) []views.Peer
	canceled   <-chan struct{} // closed when the caller gives up; may be nil
	proposedIn ids.ViewID      // 0 until the change is proposed
	want       []views.Peer    // the last result of fn
	done       chan struct{}
	err        error
}

func (c *Change) finish(err error) {
	c.err = err
	close(c.done)
}

// Ready reports whether Wait would return without blocking.
func (c *Change) Ready() bool { return loop.IsClosed(c.done) }

// Wait blocks until the change has finished, and fails like Reconfigure.
func (c *Change) Wait(ctx context.Context) error {
	select {
	case <-c.done:
		return c.err
	case <-ctx.Done():
		return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for a change of the configuration")
	}
}

// reconfigurer proposes pending changes to the view core, one per view.
type reconfigurer struct {
	logger       *slog.Logger
	core         *views.Core
	applyEffects func([]views.Effect)

	pending []*Change
}

func (r *reconfigurer) add(c *Change) {
	r.pending = append(r.pending, c)
	r.advance()
}

// advance proposes the first change that is ready, and finishes those whose view has ended.
func (r *reconfigurer) advance() {
	if len(r.pending) == 0 || !r.core.Active() {
		return
	}
	view := r.core.View()
	proposed := false
	notReady := func(p views.Peer) bool { return !view.Configured(p.Node) && !r.core.ReadyToJoin(p.Node) }
	remaining := r.pending[:0]
	for _, c := range r.pending {
		switch {
		case c.proposedIn == 0 && loop.IsClosed(c.canceled):
		case c.proposedIn == 0 && !proposed:
			c.want = c.fn(slices.Clone(view.Nodes))
			if slices.Equal(c.want, view.Nodes) {
				c.finish(nil)
				continue
			}
			remaining = append(remaining, c)
			if !slices.ContainsFunc(c.want, notReady) {
				c.proposedIn = view.ID
				proposed = true
				r.logger.Info("changing the configuration", "nodes", c.want)
				r.applyEffects(r.core.Change(c.want))
			}
		case c.proposedIn == 0 || c.proposedIn == view.ID:
			remaining = append(remaining, c)
		case slices.Equal(c.want, view.Nodes):
			c.finish(nil)
		default:
			c.finish(errs.New(errs.Unavailable, "the configuration was not changed: another view change intervened"))
		}
	}
	r.pending = remaining
}
