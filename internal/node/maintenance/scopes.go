package maintenance

import (
	"context"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

const (
	// scopePeriod is how often the leader looks for new snapshots. It is short because a snapshot without
	// a scope retains the whole filesystem, and no budget counts it.
	scopePeriod = 250 * time.Millisecond
	// scopeRetry is how often it returns to unfinished work, such as a scope that is still pinned.
	scopeRetry = 5 * time.Second
)

// runScopes narrows new snapshots to their trees, and drops the scopes of removed ones, until ctx ends.
func (w *worker) runScopes(ctx context.Context) {
	var seen hlc.Timestamp
	var began time.Time
	var finished bool
	w.activity.poll(ctx, scopePeriod, func() (busy bool) {
		if !w.leads() {
			seen = 0
			return false
		}
		changed := retain.HoldsChanged(w.Engine.Applied(ids.Namespace))
		if changed != seen || !finished && w.scheduler.Since(began) >= scopeRetry {
			seen = changed
			began = w.scheduler.Instant()
			finished = w.updateScopes(ctx)
		}
		return false
	})
}

// updateScopes makes one pass over the holds, and reports whether it found nothing to do.
func (w *worker) updateScopes(ctx context.Context) (finished bool) {
	names := w.Engine.Applied(ids.Namespace)
	pinned := retain.PinnedTimes(names)
	finished = true
	for _, h := range retain.Holds(names) {
		var err error
		switch {
		case h.NeedsScope(names):
			err = w.setScope(ctx, h)
		case !h.Removed:
			continue
		case !pinned[h.At]:
			_, err = w.submit(ctx, ids.Namespace, retain.DropScope{At: h.At}.Encode())
		}
		finished = false
		if err != nil {
			w.Logger.Debug("the scope of a snapshot will be updated later", "directory", h.Dir, "reason", err)
		}
	}
	return finished
}

// setScope lists the tree of a snapshot and stores the result.
func (w *worker) setScope(ctx context.Context, h retain.Hold) error {
	moved := w.LastMove(ids.Namespace)
	ops, err := namespace.PlanScope(w.Index.At(ids.Namespace, h.At), h, func() error {
		if !w.leads() || w.LastMove(ids.Namespace) != moved { // the replica may be dropping its rows
			return errs.Moved
		}
		if retain.SnapshotAt(w.Engine.Applied(ids.Namespace), h.At) == 0 {
			return errs.NotFound
		}
		return ctx.Err()
	})
	for i := 0; i < len(ops) && err == nil; i++ {
		_, err = w.submit(ctx, ids.Namespace, ops[i].Encode())
	}
	return err
}
