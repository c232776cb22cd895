package maintenance

import (
	"context"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// inheritPeriod is how often the leader checks for new quotas on non-empty directories.
const inheritPeriod = time.Second

// maxQuotas is the page size of List.
const maxQuotas = 1000

// Quotas sets and lists directory quotas, and applies new ones to existing files.
type Quotas struct{ *Env }

// Run charges existing files to newly created quotas, until ctx ends. It acts only on the leader.
func (qs *Quotas) Run(ctx context.Context) {
	Every(ctx, inheritPeriod, func() {
		if !qs.IsLeader() {
			return
		}
		namespace.Quotas(qs.Index.At(ids.Namespace, hlc.Latest), func(id ids.Quota, q namespace.Quota) bool {
			if !q.Metered {
				_, _ = qs.submit(ctx, ids.Namespace, namespace.MeterQuota{Quota: id}.Encode()) // retried next period
			}
			if q.Pending {
				if err := qs.inherit(ctx, id, q.Dir); err != nil && ctx.Err() == nil {
					qs.Logger.Debug("failed to apply a quota to existing files; will retry",
						"directory", q.Dir, "reason", err)
				}
			}
			return ctx.Err() == nil
		})
	})
}

// inherit assigns the tree below top to a quota. Files may be renamed during the walk, so it
// repeats until a pass changes nothing. A new leader starts over, and skips the work already done.
func (qs *Quotas) inherit(ctx context.Context, id ids.Quota, top ids.Ino) error {
	for again := true; again; {
		again = false
		for dirs := []ids.Ino{top}; len(dirs) > 0; {
			last := len(dirs) - 1
			below, changed, err := qs.inheritIn(ctx, id, dirs[last])
			if err != nil {
				return err
			}
			dirs = append(dirs[:last], below...)
			again = again || changed
		}
	}
	_, err := qs.submit(ctx, ids.Namespace, namespace.Inherited{Quota: id}.Encode())
	return err
}

// inheritIn assigns the entries of one directory to a quota, and returns its subdirectories.
func (qs *Quotas) inheritIn(ctx context.Context, id ids.Quota, dir ids.Ino) (below []ids.Ino, changed bool, err error) {
	names := qs.Index.At(ids.Namespace, hlc.Latest)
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
		res, err := qs.submit(ctx, ids.Namespace, namespace.Inherit{Dir: dir, After: after}.Encode())
		if err == nil && res.Kind == errs.OK {
			after, err = namespace.DecodeNext(res.Body)
		} else {
			after = ""
		}
		if err != nil {
			return nil, false, err
		}
	}
	charged, err := qs.charge(ctx, id, files)
	return below, changed || charged, err
}

// charge charges the data of files to a quota, and reports whether any needed it.
func (qs *Quotas) charge(ctx context.Context, id ids.Quota, files []ids.Ino) (changed bool, err error) {
	others := map[ids.Subgroup][]ids.Ino{}
	for _, ino := range files {
		sub := qs.Engine.DataShard(ino)
		if a, _ := objects.Stat(qs.Index.At(sub, hlc.Latest), ino); a.Bytes > 0 && a.Quota != id {
			others[sub] = append(others[sub], ino)
		}
	}
	for sub, inos := range others {
		for len(inos) > 0 {
			batch := inos[:min(len(inos), objects.MaxBatch)]
			if _, err := qs.submit(ctx, sub, objects.Charge{Quota: id, Inos: batch}.Encode()); err != nil {
				return false, err
			}
			inos = inos[len(batch):]
		}
	}
	return len(others) > 0, nil
}

// Set sets the quota of directory req.Ino; zero limits remove it (control.CommandLimit).
func (qs *Quotas) Set(ctx context.Context, req control.Request) error {
	op := namespace.SetQuota{Dir: req.Ino, Limits: namespace.Limits(req.Limits)}
	kind, _, err := qs.SubmitDurable(ctx, op)
	if err == nil && kind != errs.OK {
		err = errs.New(kind, "the quota was refused: %v", kind)
		if kind == errs.NotFound && op.Limits == (namespace.Limits{}) {
			err = errs.New(kind, "the directory has no quota")
		}
	}
	return err
}

// List returns a page of the quotas with IDs above req.Quota, or only that of directory req.Ino if
// set (control.CommandQuotas).
func (qs *Quotas) List(req control.Request) *control.Quotas {
	names, out := qs.Index.At(ids.Namespace, hlc.Latest), &control.Quotas{}
	paths := qs.newPathFinder()
	namespace.Quotas(names, func(id ids.Quota, q namespace.Quota) bool {
		if id <= req.Quota || req.Ino != 0 && req.Ino != q.Dir {
			return true
		}
		out.More = len(out.Quotas) == maxQuotas
		if out.More {
			return false
		}
		var used uint64
		for sub := range qs.Engine.DataShards() {
			used += uint64(objects.Charged(qs.Index.At(ids.Subgroup(sub+1), hlc.Latest), id))
		}
		out.Quotas = append(out.Quotas, control.Quota{
			Quota: id, Ino: q.Dir, Path: paths.of(q.Dir), Limits: control.Limits(q.Limits),
			Used: control.Limits{Bytes: used, Files: q.Used}, Counting: q.Pending,
			Metadata: q.Metadata, MetadataLimit: q.MetadataLimit(),
		})
		return true
	})
	return out
}
