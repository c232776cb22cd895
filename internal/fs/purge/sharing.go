package purge

import (
	"context"
	"maps"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/remote"
	"dfs/shards/router"
)

// sharingBatch is the most files in one request or response.
const sharingBatch = 32 << 10

const sharingMethod remote.Method[sharingRequest, []ids.Ino] = "purge.sharing"

// A sharingRequest asks for the first sharingBatch files that share stored data with Files. Data is
// shared only within a group.
type sharingRequest struct {
	Subs  []ids.Subgroup // the group's data shards
	Files []ids.Ino      // in Subs
	After ids.Ino
}

// findSharing returns the files that share data with any of files, and may include those.
func findSharing(ctx context.Context, r *router.Router, shards int, files []ids.Ino) (all map[ids.Ino]bool, err error) {
	err = remote.Retry(ctx, func() error {
		all = map[ids.Ino]bool{}
		groups, subs := r.Owners()
		found, err := remote.Each(ctx, groups, func(ctx context.Context, g ids.Group) ([]ids.Ino, error) {
			owned := slices.DeleteFunc(slices.Clone(subs[g]), func(s ids.Subgroup) bool { return s == ids.Namespace })
			here := slices.DeleteFunc(slices.Clone(files), func(ino ids.Ino) bool {
				return !slices.Contains(owned, ids.ShardOf(ino, shards))
			})
			return askSharing(ctx, r, g, owned, here)
		})
		for _, ino := range slices.Concat(found...) {
			all[ino] = true
		}
		return err
	})
	return all, err
}

func askSharing(
	ctx context.Context, r *router.Router, g ids.Group, subs []ids.Subgroup, files []ids.Ino,
) (all []ids.Ino, _ error) {
	for batch := range slices.Chunk(files, sharingBatch) {
		for q := (sharingRequest{Subs: subs, Files: batch}); ; q.After = all[len(all)-1] {
			page, err := sharingMethod.Call(ctx, r, g, q, subs...)
			if err != nil {
				return nil, err
			}
			if all = append(all, page...); len(page) < sharingBatch {
				break
			}
		}
	}
	return all, nil
}

func serveSharing(ctx context.Context, r *group.Replica, q sharingRequest) ([]ids.Ino, error) {
	for _, sub := range q.Subs {
		if _, err := r.Engine.ReadLatest(ctx, sub); err != nil {
			return nil, err
		}
	}
	return sharing(ctx, r.Index, r.Engine.DataShards(), q)
}

// sharing answers a request by a scan of all extents.
func sharing(ctx context.Context, x *index.Index, shards int, q sharingRequest) ([]ids.Ino, error) {
	asked, byRecord := map[ids.Ino]bool{}, map[uint64][]contents.DataRef{}
	for _, ino := range q.Files {
		asked[ino] = true
		err := contents.References(x, ids.ShardOf(ino, shards), ino, func(_ ids.Ino, ref contents.DataRef) error {
			byRecord[ref.LSN] = append(byRecord[ref.LSN], ref)
			return ctx.Err()
		})
		if err != nil {
			return nil, err
		}
	}
	found := map[ids.Ino]bool{}
	for _, sub := range q.Subs {
		err := contents.References(x, sub, 0, func(ino ids.Ino, ref contents.DataRef) error {
			overlaps := func(o contents.DataRef) bool { return o.Off < ref.Off+ref.Len && ref.Off < o.Off+o.Len }
			if ino > q.After && !asked[ino] && slices.ContainsFunc(byRecord[ref.LSN], overlaps) {
				found[ino] = true
			}
			return ctx.Err()
		})
		if err != nil {
			return nil, err
		}
	}
	return slices.Sorted(maps.Keys(found))[:min(len(found), sharingBatch)], x.Err()
}
