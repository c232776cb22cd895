package fusefs

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// checkReuse is how long one check of retention serves further copies. It is a small part of the
// time for which a group accepts the check.
const checkReuse = 250 * time.Millisecond

// cloner prepares copies that share stored data, which is possible within one group.
type cloner struct {
	store vfs.Store
	reads *stateReader

	checked atomic.Int64 // a timestamp that the namespace has reached
	// unread has, by thread, the latest file that was opened for reading and not read yet.
	unread [64]atomic.Pointer[unreadFile]
}

type unreadFile struct {
	thread uint32
	fh     uint64
}

// retentionCheck is a state of the namespace that is no older than the timestamp at.
type retentionCheck struct {
	names index.Reader
	at    hlc.Timestamp
}

// groupOf returns the group that stores a file's contents.
func (c *cloner) groupOf(ino ids.Ino) ids.Group {
	g, _ := c.store.Locate(c.store.DataShard(ino))
	return g
}

// source returns the Clone.From for a copy of src at a timestamp, which is 0 for the current state.
// It fails with errs.CrossDevice if the bytes have to be copied. check caches the state of the
// namespace between calls, and starts as the zero value.
func (c *cloner) source(
	ctx context.Context, src ids.Ino, at hlc.Timestamp, dst ids.Ino, check *retentionCheck,
) (from contents.Source, err error) {
	shard, group := c.store.DataShard(src), c.groupOf(src)
	switch names, _ := c.store.Locate(ids.Namespace); {
	case group != c.groupOf(dst):
		return from, errs.CrossDevice
	case at == 0 && shard == c.store.DataShard(dst):
		return from, nil
	case at == 0 || names == group: // the state machine checks retention
		return contents.Source{Shard: shard, At: at}, nil
	}
	if now := c.store.Physical(); time.Duration(now-check.at) > checkReuse {
		if *check, err = c.checkRetention(ctx, now); err != nil {
			return from, err
		}
	}
	names := check.names
	retained, err := vfs.FetchNames(ctx, c.store, func() (bool, error) {
		return namespace.ContentsRetained(names, src, at), nil
	})
	if err != nil {
		return from, err
	}
	if !retained {
		return from, errs.CrossDevice
	}
	return contents.Source{Shard: shard, At: at, Checked: check.at}, nil
}

// checkRetention reads the namespace for a group that does not hold it.
func (c *cloner) checkRetention(ctx context.Context, now hlc.Timestamp) (check retentionCheck, err error) {
	if check.at = hlc.Timestamp(c.checked.Load()); time.Duration(now-check.at) > checkReuse {
		if _, err := c.reads.AsOf(ctx, ids.Namespace, now); vfs.KindOf(err) == errs.Future {
			return retentionCheck{}, errs.CrossDevice // this clock is ahead
		} else if err != nil {
			return retentionCheck{}, err
		}
		check.at = now
		c.checked.Store(int64(now))
	}
	check.names, err = c.reads.Latest(ctx, ids.Namespace)
	return check, err
}

// shardsNear returns the data shards in which a new file can share the data of src.
func (c *cloner) shardsNear(src ids.Ino) namespace.ShardSet {
	if c.store.Local() {
		return namespace.ShardSet{}
	}
	var subs []ids.Subgroup
	want := c.groupOf(src)
	for _, sub := range vfs.DataShards(c.store) {
		if g, _ := c.store.Locate(sub); g == want {
			subs = append(subs, sub)
		}
	}
	return namespace.NewShardSet(c.store.DataShards(), subs)
}

// opened records that a thread has opened a file for reading.
func (c *cloner) opened(thread uint32, fh uint64) {
	if !c.store.Local() {
		c.unread[int(thread)%len(c.unread)].Store(&unreadFile{thread, fh})
	}
}

// shardsFor returns the data shards that are acceptable for a regular file that a thread creates.
// cp opens its source and then creates the copy, so a thread that has just opened a file and not
// read it gets the shards of that file's group.
func (f *filesystem) shardsFor(thread uint32) namespace.ShardSet {
	slot := &f.cloner.unread[int(thread)%len(f.cloner.unread)]
	if last := slot.Load(); last != nil && last.thread == thread && slot.CompareAndSwap(last, nil) {
		if h := f.handles.get(last.fh); h != nil && !h.accessed.Load() {
			return f.cloner.shardsNear(h.n.ino)
		}
	}
	return f.preferredShards()
}

// CopyFileRange is copy_file_range(2). The copy shares the stored data, also that of a historical
// file. Where it cannot, EXDEV makes the kernel copy the bytes through its cache.
func (f *filesystem) CopyFileRange(cancel <-chan struct{}, in *fuse.CopyFileRangeIn) (uint32, fuse.Status) {
	src, dst := f.handles.get(in.FhIn), f.handles.get(in.FhOut)
	if src == nil || dst == nil || src.dir != nil || dst.dir != nil || !isWritable(dst.flags) || in.Flags != 0 {
		return 0, fuse.EBADF
	}
	if in.OffIn > contents.MaxSize || in.OffOut > contents.MaxSize {
		return 0, f.toStatus("copy_file_range", errs.TooLarge)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	copied, err := f.clone(ctx, src.n, dst, in)
	if vfs.KindOf(err) == errs.Stale && !src.n.live() { // a pin may still let this node read it
		err = errs.CrossDevice
	}
	return uint32(copied), f.toStatus("copy_file_range", err)
}

func (f *filesystem) clone(ctx context.Context, src *node, dst *handle, in *fuse.CopyFileRangeIn) (int64, error) {
	if err := f.reads.Check(ctx, func() error { return f.reads.checkPurged(src) }); err != nil {
		return 0, err
	}
	var at hlc.Timestamp
	if !src.live() {
		at = src.at
		f.history.Pins.Reading(src.past())
	}
	from, err := f.cloner.source(ctx, src.ino, at, dst.n.ino, new(retentionCheck))
	if err != nil {
		return 0, err
	}
	if err := f.mayChange(ctx, dst); err != nil {
		return 0, err
	}
	if err := f.mayOverwrite(ctx, dst); err != nil {
		return 0, err
	}
	const maxLen = 1<<32 - 4096 // the reply has 32 bits
	op := contents.Clone{Src: src.ino, SrcOff: int64(in.OffIn), Dst: dst.n.ino, DstOff: int64(in.OffOut),
		Len: int64(min(in.Len, maxLen)), Quota: ids.Quota(dst.n.quota.Load()), From: from}
	var res vfs.Result
	err = f.quotas.checkCopyQuota(ctx, src, dst.n, &op, func() (err error) {
		if err := f.killUnlessRoot(ctx, dst.n, &in.Caller); err != nil {
			return err
		}
		res, err = f.ops.do(ctx, f.store.DataShard(dst.n.ino), dst.tagForRun(op.Encode()))
		return err
	})
	if err != nil {
		return 0, err
	}
	copied, err := contents.DecodeLength(res.Body)
	if copied > 0 {
		dst.advanceRun(runWrote)
	}
	return copied, err
}
