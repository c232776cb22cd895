package maintenance

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/usage"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// maxScans limits the queries that may read the whole index or wait to. Any user can make them, so a
// node runs one at a time.
const maxScans = 16

// serveUsage answers a query of a mount.
func (t *Tasks) serveUsage(ctx context.Context, r *group.Replica, q usage.Query) (out usage.Report, err error) {
	if q.Measures() {
		done, err := t.awaitTurn(ctx)
		if err != nil {
			return out, err
		}
		defer done()
	}
	names, err := r.Engine.ReadLatest(ctx, ids.Namespace)
	if err != nil {
		return out, err
	}
	if q.Topic == usage.TopicCharged {
		out.Quotas = []usage.Quota{{ID: q.Quota}}
		return out, t.addCharged(ctx, names, out.Quotas)
	}
	finder, err := usage.NewFinder(names, q)
	if err != nil {
		return out, err
	}
	var graph *usage.Graph
	switch q.Topic {
	case usage.TopicTree:
		if graph, err = t.measure(ctx, r, q, q.Caller); err == nil {
			out.Tree, err = graph.Tree(ctx, q)
		}
	case usage.TopicSnapshots:
		out.Snapshots = finder.Snapshots()
		if !q.Sizes || len(out.Snapshots) == 0 {
			return out, names.Err()
		}
		if graph, err = t.measure(ctx, r, q, usage.Root); err == nil {
			err = graph.MeasureSnapshots(ctx, q, out.Snapshots)
		}
	case usage.TopicQuotas:
		out.Quotas = finder.Quotas()
		err = t.addCharged(ctx, names, out.Quotas)
	case usage.TopicRetention:
		out.Retention = describeRetention(names)
		out.History, err = t.describeHistory(ctx, r, finder, "")
	case usage.TopicPreview:
		if kind := namespace.Try(t.cfg.Router.Format(), names, t.now(), q.Op().Encode()); kind != errs.OK {
			return out, kind
		}
		out.Preview, out.Tree, err = t.preview(ctx, r, q, finder.Keep())
	default:
		err = errs.New(errs.NotSupported, "unknown topic %d", q.Topic)
	}
	return out, err
}

// awaitTurn waits until no other query is reading the index. The caller must call done.
func (t *Tasks) awaitTurn(ctx context.Context) (done func(), err error) {
	if t.scans.Add(1) > maxScans {
		t.scans.Add(-1)
		return nil, hint.Add(errs.New(errs.Busy, "too many commands are measuring space"), "try again later")
	}
	if err := t.scanning.Lock(ctx); err != nil {
		t.scans.Add(-1)
		return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "wait to measure space")
	}
	return func() {
		t.scanning.Unlock()
		t.scans.Add(-1)
	}, nil
}

// measure returns the graph of the bytes that q is about, for a caller.
func (t *Tasks) measure(
	ctx context.Context, r *group.Replica, q usage.Query, caller usage.Caller,
) (*usage.Graph, error) {
	s := usage.NewSurvey(r.Index, 0)
	s.Only = usage.FindSubtree(ctx, r.Index, q, t.cfg.Shards)
	parts, err := t.surveyUsage(ctx, r, s, everyGroup)
	if err != nil {
		return nil, err
	}
	return usage.NewGraph(ctx, r.Index, caller, s, parts)
}

func (t *Tasks) preview(
	ctx context.Context, r *group.Replica, q usage.Query, keep time.Duration,
) (*usage.Preview, *usage.Tree, error) {
	now := t.now() + hlc.Timestamp(usage.Grace) // the latest versions are about to go as well
	s := usage.NewSurvey(r.Index, usage.Cutoff(now, keep))
	parts, err := t.surveyUsage(ctx, r, s, everyGroup)
	if err != nil {
		return nil, nil, err
	}
	all, err := usage.NewGraph(ctx, r.Index, usage.Root, s, parts)
	if err != nil {
		return nil, nil, err
	}
	visible, err := usage.NewGraph(ctx, r.Index, q.Caller, usage.Survey{}, nil)
	if err != nil {
		return nil, nil, err
	}
	return all.Preview(ctx, q, now, visible)
}

func everyGroup(ids.Group) bool { return true }

const usageSurveyMethod remote.Method[usageSurveyRequest, usage.Part] = "maintenance.usage"

type usageSurveyRequest struct {
	usage.Survey
	Names hlc.Timestamp // of the namespace when the survey began
}

func (t *Tasks) serveUsageSurvey(ctx context.Context, r *group.Replica, q usageSurveyRequest) (usage.Part, error) {
	names, err := t.rules.since(ctx, q.Names)
	if err == nil {
		_, err = r.Engine.ReadLatest(ctx, q.Shards[0])
	}
	if err != nil {
		return usage.Part{}, err
	}
	return q.Measure(ctx, r.Index, names, logStore{r.Engine})
}

