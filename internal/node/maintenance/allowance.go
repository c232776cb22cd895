package maintenance

import (
	"context"
	"time"

	"dfs/internal/fs/budget"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// An allowance is how many bytes of history one group's defragmenter may still create. The replaced
// extents stay for the moments that show them, and count against the budgets like any history. So
// that they do not cause thinning or refusal, they may only fill a budget up to half (MT4).
type allowance struct {
	Total  int64
	Quotas map[ids.Quota]int64

	expires time.Time
}

const allowanceMethod remote.Method[allowanceRequest, allowance] = "maintenance.allowance"

type allowanceRequest struct {
	Group ids.Group
	Space shards.Capacity // of that group
}

// serveAllowance takes a census, and returns one group's share of what the budgets can spare.
func (t *Tasks) serveAllowance(ctx context.Context, r *group.Replica, q allowanceRequest) (allowance, error) {
	census, err := t.takeCensus(ctx, r, 0, func(ids.Group) bool { return true })
	if err != nil {
		return allowance{}, err
	}
	names := r.Engine.Applied(ids.Namespace)
	groups, _ := t.dataOwners()
	share := func(limit, used int64) int64 { return (limit/2 - used) / int64(max(len(groups), 1)) }
	a := allowance{
		Total: share(t.clusterLimit(names, census.Total()).Bytes, census.Total()), Quotas: map[ids.Quota]int64{},
	}
	if owners := t.cfg.Router.Routes().Owner; owners != nil && retain.GetBudget(names).Bytes == 0 {
		var used int64
		if part := census.ByGroup(owners)[q.Group]; part != nil {
			used = part.Total()
		}
		a.Total = min(a.Total, groupLimit(used, q.Space).Bytes/2-used)
	}
	for id, tree := range namespace.QuotaTrees(names) {
		quota, _ := namespace.GetQuota(names, id)
		left := share(int64(quota.HistoryBudget()), census.Sum(tree).Total()) / int64(len(tree))
		for _, inner := range tree {
			if old, limited := a.Quotas[inner]; left < a.Total && (!limited || left < old) {
				a.Quotas[inner] = left
			}
		}
	}
	return a, nil
}

// refresh replaces an allowance that has expired. One that took long to measure lasts longer.
func (a *allowance) refresh(ctx context.Context, w *worker) error {
	began := w.scheduler.Instant()
	if began.Before(a.expires) {
		return nil
	}
	ctx, cancel := w.scheduler.WithTimeout(ctx, 10*surveyTimeout)
	defer cancel()
	var err error
	*a, err = allowanceMethod.CallNamespace(ctx, w.cfg.Router, allowanceRequest{w.ID, w.Engine.Disks().Capacity()})
	lifetime := min(searchIdleFactor*w.scheduler.Since(began), maxRevisitDelay)
	a.expires = w.scheduler.Instant().Add(max(defragmentPeriod, lifetime))
	return err
}

// spend deducts the history of an operation with length bytes of data, and reports whether it could.
func (a *allowance) spend(quota ids.Quota, op contents.Defragment, length int64) bool {
	cost := length + int64(op.Extents)*budget.ExtentCost
	left, limited := a.Quotas[quota]
	if cost > a.Total || limited && cost > left {
		return false
	}
	a.Total -= cost
	if limited {
		a.Quotas[quota] -= cost
	}
	return true
}
