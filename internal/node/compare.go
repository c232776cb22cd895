package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards"
)

// comparePatience is how long a request waits for the comparisons. Those of large groups go on, and
// the next request joins them.
const comparePatience = 10 * time.Second

// compare handles control.CompareReplicas. It compares all groups at once.
func (c *controlAPI) compare(ctx context.Context, req control.CompareRequest) ([]control.Comparison, error) {
	engines := c.engines()
	var all []control.Comparison
	for _, g := range c.host.Groups() {
		if engines[g] == nil && !slices.Contains(req.Skip, g) {
			all = append(all, control.Comparison{Group: g, Error: c.whyStopped(g).Error()})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, comparePatience)
	defer cancel()
	var mu sync.Mutex
	var running sync.WaitGroup
	for g, engine := range engines {
		if !slices.Contains(req.Skip, g) {
			running.Go(func() {
				result := compareGroup(ctx, g, engine)
				mu.Lock()
				defer mu.Unlock()
				all = append(all, result)
			})
		}
	}
	running.Wait()
	slices.SortFunc(all, func(a, b control.Comparison) int { return int(a.Group) - int(b.Group) })
	return all, nil
}

func compareGroup(ctx context.Context, g ids.Group, engine *shards.Node) control.Comparison {
	c, err := engine.Comparer().Compare(ctx)
	switch {
	case errs.KindOf(err) == errs.Interrupted && engine.Serving():
		return control.Comparison{Group: g, Running: true}
	case errs.KindOf(err) == errs.Interrupted:
		return control.Comparison{Group: g, Error: "this node's replica is not in a view"}
	case err != nil:
		return control.Comparison{Group: g, Error: err.Error()}
	}
	absent := slices.DeleteFunc(engine.Members(), func(n ids.NodeID) bool { return slices.Contains(c.Members, n) })
	return control.Comparison{
		Group: g, Version: c.Version.String(), Members: c.Members, Absent: absent, Differing: c.Differing,
	}
}
