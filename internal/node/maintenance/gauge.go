package maintenance

import (
	"context"
	"sync/atomic"
	"time"

	"dfs/internal/budget"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
)

// HistoryGauge is a cheap running estimate of how much history the cluster produces. It drives the
// write throttle, and tells the leader when a census is worthwhile. The zero value is ready to use.
type HistoryGauge struct {
	produced     atomic.Int64                  // bytes, since this node started
	cutoff       atomic.Int64                  // hlc.Timestamp that was the newest graceTicks ago
	reconfigured atomic.Bool                   // budgets changed since the last census
	throttled    atomic.Pointer[chan struct{}] // closed when the throttle releases; nil unless engaged
}

// RunGauge updates the gauge until ctx ends. Applied bytes that did not add to the live data count
// as history.
func (b *Budgets) RunGauge(ctx context.Context) {
	g, s := b.Gauge, b.Engine
	current := func() (bytes int64) {
		for sub := range s.DataShards() {
			bytes += objects.Usage(s.Applied(ids.Subgroup(sub + 1)))
		}
		return bytes
	}
	var throttle budget.Throttle
	var newest [graceTicks]hlc.Timestamp
	applied, live, tick := s.AppliedBytes(), current(), 0
	defer g.setThrottled(false)
	Every(ctx, budgetPeriod, func() {
		g.cutoff.Store(int64(newest[tick]))
		_, newest[tick] = b.LastLogged()
		tick = (tick + 1) % graceTicks

		var grown, free int64
		if now := s.AppliedBytes(); now != applied {
			before := applied - live
			applied, live = now, current()
			grown, free = max(0, applied-live-before), s.Capacity().FileFree
		}
		g.produced.Add(grown)
		g.setThrottled(throttle.Observe(grown, free, budgetPeriod))
	})
}

func (g *HistoryGauge) setThrottled(engaged bool) {
	if engaged {
		released := make(chan struct{})
		g.throttled.CompareAndSwap(nil, &released)
	} else if released := g.throttled.Swap(nil); released != nil {
		close(*released)
	}
}

// Delay returns how long an operation must wait, unless released is closed first.
func (g *HistoryGauge) Delay(op []byte, data [][]byte) (d time.Duration, released <-chan struct{}) {
	throttled := g.throttled.Load()
	if throttled == nil {
		return 0, nil
	}
	size := budget.MetadataWeight * len(op)
	for _, part := range data {
		size += len(part)
	}
	return budget.Delay(size), *throttled
}

// Wait delays an operation while the throttle is engaged. The wait is short and cannot be
// interrupted: an application that receives many signals would otherwise escape it, or never finish
// it.
func (g *HistoryGauge) Wait(op []byte, data [][]byte) {
	if d, released := g.Delay(op, data); d > 0 {
		select {
		case <-released:
		case <-time.After(d):
		}
	}
}
