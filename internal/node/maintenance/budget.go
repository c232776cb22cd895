package maintenance

import (
	"context"
	"sync"
	"time"

	"dfs/internal/budget"
	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/node/config"
	"dfs/namespace"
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
	// maxProducers limits the number of producers in a report.
	maxProducers = 500
)

// Budgets keeps history within its space budgets; package budget has the algorithms.
type Budgets struct {
	*Env
	Gauge      *HistoryGauge                       // shared with the write path
	LastLogged func() (ids.Version, hlc.Timestamp) // returns the newest operation in the log
	Background *sync.WaitGroup                     // tracks the goroutines that ApplyHook starts

	// DelayStart postpones enforcement after an upgrade from a release without budgets.
	DelayStart bool
}

// Run thins history and refuses the writes of producers that are over budget, until ctx ends. It
// acts only on the leader.
func (b *Budgets) Run(ctx context.Context) {
	if b.DelayStart { // thinning cannot be undone, so the operator gets time to choose budgets
		b.Logger.Warn("history now has a space budget; see dfs retention", "enforced_in", gracePeriod)
		if Sleep(ctx, gracePeriod) != nil {
			return
		}
	}
	gauge := b.Gauge
	var (
		headroom        int64 = -1 // this block describes the last census
		produced, total int64
		over            bool
		ended           time.Time
		took            time.Duration
	)
	Every(ctx, budgetPeriod, func() {
		if !b.IsLeader() {
			headroom = -1
			return
		}
		grown, idle := gauge.produced.Load()-produced, time.Since(ended)
		exceeded := total+grown > b.clusterLimit(total+grown).Bytes
		due := grown > headroom || gauge.reconfigured.Load() || exceeded != over || over && idle > recheckPeriod
		urgent := grown > b.Engine.Capacity().Free/8
		if !due || idle < censusIdleFactor*took && !urgent {
			return
		}
		gauge.reconfigured.Store(false)
		headroom, produced = -1, produced+grown
		began := time.Now()
		census, err := b.census(ctx)
		if err != nil {
			return // the node is stopping
		}
		limit := b.clusterLimit(census.Total())
		plan := census.Plan(limit)
		total, over, ended, took = census.Total(), census.Total() > limit.Bytes, time.Now(), time.Since(began)
		for _, op := range plan.Ops {
			if _, err := b.submit(ctx, ids.Namespace, op.Encode()); err != nil {
				b.Logger.Debug("history budgets will be enforced later", "reason", err)
				return
			}
		}
		headroom = plan.Headroom
	})
}

func (b *Budgets) census(ctx context.Context) (*budget.Census, error) {
	return budget.TakeCensus(ctx, b.Index, b.Engine, hlc.Timestamp(b.Gauge.cutoff.Load()))
}

// clusterLimit returns the cluster's budget, given the size of its history in bytes.
func (b *Budgets) clusterLimit(history int64) budget.Limit {
	configured, space := namespace.GetBudget(b.Engine.Applied(ids.Namespace)).Bytes, b.Engine.Capacity()
	return budget.ClusterLimit(configured, history, space.Total, space.Free)
}

// ApplyHook returns an engine callback that detects budget changes and logs their enforcement.
func (b *Budgets) ApplyHook() func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) {
	logged := map[namespace.Producer]hlc.Timestamp{}
	return func(sub ids.Subgroup, _ ids.NodeID, at hlc.Timestamp, encoded []byte) {
		if sub != ids.Namespace {
			return
		}
		if namespace.ChangesBudgets(encoded) {
			b.Gauge.reconfigured.Store(true)
		}
		if op := namespace.DecodeEnforcement(encoded); op != nil {
			if trim, ok := op.(namespace.Trim); ok {
				if at-logged[trim.Producer] < hlc.Timestamp(thinningLogPeriod) {
					return
				}
				logged[trim.Producer] = at
			}
			b.Background.Go(func() { b.logEnforcement(op) }) // finding a path must not block the engine
		}
	}
}

func (b *Budgets) logEnforcement(op namespace.Op) {
	switch op := op.(type) {
	case namespace.Trim:
		p := describeProducer(b.newPathFinder(), op.Producer)
		b.Logger.Warn("thinned history that exceeded its budget; see dfs retention",
			"producer", p.Name(), "total_thinned", config.Size(p.Thinned>>10<<10))
	case namespace.Refuse:
		name := describeProducer(b.newPathFinder(), op.Producer).Name()
		if op.Refused {
			b.Logger.Warn("refusing writes: history that cannot be thinned exceeds its budget; see dfs retention",
				"producer", name)
		} else {
			b.Logger.Info("accepting writes again: history is within its budget", "producer", name)
		}
	}
}

// describeProducer returns the replicated state of a producer.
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

// Report measures the history of each producer (control.CommandHistory).
func (b *Budgets) Report(ctx context.Context) (*control.History, error) {
	census, err := b.census(ctx)
	if err != nil {
		return nil, errs.Wrap(errs.Unavailable, err, "measure the history")
	}
	paths := b.newPathFinder()
	out := &control.History{
		Bytes: census.Total(), Snapshots: census.Snapshots, Producers: []control.Producer{},
		Budget: b.clusterLimit(census.Total()).Bytes, Automatic: namespace.GetBudget(paths.names).Bytes == 0,
	}
	all := census.AllProducers()
	for _, p := range all[:min(len(all), maxProducers)] {
		d := describeProducer(paths, p)
		u := census.Producers[p]
		d.Bytes, d.Snapshots, d.Fragments = u.Total(), u.Snapshots, u.Fragments
		if q, ok := namespace.GetQuota(paths.names, p.Quota); ok {
			d.Logged = int64(q.Logged(b.now()))
			d.LogFull = d.Logged > 0 && d.Logged > d.Budget-namespace.MaxXattr-namespace.MaxXattrName
		}
		out.Producers = append(out.Producers, d)
	}
	return out, nil
}

// Set sets the cluster's history budget; 0 selects the automatic one (control.CommandBudget).
func (b *Budgets) Set(ctx context.Context, bytes uint64) error {
	kind, _, err := b.SubmitDurable(ctx, namespace.SetBudget{Bytes: bytes})
	if err == nil && kind != errs.OK {
		err = errs.New(kind, "the budget was refused: %v", kind)
	}
	return err
}
