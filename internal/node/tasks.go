package node

import (
	"context"
	"sync"
)

// tasks holds the node's background maintenance tasks.
type tasks struct {
	retention *Retention
	budgets   *Budgets
	quotas    *Quotas
	gc        *GC
}

// newTasks creates the tasks. The engine must not have started.
func newTasks(env *Env, s *storage, gauge *HistoryGauge, background *sync.WaitGroup) *tasks {
	t := &tasks{
		retention: &Retention{Env: env, SinceBoot: sinceBoot},
		budgets: &Budgets{
			Env: env, Gauge: gauge, LastLogged: s.vlog.Last, Background: background, DelayStart: s.data.preBudget,
		},
		quotas: &Quotas{Env: env},
		gc:     &GC{Env: env, KV: s.kv, Dir: s.data.Path, Disk: s.space.disk},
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
