package maintenance

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/budget"
	"dfs/internal/fs/usage"
	"dfs/internal/host/config"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/group"
)

const (
	budgetPeriod = 100 * time.Millisecond
	// graceTicks is the number of periods for which a replaced version is safe from thinning.
	// Current reads in progress may still use it.
	graceTicks = 10
	// censusIdleFactor is the pause after a census, as a multiple of its duration.
	censusIdleFactor = 10
	// recheckPeriod is how often a census is repeated without writes while the cluster is over its
	// budget, which follows the free space.
	recheckPeriod = 5 * time.Second
	// thinningLogPeriod is how often the log reports on a producer that is thinned continuously.
	thinningLogPeriod = time.Minute
	// maxUnlogged is the number of enforcements that may wait to be logged.
	maxUnlogged = 1024
)

// A tally describes the last census, to schedule the next.
type tally struct {
	gauges   map[ids.Group]reading // when it began
	headroom int64                 // see budget.Plan
	total    int64
	byGroup  map[ids.Group]int64 // nil unless the groups have limits of their own
	over     bool                // the cluster or a group exceeded its limit
	ended    time.Time
	took     time.Duration
}

// groupLimit returns the budget of one group, given the size of its history in bytes (MT3). It
// refuses no producer, because new files can go to other groups.
func groupLimit(history int64, space shards.Capacity) budget.Limit {
	return budget.Limit{Bytes: budget.ClusterLimit(0, history, space.Total, space.Free).Bytes}
}

// due reports whether to take a census, given the current readings. limit returns the cluster's
// budget for an amount of history.
func (t *tally) due(now time.Time, gauges map[ids.Group]reading, reconfigured bool, limit func(int64) int64) bool {
	var grown int64
	var exceeded, urgent bool
	for g, r := range gauges {
		more := r.Produced
		if before := t.gauges[g]; before.Gauge == r.Gauge {
			more -= before.Produced
		} else {
			reconfigured = true
		}
		history := t.byGroup[g] + more
		grown += more
		urgent = urgent || more > r.Space.Free/8
		exceeded = exceeded || t.byGroup != nil && history > groupLimit(history, r.Space).Bytes
	}
	exceeded = exceeded || t.total+grown > limit(t.total+grown)
	idle := now.Sub(t.ended)
	due := grown > t.headroom || reconfigured || exceeded != t.over || t.over && idle > recheckPeriod
	return due && (idle >= censusIdleFactor*t.took || urgent)
}

// runBudgets thins history and refuses the writes of producers that are over budget, until ctx
// ends. Package budget has the algorithms.
func (w *worker) runBudgets(ctx context.Context) {
	var known readings
	last := tally{headroom: -1}
	names := w.Engine.Applied(ids.Namespace)
	limit := func(history int64) int64 { return w.clusterLimit(names, history).Bytes }
	var previous map[ids.Group]reading
	w.activity.poll(ctx, budgetPeriod, func() (busy bool) {
		if !w.leads() {
			last.headroom = -1
			return false
		}
		gauges := w.readGauges(ctx, &known)
		busy = !maps.EqualFunc(gauges, previous, func(a, b reading) bool { return a.Cutoff == b.Cutoff })
		previous = gauges
		measured := len(gauges) > 0 && w.cfg.Capacity().Total > 0
		if !measured || !last.due(w.scheduler.Instant(), gauges, w.reconfigured.Load(), limit) {
			return busy
		}
		w.reconfigured.Store(false)
		if err := w.enforce(ctx, gauges, &last); err != nil {
			w.Logger.Debug("history budgets will be enforced later", "reason", err)
			last.headroom = -1
		}
		return busy
	})
}

