package maintenance

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/usage"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// inheritPeriod is how often the leader checks for new quotas on non-empty directories.
const inheritPeriod = time.Second

// runQuotas charges existing files to newly created quotas, until ctx ends.
func (w *worker) runQuotas(ctx context.Context) {
	w.scheduler.Every(ctx, inheritPeriod, func() {
		if !w.leads() {
			return
		}
		namespace.Quotas(w.Index.At(ids.Namespace, hlc.Latest), func(id ids.Quota, q namespace.Quota) bool {
			if q.Pending {
				if err := w.inherit(ctx, id, q.Dir); err != nil && ctx.Err() == nil {
					w.Logger.Debug("failed to apply a quota to existing files; will retry",
						"directory", q.Dir, "reason", err)
				}
			}
			return ctx.Err() == nil
		})
	})
}

// inherit assigns the tree below top to a quota. Files may be renamed during the walk, so it
// repeats until a pass changes nothing. A new leader starts over, and skips the work already done.
func (w *worker) inherit(ctx context.Context, id ids.Quota, top ids.Ino) error {
	for again := true; again; {
		again = false
		for dirs := []ids.Ino{top}; len(dirs) > 0; {
			last := len(dirs) - 1
			below, changed, err := w.inheritIn(ctx, id, dirs[last])
			if err != nil {
				return err
			}
			dirs = append(dirs[:last], below...)
			again = again || changed
		}
	}
	if !w.leads() {
		return errs.New(errs.Moved, "the namespace has another leader")
	}
	_, err := w.submit(ctx, ids.Namespace, namespace.Inherited{Quota: id}.Encode())
	return err
}

// inheritIn assigns the entries of one directory to a quota, and returns its subdirectories.
func (w *worker) inheritIn(ctx context.Context, id ids.Quota, dir ids.Ino) (below []ids.Ino, changed bool, err error) {
	names := w.Index.At(ids.Namespace, hlc.Latest)
	if inode, err := namespace.Stat(names, dir); err != nil || inode.Quota != id {
		return nil, false, nil // the directory was moved or removed, or the quota was removed
	}
	var files []ids.Ino
	namespace.List(names, dir, "", func(_ string, ino ids.Ino, t namespace.Type) bool {
		inode, err := namespace.Stat(names, ino)
		if err != nil {
			return true
		}
		if inode.Quota != id {
			if q, ok := namespace.GetQuota(names, inode.Quota); ok && q.Dir == ino {
				changed = changed || q.Outer != id
				return true // the root of a nested quota
			}
			changed = true
		}
		switch t {
		case namespace.Directory:
			below = append(below, ino)
		case namespace.Regular:
			files = append(files, ino)
		}
		return true
	})
	for after, more := "", changed; more; more = after != "" {
		res, err := w.submit(ctx, ids.Namespace, namespace.Inherit{Dir: dir, After: after}.Encode())
		if err == nil && res.Kind == errs.OK {
			after, err = namespace.DecodeNext(res.Body)
		} else {
			after = ""
		}
		if err != nil {
			return nil, false, err
		}
	}
	charged, err := w.charge(ctx, id, files)
	return below, changed || charged, err
}

// charge charges the data of files to a quota, and reports whether any needed it.
func (w *worker) charge(ctx context.Context, id ids.Quota, files []ids.Ino) (changed bool, err error) {
	for batch := range slices.Chunk(files, contents.MaxBatch) {
		others, err := w.findUncharged(ctx, id, batch)
		if err != nil {
			return false, err
		}
		for _, sub := range slices.Sorted(maps.Keys(others)) {
			if _, err := w.submit(ctx, sub, contents.Charge{Quota: id, Inos: others[sub]}.Encode()); err != nil {
				return false, err
			}
			changed = true
		}
	}
	return changed, nil
}

// filesByShard lists files by the shard that stores their contents.
type filesByShard = map[ids.Subgroup][]ids.Ino

const unchargedMethod remote.Method[unchargedRequest, filesByShard] = "maintenance.uncharged"

type unchargedRequest struct {
	Quota ids.Quota
	Files filesByShard
}

