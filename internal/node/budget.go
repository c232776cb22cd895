package node

import (
	"context"
	"sync/atomic"
	"time"

	"dfs/internal/budget"
	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

const (
	budgetPeriod = 100 * time.Millisecond
	// graceTicks is for how many periods a replaced version is safe from thinning. Reads of the
	// present that are in progress may still use it.
	graceTicks = 10
	// censusRest is the pause after a census, as a multiple of its duration.
	censusRest = 10
	// recheckPeriod is how often a census is repeated without writes while the cluster is over its
	// budget, which follows the free space.
	recheckPeriod = 5 * time.Second
	// thinningLogPeriod is how often the log reports on a producer that is thinned continuously.
	thinningLogPeriod = time.Minute
	// maxProducers bounds the answer to control.CommandHistory.
	maxProducers = 500
)

// historyGauge is a cheap running estimate of how much history the cluster produces. It drives the
// write throttle, and tells the leader when a census is worthwhile.
type historyGauge struct {
	produced     atomic.Int64                  // bytes, since this node started
	cutoff       atomic.Int64                  // hlc.Timestamp that was the newest graceTicks ago
	reconfigured atomic.Bool                   // budgets changed since the last census
	throttled    atomic.Pointer[chan struct{}] // closed when the throttle releases; nil unless engaged
}

// run updates the gauge until ctx ends. Whatever was applied and did not add to the current data is
// taken to be history.
func (g *historyGauge) run(ctx context.Context, s *store, last func() (ids.Version, hlc.Timestamp)) {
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
	every(ctx, budgetPeriod, func() {
		g.cutoff.Store(int64(newest[tick]))
		_, newest[tick] = last()
		tick = (tick + 1) % graceTicks

		var grown, free int64
		if now := s.AppliedBytes(); now != applied {
			before := applied - live
			applied, live = now, current()
			grown, free = max(0, applied-live-before), int64(s.Space().FileFreeBytes)
		}
		g.produced.Add(grown)
		g.setThrottled(throttle.Observe(grown, free, budgetPeriod))
	})
}

func (g *historyGauge) setThrottled(engaged bool) {
	if engaged {
		released := make(chan struct{})
		g.throttled.CompareAndSwap(nil, &released)
	} else if released := g.throttled.Swap(nil); released != nil {
		close(*released)
	}
}

// delay returns how long an operation must wait, unless released is closed first.
func (g *historyGauge) delay(op []byte, data [][]byte) (d time.Duration, released <-chan struct{}) {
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

// wait delays an operation while the throttle is engaged. The wait is short and cannot be
// interrupted: a program that receives many signals would otherwise escape it, or never finish it.
func (g *historyGauge) wait(op []byte, data [][]byte) {
	if d, released := g.delay(op, data); d > 0 {
		select {
		case <-released:
		case <-time.After(d):
		}
	}
}

// admitBulky keeps a namespace.Bulky operation out of the log if it would fail. It also refuses very
// large ones before the disks are full, because their space is slow to come back.
func (s *store) admitBulky(ctx context.Context, op []byte) error {
	if len(op) > 2*namespace.MaxTarget && s.Capacity().FileFree < budget.ScarceBytes {
		return errs.New(errs.NoSpace, "too little space is left for large extended attributes")
	}
	r, err := s.Now(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	if kind := namespace.Try(r, s.Physical(), op); kind != errs.OK {
		return kind
	}
	return nil
}

// enforceBudgets thins history and refuses producers whenever this node leads, until ctx ends.
func (n *instance) enforceBudgets(ctx context.Context) {
	if n.data.preBudget { // thinning cannot be undone, so the operator gets time to choose budgets
		n.log.Warn("history now has a space budget; see dfs retention", "enforced_in", settleTime)
		if pause(ctx, settleTime) != nil {
			return
		}
	}
	gauge := &n.store.history
	var (
		headroom        int64 = -1 // as of the last census, like the following
		produced, total int64
		over            bool
		ended           time.Time
		took            time.Duration
	)
	every(ctx, budgetPeriod, func() {
		if !n.leads.Load() {
			headroom = -1
			return
		}
		grown, idle := gauge.produced.Load()-produced, time.Since(ended)
		exceeded := total+grown > n.clusterLimit(total+grown).Bytes
		due := grown > headroom || gauge.reconfigured.Load() || exceeded != over || over && idle > recheckPeriod
		urgent := grown > int64(n.store.Space().FreeBytes/8)
		if !due || idle < censusRest*took && !urgent {
			return
		}
		gauge.reconfigured.Store(false)
		headroom, produced = -1, produced+grown
		began := time.Now()
		census, err := n.census(ctx)
		if err != nil {
			return // the node is stopping
		}
		limit := n.clusterLimit(census.Total())
		plan := census.Plan(limit)
		total, over, ended, took = census.Total(), census.Total() > limit.Bytes, time.Now(), time.Since(began)
		for _, op := range plan.Ops {
			if _, err := n.agree(ctx, ids.Namespace, op.Encode()); err != nil {
				n.log.Debug("history budgets will be enforced later", "reason", err)
				return
			}
		}
		headroom = plan.Headroom
	})
}

func (n *instance) census(ctx context.Context) (*budget.Census, error) {
	return budget.TakeCensus(ctx, n.index, n.engine, hlc.Timestamp(n.store.history.cutoff.Load()))
}

// clusterLimit returns the cluster's budget while it has so many bytes of history.
func (n *instance) clusterLimit(history int64) budget.Limit {
	configured, space := namespace.GetBudget(n.engine.Applied(ids.Namespace)).Bytes, n.store.Space()
	return budget.ClusterLimit(configured, history, int64(space.TotalBytes), int64(space.FreeBytes))
}

// watchBudgets returns an apply hook that notes changed budgets and logs their enforcement.
func (n *instance) watchBudgets() func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) {
	logged := map[namespace.Producer]hlc.Timestamp{}
	return func(sub ids.Subgroup, _ ids.NodeID, at hlc.Timestamp, encoded []byte) {
		if sub != ids.Namespace {
			return
		}
		if namespace.ChangesBudgets(encoded) {
			n.store.history.reconfigured.Store(true)
		}
		if op := namespace.DecodeEnforcement(encoded); op != nil {
			if trim, ok := op.(namespace.Trim); ok {
				if at-logged[trim.Producer] < hlc.Timestamp(thinningLogPeriod) {
					return
				}
				logged[trim.Producer] = at
			}
			n.background.Go(func() { n.logEnforcement(op) }) // finding a path must not block the engine
		}
	}
}

func (n *instance) logEnforcement(op namespace.Op) {
	switch op := op.(type) {
	case namespace.Trim:
		p := describeProducer(n.newPathFinder(), op.Producer)
		n.log.Warn("thinned history that exceeded its budget; see dfs retention",
			"producer", p.Name(), "total_thinned", Size(p.Thinned>>10<<10))
	case namespace.Refuse:
		name := describeProducer(n.newPathFinder(), op.Producer).Name()
		if op.Refused {
			n.log.Warn("refusing writes: history that cannot be thinned exceeds its budget; see dfs retention",
				"producer", name)
		} else {
			n.log.Info("accepting writes again: history is within its budget", "producer", name)
		}
	}
}

// describeProducer returns what the replicated state says of a producer.
func describeProducer(paths *pathFinder, p namespace.Producer) control.Producer {
	s := namespace.GetProducer(paths.names, p)
	out := control.Producer{Quota: p.Quota, Thinned: int64(s.Thinned), ThinnedAt: s.ThinnedAt, Refused: s.Refused}
	if p.Quota == 0 {
		out.UID = &p.UID
	} else if q, ok := namespace.GetQuota(paths.names, p.Quota); ok {
		out.Path, out.Budget = paths.of(q.Dir), int64(q.HistoryBudget())
	}
	return out
}

// historyReport answers control.CommandHistory.
func (n *instance) historyReport(ctx context.Context) (*control.History, error) {
	census, err := n.census(ctx)
	if err != nil {
		return nil, errs.Wrap(errs.Unavailable, err, "measure the history")
	}
	paths := n.newPathFinder()
	out := &control.History{
		Bytes: census.Total(), Snapshots: census.Snapshots, Producers: []control.Producer{},
		Budget: n.clusterLimit(census.Total()).Bytes, Automatic: namespace.GetBudget(paths.names).Bytes == 0,
	}
	all := census.AllProducers()
	for _, p := range all[:min(len(all), maxProducers)] {
		d := describeProducer(paths, p)
		u := census.Producers[p]
		d.Bytes, d.Snapshots, d.Fragments = u.Total(), u.Snapshots, u.Fragments
		if q, ok := namespace.GetQuota(paths.names, p.Quota); ok {
			d.Logged = int64(q.Logged(n.physical()))
			d.LogFull = d.Logged > 0 && d.Logged > d.Budget-namespace.MaxXattr-namespace.MaxXattrName
		}
		out.Producers = append(out.Producers, d)
	}
	return out, nil
}

// setBudget answers control.CommandBudget.
func (n *instance) setBudget(ctx context.Context, bytes uint64) error {
	kind, _, err := n.inOrder(ctx, namespace.SetBudget{Bytes: bytes})
	if err == nil && kind != errs.OK {
		err = errs.New(kind, "the budget was refused: %v", kind)
	}
	return err
}