// enforce takes a census of the groups that have a reading, acts on it and updates last.
func (w *worker) enforce(ctx context.Context, gauges map[ids.Group]reading, last *tally) error {
	var cutoff hlc.Timestamp
	for _, r := range gauges {
		cutoff = max(cutoff, r.Cutoff)
	}
	if cutoff > w.Engine.Progress().Time { // a Trim must be stamped later
		if err := w.Engine.Observe(cutoff); err != nil {
			return err
		}
	}
	began := w.scheduler.Instant()
	measuring, include, cancel := w.answering(ctx, gauges)
	defer cancel()
	census, err := w.takeCensus(measuring, w.Replica.Replica, cutoff, include)
	if err != nil {
		return err
	}
	names := w.Engine.Applied(ids.Namespace)
	owners := w.cfg.Router.Routes().Owner
	limit := w.clusterLimit(names, census.Total())
	plan := census.Plan(limit)
	*last = tally{gauges: gauges, total: census.Total(), over: census.Total() > limit.Bytes}
	if groups, _ := w.cfg.Router.Owners(); len(groups) > 1 && owners != nil {
		if len(gauges) < len(groups) { // the history that caused a refusal may be in a missing group
			plan.Ops = slices.DeleteFunc(plan.Ops, func(op namespace.Op) bool {
				refuse, ok := op.(retain.Refuse)
				return ok && !refuse.Refused
			})
		}
		if retain.GetBudget(names).Bytes == 0 {
			last.limitGroups(census.ByGroup(owners), &plan)
		}
	}
	last.headroom = plan.Headroom
	last.ended = w.scheduler.Instant()
	last.took = w.scheduler.Since(began)
	for _, op := range plan.Ops {
		if !w.leads() {
			last.headroom = -1
			break
		}
		if _, err := w.submit(ctx, ids.Namespace, op.Encode()); err != nil {
			return err
		}
	}
	return nil
}

// limitGroups adds the trims to plan that keep each group within its own limit (MT3).
func (t *tally) limitGroups(parts map[ids.Group]*budget.Census, plan *budget.Plan) {
	t.byGroup = map[ids.Group]int64{}
	for _, g := range slices.Sorted(maps.Keys(parts)) {
		part := parts[g]
		r, ok := t.gauges[g]
		if !ok {
			continue
		}
		t.byGroup[g] = part.Total()
		limit := groupLimit(part.Total(), r.Space)
		if part.Total() <= limit.Bytes {
			continue
		}
		t.over = true
		own := part.Plan(limit)
		plan.Headroom = min(plan.Headroom, own.Headroom)
		for _, op := range own.Ops {
			if _, ok := op.(retain.Trim); ok {
				plan.Ops = append(plan.Ops, op)
			}
		}
	}
}

// applyHook returns an engine callback that detects budget changes and dropped shards, and reports
// the enforcements that are worth logging.
func (w *worker) applyHook(enforcements chan<- namespace.Op) func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) {
	logged := map[retain.Producer]hlc.Timestamp{}
	return func(sub ids.Subgroup, _ ids.NodeID, at hlc.Timestamp, encoded []byte) {
		if group.IsDrop(encoded) && w.State(sub) == group.Absent {
			w.drops.Add(1)
		}
		if sub != ids.Namespace {
			return
		}
		encoded, _, ok := group.Unwrap(encoded)
		if !ok {
			return
		}
		if namespace.ChangesBudgets(encoded) {
			w.reconfigured.Store(true)
		}
		if op := retain.DecodeEnforcement(encoded); op != nil {
			if trim, ok := op.(retain.Trim); ok {
				if at-logged[trim.Producer] < hlc.Timestamp(thinningLogPeriod) {
					return
				}
				logged[trim.Producer] = at
			}
			select {
			case enforcements <- op: // finding a path must not block the engine
			default:
			}
		}
	}
}

// logEnforcements logs the operations that it receives, until ctx ends.
func (w *worker) logEnforcements(ctx context.Context, enforcements <-chan namespace.Op) {
	for {
		w.scheduler.Expect(ctx, func() bool { return len(enforcements) > 0 })
		select {
		case <-ctx.Done():
			return
		case op := <-enforcements:
			w.logEnforcement(op)
		}
	}
}

func (w *worker) logEnforcement(op namespace.Op) {
	names := w.Index.At(ids.Namespace, hlc.Latest)
	finder, err := usage.NewFinder(names, usage.Everything)
	if err != nil { // the namespace has moved
		return
	}
	switch op := op.(type) {
	case retain.Trim:
		p, _ := describeProducer(names, finder, w.cfg.MountPoint, op.Producer)
		w.Logger.Warn("thinned history that exceeded its budget; see dfs retention",
			"producer", p.Name(), "total_thinned", config.Size(p.Thinned>>10<<10))
	case retain.Refuse:
		p, _ := describeProducer(names, finder, w.cfg.MountPoint, op.Producer)
		name := p.Name()
		if op.Refused {
			w.Logger.Warn("refusing writes: history that cannot be thinned exceeds its budget; see dfs retention",
				"producer", name)
		} else {
			w.Logger.Info("accepting writes again: history is within its budget", "producer", name)
		}
	}
}
