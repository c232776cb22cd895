package maintenance

import (
	"context"
	"path"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fs/budget"
	"dfs/internal/fs/usage"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/remote"
)

const (
	// surveyLimit keeps a budget.Part within the size of a response.
	surveyLimit = 8192
	// surveyTimeout limits the wait for one part from another group.
	surveyTimeout = time.Minute
	// maxProducers limits the number of producers in a report.
	maxProducers = 500
	// maxPathBytes bounds their paths.
	maxPathBytes = 256 << 10
)

const surveyMethod remote.Method[surveyRequest, budget.Part] = "maintenance.survey"

type surveyRequest struct {
	budget.Survey
	Names hlc.Timestamp // of the namespace when the census began
}

// logStore is the budget.Store and the usage.Store of a replica.
type logStore struct{ engine *shards.Node }

func (s logStore) DataShard(ino ids.Ino) ids.Subgroup { return s.engine.DataShard(ino) }
func (s logStore) DataLen(lsn uint64) int64           { return s.engine.Data().DataLen(lsn) }

func (s logStore) CompressedLen(lsn uint64) (int64, bool) { return s.engine.Data().CompressedLen(lsn) }

func (t *Tasks) serveSurvey(ctx context.Context, r *group.Replica, q surveyRequest) (budget.Part, error) {
	names, err := t.rules.since(ctx, q.Names)
	if err != nil {
		return budget.Part{}, err
	}
	return q.Measure(ctx, r.Index, names, logStore{r.Engine})
}

// takeCensus measures the history in the namespace, which r must own, and in the data shards of the
// groups that include accepts. Each shard is counted by its owner. It fails with errs.Moved if a
// subgroup moves meanwhile.
func (t *Tasks) takeCensus(
	ctx context.Context, r *group.Replica, cutoff hlc.Timestamp, include func(ids.Group) bool,
) (*budget.Census, error) {
	census := budget.NewCensus(r.Index, cutoff)
	at := r.Engine.Progress().Time
	groups, subs := t.dataOwners()
	var adding sync.Mutex
	_, err := remote.Each(ctx, t.cfg.Router, groups, func(ctx context.Context, g ids.Group) (none struct{}, _ error) {
		for s := (&budget.Survey{Shards: subs[g], Cutoff: cutoff, Limit: surveyLimit}); s != nil && include(g); {
			part, err := t.survey(ctx, r, g, surveyRequest{*s, at})
			if err != nil {
				return none, err
			}
			adding.Lock()
			census.Add(part)
			adding.Unlock()
			s = part.Next
		}
		return none, nil
	})
	if err == nil {
		err = census.Finish(ctx)
	}
	if !remote.Owns(r, ids.Namespace) {
		err = errs.Moved
	}
	return census, err
}

// survey gets one part from group g. r owns the namespace.
func (t *Tasks) survey(ctx context.Context, r *group.Replica, g ids.Group, q surveyRequest) (budget.Part, error) {
	if g != r.ID {
		ctx, cancel := t.scheduler.WithTimeout(ctx, surveyTimeout)
		defer cancel()
		return surveyMethod.Call(ctx, t.cfg.Router, g, q, q.Shards...)
	}
	part, err := q.Measure(ctx, r.Index, r.Index.At(ids.Namespace, r.Index.Newest(ids.Namespace)), logStore{r.Engine})
	if !remote.Owns(r, q.Shards...) {
		err = errs.Moved
	}
	return part, err
}

// clusterLimit returns the cluster's budget, given the size of its history in bytes.
func (t *Tasks) clusterLimit(names index.Reader, history int64) budget.Limit {
	space := t.cfg.Capacity()
	return budget.ClusterLimit(retain.GetBudget(names).Bytes, history, space.Total, space.Free)
}

// The request of reportMethod is the caller's mount point.
const reportMethod remote.Method[string, *control.History] = "maintenance.report"

// History measures the history of each producer (control.MeasureHistory).
func (t *Tasks) History(ctx context.Context) (*control.History, error) {
	return reportMethod.CallNamespace(ctx, t.cfg.Router, t.cfg.MountPoint)
}

func (t *Tasks) serveReport(ctx context.Context, r *group.Replica, mountPoint string) (*control.History, error) {
	finder, err := usage.NewFinder(r.Index.At(ids.Namespace, hlc.Latest), usage.Everything)
	if err != nil {
		return nil, err
	}
	h, err := t.describeHistory(ctx, r, finder, mountPoint)
	if err == nil { // the control socket limits the size of a response
		h.Directories = h.Directories[:min(len(h.Directories), maxProducers)]
	}
	return h, err
}

// describeHistory measures the history of the producers that finder shows. prefix is that of the paths.
func (t *Tasks) describeHistory(
	ctx context.Context, r *group.Replica, finder *usage.Finder, prefix string,
) (*control.History, error) {
	census, err := t.takeCensus(ctx, r, 0, everyGroup)
	if err != nil {
		return nil, errs.Wrap(errs.KindOf(err), err, "measure the history")
	}
	names := r.Index.At(ids.Namespace, hlc.Latest)
	pathBytes := 0
	out := &control.History{
		Bytes: census.Total(), Snapshots: census.Snapshots, Producers: []control.Producer{},
		Budget:    t.clusterLimit(names, census.Total()).Bytes,
		Automatic: retain.GetBudget(names).Bytes == 0, Directories: finder.Rules(prefix),
	}
	for _, p := range census.AllProducers() {
		d, shown := describeProducer(names, finder, prefix, p)
		if !shown {
			continue
		}
		u := census.Producers[p]
		d.Bytes = u.Total()
		d.Snapshots = u.Snapshots
		d.Fragments = u.Fragments
		if q, ok := namespace.GetQuota(names, p.Quota); ok {
			d.Logged = int64(q.Logged(t.now()))
			d.LogFull = d.Logged > 0 && d.Logged > d.Budget-namespace.MaxXattr-namespace.MaxXattrName
		}
		out.Producers = append(out.Producers, d)
		pathBytes += len(d.Path)
		if len(out.Producers) == maxProducers || pathBytes > maxPathBytes {
			break
		}
	}
	return out, nil
}

// describeProducer returns the replicated state of a producer, and whether finder shows it.
func describeProducer(
	names index.Reader, finder *usage.Finder, prefix string, p retain.Producer,
) (_ control.Producer, shown bool) {
	s := retain.GetProducer(names, p)
	out := control.Producer{Quota: p.Quota, Thinned: int64(s.Thinned), ThinnedAt: s.ThinnedAt, Refused: s.Refused}
	if p.Quota == 0 {
		out.UID = &p.UID
	} else if q, ok := namespace.GetQuota(names, p.Quota); ok {
		place, found := finder.Find(q.Dir)
		out.Path = path.Join(prefix, place.String())
		out.Budget = int64(q.HistoryBudget())
		return out, found
	}
	return out, finder.Shows(p.UID)
}
