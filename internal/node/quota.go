package node

import (
	"context"
	"path/filepath"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/objects"
	"dfs/namespace"
	"dfs/shards"
)

// inheritPeriod is how often the first member of the view looks for directories that got a quota when something was in them.
const inheritPeriod = time.Second

// quotasAtOnce bounds one answer to control.CommandQuotas.
const quotasAtOnce = 1000

// inheritAll has what is below new quotas count for them, until ctx ends.
func (n *instance) inheritAll(ctx context.Context) {
	every(ctx, inheritPeriod, func() {
		if !n.leads.Load() {
			return
		}
		namespace.Quotas(n.index.At(ids.Namespace, hlc.Latest), func(id ids.Quota, q namespace.Quota) bool {
			if !q.Metered {
				_, _ = n.agree(ctx, ids.Namespace, namespace.MeterQuota{Quota: id}.Encode()) // retried next period
			}
			if q.Pending {
				if err := n.inherit(ctx, id, q.Dir); err != nil && ctx.Err() == nil {
					n.log.Debug("what is below a quota is counted later", "directory", q.Dir, "reason", err)
				}
			}
			return ctx.Err() == nil
		})
	})
}

// inherit has everything below the directory of a quota count for it, until there is nothing left to do: files may have been moved
// meanwhile. Who goes on after another node begins anew, and finds most of it done.
func (n *instance) inherit(ctx context.Context, id ids.Quota, top ids.Ino) error {
	for again := true; again; {
		again = false
		for dirs := []ids.Ino{top}; len(dirs) > 0; {
			last := len(dirs) - 1
			below, changed, err := n.inheritIn(ctx, id, dirs[last])
			if err != nil {
				return err
			}
			dirs = append(dirs[:last], below...)
			again = again || changed
		}
	}
	_, err := n.agree(ctx, ids.Namespace, namespace.Inherited{Quota: id}.Encode())
	return err
}

// agree has an operation done and returns its result.
func (n *instance) agree(ctx context.Context, sub ids.Subgroup, op []byte) (shards.Result, error) {
	call, err := n.engine.Submit(ctx, sub, op)
	if err != nil {
		return shards.Result{}, err
	}
	return call.Wait(ctx)
}

// inheritIn has what is in a directory count for its quota, and returns the directories there.
func (n *instance) inheritIn(ctx context.Context, id ids.Quota, dir ids.Ino) (below []ids.Ino, changed bool, err error) {
	names := n.index.At(ids.Namespace, hlc.Latest)
	if inode, err := namespace.Stat(names, dir); err != nil || inode.Quota != id {
		return nil, false, nil // it was moved or removed, or the quota was
	}
	var files []ids.Ino
	namespace.List(names, dir, "", func(_ string, ino ids.Ino, t namespace.Type) bool {
		inode, err := namespace.Stat(names, ino)
		if err != nil {
			return true
		}
		if inode.Quota != id {
			if q, ok := namespace.GetQuota(names, inode.Quota); ok && q.Dir == ino {
				return true // it has a quota itself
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
		res, err := n.agree(ctx, ids.Namespace, namespace.Inherit{Dir: dir, After: after}.Encode())
		if err == nil && res.Kind == errs.OK {
			after, err = namespace.DecodeNext(res.Body)
		} else {
			after = ""
		}
		if err != nil {
			return nil, false, err
		}
	}
	charged, err := n.charge(ctx, id, files)
	return below, changed || charged, err
}

// charge has the bytes of files count for a quota.
func (n *instance) charge(ctx context.Context, id ids.Quota, files []ids.Ino) (changed bool, err error) {
	others := map[ids.Subgroup][]ids.Ino{}
	for _, ino := range files {
		sub := n.engine.DataShard(ino)
		if a, _ := objects.Stat(n.index.At(sub, hlc.Latest), ino); a.Bytes > 0 && a.Quota != id {
			others[sub] = append(others[sub], ino)
		}
	}
	for sub, inos := range others {
		for len(inos) > 0 {
			batch := inos[:min(len(inos), objects.MaxBatch)]
			if _, err := n.agree(ctx, sub, objects.Charge{Quota: id, Inos: batch}.Encode()); err != nil {
				return false, err
			}
			inos = inos[len(batch):]
		}
	}
	return len(others) > 0, nil
}

// limit answers control.CommandLimit.
func (n *instance) limit(ctx context.Context, req control.Request) error {
	op := namespace.SetQuota{Dir: req.Ino, Limits: namespace.Limits(req.Limits)}
	kind, _, err := n.inOrder(ctx, op)
	if err == nil && kind != errs.OK {
		err = errs.New(kind, "the quota was refused: %v", kind)
		if kind == errs.NotFound && op.Limits == (namespace.Limits{}) {
			err = errs.New(kind, "the directory has no quota")
		}
	}
	return err
}

// quotas answers control.CommandQuotas.
func (n *instance) quotas(req control.Request) *control.Quotas {
	names, out := n.index.At(ids.Namespace, hlc.Latest), &control.Quotas{}
	paths := n.newPathFinder()
	namespace.Quotas(names, func(id ids.Quota, q namespace.Quota) bool {
		if id <= req.Quota || req.Ino != 0 && req.Ino != q.Dir {
			return true
		}
		if out.More = len(out.Quotas) == quotasAtOnce; out.More {
			return false
		}
		var used uint64
		for sub := range n.engine.DataShards() {
			used += uint64(objects.Charged(n.index.At(ids.Subgroup(sub+1), hlc.Latest), id))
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

// pathFinder finds out how directories are called.
type pathFinder struct {
	names  index.Reader
	known  map[ids.Ino]string
	listed map[ids.Ino]bool
}

func (n *instance) newPathFinder() *pathFinder {
	return &pathFinder{
		names: n.index.At(ids.Namespace, hlc.Latest),
		known: map[ids.Ino]string{ids.RootIno: n.cfg.Mount}, listed: map[ids.Ino]bool{},
	}
}

// of returns the path of a directory, nothing if it was removed.
func (p *pathFinder) of(dir ids.Ino) string {
	if path, ok := p.known[dir]; ok {
		return path
	}
	parent, err := namespace.Parent(p.names, dir)
	if err != nil || p.listed[parent] {
		return ""
	}
	above := p.of(parent)
	p.listed[parent] = true
	namespace.List(p.names, parent, "", func(name string, ino ids.Ino, t namespace.Type) bool {
		if t == namespace.Directory {
			p.known[ino] = filepath.Join(above, name)
		}
		return true
	})
	return p.known[dir]
}
