package purge

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sort"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/remote"
	"dfs/shards/router"
)

// sharingBatch is the most files or spans in one request or response.
const sharingBatch = 32 << 10

const (
	originsMethod remote.Method[originsRequest, []span]    = "purge.origins"
	sharingMethod remote.Method[sharingRequest, []ids.Ino] = "purge.sharing"
)

// A span is a range of origins within one write, without To. Lists of spans are ascending and disjoint.
type span struct{ From, To contents.Origin }

// An originsRequest asks for the first sharingBatch spans that Files have or have had.
type originsRequest struct {
	Subs  []ids.Subgroup  // the group's data shards
	Files []ids.Ino       // ascending; of those in other shards, only the chunks count
	After contents.Origin // the To of the last span of the previous response
}

// A sharingRequest asks for the first sharingBatch files that have or have had data of Spans.
type sharingRequest struct {
	Subs  []ids.Subgroup // the group's data shards
	Spans []span
	After ids.Ino
}

// findSharing returns the files that have a copy of data of any of files, and may include those. It
// needs every group, because a move may have taken a copy anywhere.
func findSharing(ctx context.Context, r *router.Router, files []ids.Ino) (all map[ids.Ino]bool, err error) {
	err = remote.Retry(ctx, r, func() error {
		all = map[ids.Ino]bool{}
		groups, subs := dataOwners(r)
		origins, err := remote.Each(ctx, r, groups, func(ctx context.Context, g ids.Group) ([]span, error) {
			return paged(files, func(batch []ids.Ino, last span) ([]span, error) {
				return originsMethod.Call(ctx, r, g, originsRequest{subs[g], batch, last.To}, subs[g]...)
			})
		})
		if err != nil {
			return err
		}
		spans := merge(slices.Concat(origins...))
		found, err := remote.Each(ctx, r, groups, func(ctx context.Context, g ids.Group) ([]ids.Ino, error) {
			return paged(spans, func(batch []span, last ids.Ino) ([]ids.Ino, error) {
				return sharingMethod.Call(ctx, r, g, sharingRequest{subs[g], batch, last}, subs[g]...)
			})
		})
		for _, ino := range slices.Concat(found...) {
			all[ino] = true
		}
		return err
	})
	return all, err
}

// dataOwners is router.Router.Owners, with only the data shards of each group.
func dataOwners(r *router.Router) ([]ids.Group, map[ids.Group][]ids.Subgroup) {
	groups, subs := r.Owners()
	for g := range subs {
		subs[g] = slices.DeleteFunc(subs[g], func(s ids.Subgroup) bool { return s == ids.Namespace })
	}
	return groups, subs
}

// askDataOwners calls a method in each group, with the request for the group's data shards.
func askDataOwners[Q, A any](
	ctx context.Context, r *router.Router, m remote.Method[Q, A], request func(subs []ids.Subgroup) Q,
) (answers []A, err error) {
	err = remote.Retry(ctx, r, func() (err error) {
		groups, subs := dataOwners(r)
		answers, err = remote.Each(ctx, r, groups, func(ctx context.Context, g ids.Group) (A, error) {
			return m.Call(ctx, r, g, request(subs[g]), subs[g]...)
		})
		return err
	})
	return answers, err
}

// paged returns all pages of the answers to each batch of questions. ask returns the page that follows
// an answer, or the first page for the zero value.
func paged[Q, A any](questions []Q, ask func(batch []Q, last A) ([]A, error)) (all []A, _ error) {
	for batch := range slices.Chunk(questions, sharingBatch) {
		for last := *new(A); ; last = all[len(all)-1] {
			page, err := ask(batch, last)
			if err != nil {
				return nil, err
			}
			all = append(all, page...)
			if len(page) < sharingBatch {
				break
			}
		}
	}
	return all, nil
}

// merge sorts spans, and joins those that touch.
func merge(spans []span) (merged []span) {
	slices.SortFunc(spans, func(a, b span) int { return a.From.Compare(b.From) })
	for _, s := range spans {
		if last := len(merged) - 1; last >= 0 && s.From.Compare(merged[last].To) <= 0 {
			merged[last].To.Off = max(merged[last].To.Off, s.To.Off)
		} else {
			merged = append(merged, s)
		}
	}
	return merged
}

// catchUp waits until a replica has applied the completed operations of subs.
func catchUp(ctx context.Context, r *group.Replica, subs []ids.Subgroup) (err error) {
	for i := 0; i < len(subs) && err == nil; i++ {
		_, err = r.Engine.ReadLatest(ctx, subs[i])
	}
	return err
}

func serveOrigins(ctx context.Context, r *group.Replica, q originsRequest) (spans []span, _ error) {
	err := catchUp(ctx, r, q.Subs)
	add := func(e contents.Extent) error {
		if s := (span{e.Origin, e.Origin.Add(e.Len)}); s.To.Compare(q.After) > 0 {
			spans = append(spans, s)
		}
		return ctx.Err()
	}
	for _, ino := range q.Files {
		if sub := ids.ShardOf(ino, r.Engine.DataShards()); err == nil && slices.Contains(q.Subs, sub) {
			err = contents.References(r.Index, sub, ino, add)
		}
	}
	for i := 0; i < len(q.Subs) && err == nil; i++ { // a file may have chunks in any shard
		err = contents.ChunkReferences(r.Index, q.Subs[i], func(e contents.Extent) error {
			if _, found := slices.BinarySearch(q.Files, e.Ino); found {
				return add(e)
			}
			return ctx.Err()
		})
	}
	spans = merge(spans)
	return spans[:min(len(spans), sharingBatch)], cmp.Or(err, r.Index.Err())
}

// serveSharing scans all extents.
func serveSharing(ctx context.Context, r *group.Replica, q sharingRequest) ([]ids.Ino, error) {
	found := map[ids.Ino]bool{}
	err := catchUp(ctx, r, q.Subs)
	for i := 0; i < len(q.Subs) && err == nil; i++ {
		err = contents.References(r.Index, q.Subs[i], 0, func(e contents.Extent) error {
			next := sort.Search(len(q.Spans), func(j int) bool { return q.Spans[j].To.Compare(e.Origin) > 0 })
			if e.Ino > q.After && next < len(q.Spans) && q.Spans[next].From.Compare(e.Origin.Add(e.Len)) < 0 {
				found[e.Ino] = true
			}
			return ctx.Err()
		})
	}
	return slices.Sorted(maps.Keys(found))[:min(len(found), sharingBatch)], cmp.Or(err, r.Index.Err())
}
