package hub

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
	"dfs/internal/streams"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// listMethod returns the roots that a group holds.
const listMethod remote.Method[rpc.None, []Root] = "streams.list"

// A Root is the stream with shard 0 of an object or a service.
type Root struct {
	Name  string
	State streams.State
}

func byName(a, b Root) int { return cmp.Compare(a.Name, b.Name) }

// Roots returns the root streams of the cluster, sorted by name. Their states may be a little out
// of date. Roots asks all groups at once, and waits for those that are unavailable until ctx ends.
// It then returns what the others have answered, together with an error that names the rest.
func (h *Hub) Roots(ctx context.Context) ([]Root, error) {
	groups, _ := h.router.Owners()
	found := make([][]Root, len(groups))
	failures := make([]error, len(groups))
	asking := tasks.Group{Scheduler: h.sched}
	for i, g := range groups {
		asking.Go(func() {
			var err error
			if found[i], err = listMethod.Call(ctx, h.router, g, rpc.None{}); err != nil {
				failures[i] = errs.Wrap(errs.KindOf(err), err, "list the streams of group %d", g)
			}
		})
	}
	asking.Wait()
	all := slices.Concat(found...)
	slices.SortStableFunc(all, byName)
	return slices.CompactFunc(all, func(a, b Root) bool { return a.Name == b.Name }), errors.Join(failures...)
}

func (h *Hub) serveList(_ context.Context, r *group.Replica, _ rpc.None) (roots []Root, _ error) {
	h.eachStream(r, func(id streams.ID, state *streams.State) {
		if id.Shard == 0 {
			roots = append(roots, Root{id.Name, *state})
		}
	})
	return roots, nil
}
