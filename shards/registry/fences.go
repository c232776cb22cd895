package registry

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

const fencePrefix = "fence/"

// FenceKey returns the key of the highest fenced mount incarnation of a node or a client, a number.
func FenceKey(node ids.NodeID) string { return fmt.Sprint(fencePrefix, uint32(node)) }

// Fences implements gateway.FenceRegistry.
type Fences struct{ *Client }

// List implements gateway.FenceRegistry.
func (f Fences) List(ctx context.Context, current bool) (all []group.Fence, err error) {
	s, _ := f.Snapshot()
	if current {
		if s, err = f.Refresh(ctx); err != nil {
			return nil, err
		}
	}
	for _, key := range slices.Backward(s.Keys(fencePrefix)) { // the key of group.SkipCounter sorts first
		origin, err := strconv.ParseUint(strings.TrimPrefix(key, fencePrefix), 10, 32)
		if mount, ok := Get[uint32](s, key); ok && err == nil {
			all = append(all, group.Fence{Origin: ids.NodeID(origin), Mount: mount})
		}
	}
	return all, nil
}

// Raise records a fence, unless the registry has it or a later one.
func (f Fences) Raise(ctx context.Context, fence group.Fence) error {
	return Update(ctx, f.Client, FenceKey(fence.Origin), func(old *uint32) (*uint32, error) {
		if fence.Mount == 0 || old != nil && *old > fence.Mount {
			return old, nil
		}
		return &fence.Mount, nil
	})
}

// Skip implements gateway.FenceRegistry.
func (f Fences) Skip(ctx context.Context) (count uint32, err error) {
	err = Update(ctx, f.Client, FenceKey(group.SkipCounter), func(old *uint32) (*uint32, error) {
		count = 1
		if old != nil {
			count = *old + 1
		}
		return &count, nil
	})
	return count, err
}
