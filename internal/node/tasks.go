package node

import (
	"context"
	"sync"

	"dfs/internal/node/maintenance"
)

// tasks holds the node's background maintenance tasks.
type tasks struct {
	retention *maintenance.Retention
	budgets   *maintenance.Budgets
	quotas    *maintenance.Quotas
	gc        *maintenance.GC
}

// newTasks creates the tasks. The engine must not have started.
func newTasks(env *maintenance.Env, s *storage, gauge *maintenance.HistoryGauge, background *sync.WaitGroup) *tasks {
	t := &tasks{
		retention: &maintenance.Retention{Env: env, SinceBoot: sinceBoot},
		budgets: &maintenance.Budgets{
			Env: env, Gauge: gauge, LastLogged: s.vlog.Last, Background: background, DelayStart: s.data.PreBudget,
		},
		quotas: &maintenance.Quotas{Env: env},
		gc:     &maintenance.GC{Env: env, KV: s.kv, Dir: s.data.Path, Disk: s.space.Disk},
	}
	env.Engine.OnApply(t.budgets.ApplyHook())
	return t
}

// start runs the tasks in background until ctx ends.
func (t *tasks) start(ctx context.Context, background *sync.WaitGroup) {
	background.Go(func() { t.retention.Run(ctx) })
	background.Go(func() { t.budgets.RunGauge(ctx) })
	background.Go(func() { t.budgets.Run(ctx) })
	background.Go(func() { t.quotas.Run(ctx) })
	background.Go(func() { t.gc.Run(ctx) })
}
