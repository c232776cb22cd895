package main

import (
	"context"
	"io"
	"sync"
	"time"

	"dfs/internal/api/control"
)

// showTransfers shows on a terminal how far a node has caught up, and how far the cluster has
// rebalanced, until stop is called. With untilSettled it ends once the node serves and no data has to
// move. It redirects e.stderr, so that messages do not mix with the bar.
func (e *env) showTransfers(ctx context.Context, data string, untilSettled bool) (stop func()) {
	bar := e.newProgress(inBytes, false)
	if bar == nil {
		return func() {}
	}
	stderr := e.stderr
	e.stderr = bar
	ctx, cancel := context.WithCancel(ctx)
	var polling sync.WaitGroup
	polling.Go(func() {
		defer bar.clear()
		quiet := &env{stdout: io.Discard, stderr: io.Discard}
		var moves transfers
		for tick := time.Tick(2 * progressPeriod); ctx.Err() == nil; <-tick {
			st, err := quiet.askStatus(ctx, data)
			if err == nil && moves.show(bar, st) && untilSettled {
				return
			}
		}
	})
	return func() {
		cancel()
		polling.Wait()
		e.stderr = stderr
	}
}

// transfers derives progress from a node's status, which only says what remains.
type transfers struct {
	most int64 // the most bytes that have remained to be moved
}

// show updates the bar, and reports whether the node serves and the layout has settled.
func (t *transfers) show(bar *progress, s *control.Status) (settled bool) {
	switch r := s.Rebalancing; {
	case s.Phase == control.Starting || s.Phase == control.Waiting:
		bar.set("catching up", s.Log.Bytes, 0)
	case r != nil:
		left := r.Bytes
		for _, m := range r.Moves {
			left -= min(m.Copied, m.Bytes)
		}
		t.most = max(t.most, r.Bytes)
		if left > 0 {
			bar.set("moving data", t.most-left, t.most)
		} else {
			bar.set("changing replicas", t.most, 0)
		}
	default:
		bar.clear()
		return true
	}
	return false
}
