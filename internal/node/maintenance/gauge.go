package maintenance

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/budget"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/remote"
)

const (
	// gaugePeriod is how often the leader reads the gauges of the other groups.
	gaugePeriod = 3 * budgetPeriod
	// gaugeTimeout is how long a group may take to answer before a census goes on without it.
	gaugeTimeout = 5 * time.Second
)

// A gauge is a cheap running estimate of how much history a group produces. It drives the write
// throttle, and tells the leader when a census is worthwhile.
type gauge struct{ atomic.Pointer[reading] }

// A reading is the state of one replica's gauge.
type reading struct {
	Gauge    uint64        // random; Produced is comparable only between readings of one gauge
	Produced int64         // bytes
	Cutoff   hlc.Timestamp // was the newest graceTicks ago
	Space    shards.Capacity
}

// runGauge updates the gauge until ctx ends. Applied bytes that did not add to the live data count
// as history.
func (w *worker) runGauge(ctx context.Context) {
	var throttle budget.Throttle
	var newest [graceTicks]hlc.Timestamp
	applied := w.Engine.AppliedBytes()
	tick := 0
	current := reading{Gauge: w.scheduler.Random()}
	live, owned := w.liveBytes()
	defer w.SetThrottled(false)
	w.activity.poll(ctx, budgetPeriod, func() (busy bool) {
		current.Cutoff = newest[tick]
		current.Space = w.Engine.Disks().Capacity()
		_, newest[tick] = w.Log.Last()
		tick = (tick + 1) % graceTicks

		var grown int64
		if now := w.Engine.AppliedBytes(); now != applied {
			before := applied - live
			ownedBefore := owned
			applied = now
			live, owned = w.liveBytes()
			if slices.Equal(owned, ownedBefore) {
				grown = max(0, applied-live-before)
			} else {
				current.Gauge = w.scheduler.Random() // history has moved with a shard
			}
		}
		current.Produced += grown
		published := current
		w.gauge.Store(&published)
		busy = throttle.Observe(grown, current.Space.FileFree, budgetPeriod)
		w.SetThrottled(busy)
		return busy
	})
}

// liveBytes returns the size of the current data in the shards that the replica owns.
func (w *worker) liveBytes() (bytes int64, owned []ids.Subgroup) {
	for sub := ids.Subgroup(1); int(sub) <= w.cfg.Shards; sub++ {
		if w.State(sub) == group.Owned {
			bytes += contents.Usage(w.Engine.Applied(sub))
			owned = append(owned, sub)
		}
	}
	return bytes, owned
}

const gaugeMethod remote.Method[struct{}, reading] = "maintenance.gauge"

func (t *Tasks) serveGauge(_ context.Context, r *group.Replica, _ struct{}) (reading, error) {
	if g, ok := t.gauges.Load(r); ok {
		if current := g.(*gauge).Load(); current != nil {
			return *current, nil
		}
	}
	return reading{}, errs.New(errs.Unavailable, "the replica of group %d is starting or stopping", r.ID)
}

// readings holds the leader's latest reading of each group that answers.
type readings struct {
	mu     sync.Mutex
	groups map[ids.Group]*remoteGauge
}

type remoteGauge struct {
	reading   // zero while the group does not answer
	asking    bool
	idleUntil time.Time
}

// readGauges returns the latest readings of the groups that own a subgroup and have answered, and
// asks for new ones without waiting.
func (w *worker) readGauges(ctx context.Context, known *readings) map[ids.Group]reading {
	known.mu.Lock()
	defer known.mu.Unlock()
	groups, _ := w.cfg.Router.Owners()
	all := map[ids.Group]reading{}
	gauges := map[ids.Group]*remoteGauge{}
	for _, g := range groups {
		if g == w.ID {
			if own := w.gauge.Load(); own != nil {
				all[g] = *own
			}
			continue
		}
		r := known.groups[g]
		if r == nil {
			r = &remoteGauge{}
		}
		gauges[g] = r
		if r.Gauge != 0 {
			all[g] = r.reading
		}
		if !r.asking && w.scheduler.Instant().After(r.idleUntil) {
			r.asking = true
			w.background.Go(func() {
				ctx, cancel := w.scheduler.WithTimeout(ctx, gaugeTimeout)
				defer cancel()
				current, _ := gaugeMethod.Call(ctx, w.cfg.Router, g, struct{}{})
				known.mu.Lock()
				defer known.mu.Unlock()
				*r = remoteGauge{reading: current, idleUntil: w.scheduler.Instant().Add(gaugePeriod - budgetPeriod/2)}
			})
		}
	}
	known.groups = gauges
	return all
}

// answering prepares a scan of the groups that have a reading, which include accepts. The context ends
// if one of them fails. Waiting for it would suspend the task in all other groups, and then again for
// the pause after a long scan.
func (t *Tasks) answering(
	ctx context.Context, gauges map[ids.Group]reading,
) (_ context.Context, include func(ids.Group) bool, _ context.CancelFunc) {
	include = func(g ids.Group) bool { return gauges[g].Gauge != 0 }
	groups, subs := t.dataOwners()
	var needed []ids.Subgroup
	for _, g := range groups {
		if include(g) {
			needed = append(needed, subs[g][0])
		}
	}
	ctx, cancel := t.whileUp(ctx, needed...)
	return ctx, include, cancel
}
