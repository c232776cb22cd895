package routertest

import (
	"context"
	"slices"
	"sync"

	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

// fences is a gateway.FenceRegistry in memory.
type fences struct {
	mu      sync.Mutex
	all     []group.Fence
	skipped uint32
}

func (f *fences) List(context.Context, bool) ([]group.Fence, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append(slices.Clone(f.all), group.Fence{Origin: group.SkipCounter, Mount: f.skipped}), nil
}

func (f *fences) Skip(context.Context) (uint32, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.skipped++
	return f.skipped, nil
}

// Fence makes a node fence a mount, after recording that in the default of Config.Router.Fences.
func (c *Cluster) Fence(ctx context.Context, node, origin ids.NodeID, mount uint32) error {
	c.fences.mu.Lock()
	c.fences.all = append(c.fences.all, group.Fence{Origin: origin, Mount: mount})
	c.fences.mu.Unlock()
	return c.Router(node).Fence(ctx, origin, mount)
}
