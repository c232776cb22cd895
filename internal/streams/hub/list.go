package hub

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/shards/group"
)

// listMethod returns the first roots of a group whose names follow the request. There may be
// more if the response has pageBytes or more.
const listMethod = "streams.list"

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
	found, failures := make([][]Root, len(groups)), make([]error, len(groups))
	asking := tasks.Group{Scheduler: h.sched}
	for i, g := range groups {
		asking.Go(func() { found[i], failures[i] = h.rootsOf(ctx, g) })
	}
	asking.Wait()
	all := slices.Concat(found...)
	slices.SortStableFunc(all, byName)
	return slices.CompactFunc(all, func(a, b Root) bool { return a.Name == b.Name }), errors.Join(failures...)
}

func (h *Hub) rootsOf(ctx context.Context, g ids.Group) (all []Root, err error) {
	for after := ""; ; after = all[len(all)-1].Name {
		var roots []Root
		body, err := h.router.Call(ctx, g, listMethod, []byte(after))
		if err == nil {
			roots, err = decodeRoots(body)
		}
		if err != nil {
			return all, errs.Wrap(errs.KindOf(err), err, "list the streams of group %d", g)
		}
		if all = append(all, roots...); len(body) < pageBytes {
			return all, nil
		}
	}
}

func (h *Hub) serveList(_ context.Context, r *group.Replica, after []byte) (body []byte, _ error) {
	var roots []Root
	h.eachStream(r, func(id streams.ID, state *streams.State) {
		if id.Shard == 0 && id.Name > string(after) {
			roots = append(roots, Root{id.Name, *state})
		}
	})
	slices.SortFunc(roots, byName)
	for i := 0; i < len(roots) && len(body) < pageBytes; i++ {
		body = streams.AppendState(codec.AppendBytes(body, roots[i].Name), &roots[i].State)
	}
	return body, nil
}

// decodeRoots parses the response of listMethod. It fails with errs.Corrupt.
func decodeRoots(b []byte) (roots []Root, err error) {
	d := codec.NewDecoder(b)
	for left := len(b) + 1; d.Len() > 0 && d.Len() < left; {
		left = d.Len()
		roots = append(roots, Root{Name: d.String(streams.MaxName), State: streams.ReadState(&d)})
	}
	if len(b) > 0 && !d.Done() { // a group without streams responds with nil
		return nil, errs.New(errs.Corrupt, "malformed list of streams")
	}
	return roots, nil
}