// surveyUsage measures the data shards of the groups that include accepts. r must own the namespace.
// It fails with errs.Moved if a shard moves meanwhile.
func (t *Tasks) surveyUsage(
	ctx context.Context, r *group.Replica, s usage.Survey, include func(ids.Group) bool,
) ([]usage.Part, error) {
	at := r.Engine.Progress().Time
	groups, subs := t.dataOwners()
	groups = slices.DeleteFunc(groups, func(g ids.Group) bool { return !include(g) })
	return remote.Each(ctx, t.cfg.Router, groups, func(ctx context.Context, g ids.Group) (usage.Part, error) {
		s := s
		s.Shards = subs[g]
		if g != r.ID {
			return usageSurveyMethod.Call(ctx, t.cfg.Router, g, usageSurveyRequest{s, at}, s.Shards...)
		}
		names := r.Index.At(ids.Namespace, r.Index.Newest(ids.Namespace))
		part, err := s.Measure(ctx, r.Index, names, logStore{r.Engine})
		if !remote.Owns(r, s.Shards...) {
			err = errs.Moved
		}
		return part, err
	})
}

const (
	// A version may outstay its rule by a twentieth of the shortest rule, within these limits.
	minExpiryPause = time.Second
	maxExpiryPause = 5 * time.Minute
	// maxExpiryIdle is how often the rules are enforced without changes. The expiry of a former name
	// can bring a file under a rule.
	maxExpiryIdle = time.Hour
)

// An expiry describes the last pass over the keep rules, to schedule the next.
type expiry struct {
	rules    map[ids.Ino]retain.KeepRule
	produced map[ids.Group]reading // only Gauge and Produced
	next     hlc.Timestamp         // see usage.Plan.Due
	ended    time.Time
	took     time.Duration
	// tookBefore is that of the pass before. The pause follows the shorter of the two. A pass that has waited
	// out a failure would otherwise suspend the rules for ten times as long as the failure has lasted.
	tookBefore time.Duration
}

// due reports whether to start a pass for the current rules and readings.
func (e *expiry) due(now time.Time, current expiry) bool {
	pause := maxExpiryPause
	for _, rule := range current.rules {
		pause = min(pause, max(rule.Keep/20, minExpiryPause))
	}
	idle := now.Sub(e.ended)
	switch {
	case len(current.rules) == 0 || idle < censusIdleFactor*min(e.took, e.tookBefore):
		return false
	case !maps.Equal(e.rules, current.rules) || idle > maxExpiryIdle:
		return true
	}
	return idle >= pause && (hlc.FromTime(now) >= e.next || !maps.Equal(e.produced, current.produced))
}

// runExpiry enforces the keep rules of directories, until ctx ends. Package usage has the algorithm.
func (w *worker) runExpiry(ctx context.Context) {
	var last expiry
	var known readings
	w.activity.poll(ctx, minExpiryPause/2, func() (busy bool) {
		if !w.leads() {
			last = expiry{}
			return false
		}
		current := expiry{rules: retain.KeepRules(w.Engine.Applied(ids.Namespace))}
		busy = len(current.rules) > 0
		if busy {
			current.produced = w.readGauges(ctx, &known)
		}
		for g, r := range current.produced {
			current.produced[g] = reading{Gauge: r.Gauge, Produced: r.Produced}
		}
		began := w.cfg.Clock.Time()
		if !last.due(began, current) {
			return busy
		}
		if err := w.expire(ctx, &current); err != nil {
			w.Logger.Debug("the retention of directories will be enforced later", "reason", err)
			return busy
		}
		current.tookBefore = last.took
		last = current
		return busy
	})
}

// expire makes one pass over the groups that have a reading, and completes e.
func (w *worker) expire(ctx context.Context, e *expiry) error {
	ctx, include, cancel := w.answering(ctx, e.produced)
	defer cancel()
	began := w.scheduler.Instant()
	now := w.cfg.Clock.Expiry()
	if _, err := w.Engine.ReadAt(ctx, ids.Namespace, usage.Cutoff(now, 0)); err != nil {
		return err
	}
	parts, err := w.surveyUsage(ctx, w.Replica.Replica, usage.Survey{}, include)
	if err != nil {
		return err
	}
	graph, err := usage.NewGraph(ctx, w.Index, usage.Root, usage.Survey{}, parts)
	if err != nil {
		return err
	}
	plan, err := graph.Expire(ctx, now)
	if err != nil {
		return err
	}
	// After a long wait for another group, the pause need not be long.
	e.next = plan.Due
	e.ended = w.cfg.Clock.Time()
	e.took = min(w.scheduler.Since(began), maxExpiryPause/censusIdleFactor)
	for _, op := range plan.Ops {
		if !w.leads() || !maps.Equal(e.rules, retain.KeepRules(w.Engine.Applied(ids.Namespace))) {
			return errs.New(errs.Moved, "the leader or the rules have changed")
		}
		if _, err := w.submit(ctx, ids.Namespace, op.Encode()); err != nil {
			return err
		}
		if remove, ok := op.(retain.SetKeep); ok {
			delete(e.rules, remove.Dir)
		}
	}
	return nil
}