// findUncharged returns the files that have data which is not charged to a quota.
func (w *worker) findUncharged(ctx context.Context, id ids.Quota, files []ids.Ino) (filesByShard, error) {
	asked := map[ids.Group]filesByShard{}
	for _, ino := range files {
		sub := w.Engine.DataShard(ino)
		g, _ := w.cfg.Router.Locate(sub)
		if asked[g] == nil {
			asked[g] = filesByShard{}
		}
		asked[g][sub] = append(asked[g][sub], ino)
	}
	found, err := remote.Each(ctx, w.cfg.Router, slices.Sorted(maps.Keys(asked)),
		func(ctx context.Context, g ids.Group) (filesByShard, error) {
			subs := slices.Sorted(maps.Keys(asked[g]))
			return unchargedMethod.Call(ctx, w.cfg.Router, g, unchargedRequest{id, asked[g]}, subs...)
		})
	all := filesByShard{}
	for _, some := range found {
		maps.Copy(all, some)
	}
	return all, err
}

func serveUncharged(_ context.Context, r *group.Replica, q unchargedRequest) (filesByShard, error) {
	others := filesByShard{}
	for sub, inos := range q.Files {
		for _, ino := range inos {
			if a, _ := contents.Stat(r.Index.At(sub, hlc.Latest), ino); a.Bytes > 0 && a.Quota != q.Quota {
				others[sub] = append(others[sub], ino)
			}
		}
	}
	return others, nil
}

// addCharged fills in the bytes that each quota uses, with the quotas inside it.
func (t *Tasks) addCharged(ctx context.Context, names index.Reader, quotas []usage.Quota) error {
	trees := namespace.QuotaTrees(names)
	if err := names.Err(); err != nil {
		return err
	}
	var needed []ids.Quota
	for _, q := range quotas {
		needed = append(needed, trees[q.ID]...)
	}
	slices.Sort(needed)
	own, partial, err := t.chargedTo(ctx, slices.Compact(needed))
	if err != nil {
		return err
	}
	for i := range quotas {
		quotas[i].Partial = partial
		for _, id := range trees[quotas[i].ID] {
			quotas[i].Bytes += own[id]
		}
	}
	return nil
}

// chargedTo returns the bytes that the data shards charge to each of some quotas. partial means that a group
// is down, and its bytes are missing.
func (t *Tasks) chargedTo(ctx context.Context, quotas []ids.Quota) (_ map[ids.Quota]uint64, partial bool, _ error) {
	own := map[ids.Quota]uint64{}
	for batch := range slices.Chunk(quotas, maxCharged) {
		groups, subs := t.dataOwners()
		ask := func(ctx context.Context, g ids.Group) ([]uint64, error) {
			return t.chargedIn(ctx, g, chargedRequest{batch, subs[g]})
		}
		charged, err := remote.Each(ctx, t.cfg.Router, groups, ask)
		if err != nil {
			return nil, false, err
		}
		for _, inGroup := range charged {
			partial = partial || inGroup == nil
			for i, bytes := range inGroup {
				own[batch[i]] += bytes
			}
		}
	}
	return own, partial, nil
}

// chargedIn calls chargedMethod in a group. It returns nil if the group has been down for a second.
func (t *Tasks) chargedIn(ctx context.Context, g ids.Group, q chargedRequest) ([]uint64, error) {
	ctx, cancel := t.whileUp(ctx, q.Shards[0])
	defer cancel()
	bytes, err := chargedMethod.Call(ctx, t.cfg.Router, g, q, q.Shards...)
	if err != nil && t.isDown(q.Shards[0]) {
		return nil, nil
	}
	return bytes, err
}

// maxCharged is the most quotas in a chargedRequest.
const maxCharged = 10_000

// chargedMethod returns the bytes that are charged to each quota in some shards.
const chargedMethod remote.Method[chargedRequest, []uint64] = "maintenance.charged"

type chargedRequest struct {
	Quotas []ids.Quota
	Shards []ids.Subgroup
}

func serveCharged(ctx context.Context, r *group.Replica, q chargedRequest) ([]uint64, error) {
	if _, err := r.Engine.ReadLatest(ctx, q.Shards[0]); err != nil {
		return nil, err
	}
	bytes := make([]uint64, len(q.Quotas))
	for _, sub := range q.Shards {
		for i, charged := range contents.ChargedEach(r.Index.At(sub, hlc.Latest), q.Quotas) {
			bytes[i] += uint64(charged)
		}
	}
	return bytes, nil
}
