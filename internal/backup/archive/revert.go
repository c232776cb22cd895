package archive

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
)

// revert takes the files back from the cut to At. History that the cluster has discarded in between
// stays discarded, because the upload may never have seen it. With the retention state of At alone,
// the restored cluster would offer that history, and show holes in place of its data. See
// retain.Revert.
func (im *Image) revert(ctx context.Context) error {
	r := namespace.NewRevert(im.x.At(ids.Namespace, im.At), im.x.At(ids.Namespace, im.cut), im.previous, im.At)
	if err := r.Check(); err != nil {
		return im.refuse(err)
	}
	if namespace.LastInode(r.Then) < ids.RootIno {
		return im.refuse(errs.New(errs.Stale, "the root directory did not exist yet"))
	}
	for sub := range im.shards() {
		if since, ok := im.x.Since(sub, contents.LossKey(), hlc.Latest); ok && since > im.At {
			return im.refuseAround(errs.New(errs.Stale, "the cluster has lost changes since then"))
		}
	}
	if err := im.undo(ctx); err != nil {
		return err
	}
	if err := im.reviveChunks(); err != nil {
		return err
	}
	lost, err := im.dropPurged(r)
	for _, op := range r.Discards(lost) {
		if err != nil {
			break
		}
		if s, ok := op.(retain.RemoveSnapshot); ok {
			im.chain.warn(errs.New(errs.Stale, "leaving out the snapshot %q, which was deleted before it was uploaded", s.Name))
		}
		err = im.repairNames(op)
	}
	_, retained := retain.Retained(r.Later)
	if err != nil || retained.From <= im.previous {
		return err
	}
	return im.repair(ids.Namespace, func(w index.Writer, _ hlc.Timestamp) { retain.NarrowRetained(w, retained, im.At) })
}

// contentsChanged reports whether a file has been written or defragmented between At and the cut, or has
// given up a part of a chunk whose history is undated.
func (im *Image) contentsChanged(ino ids.Ino) bool {
	changed := func(sub ids.Subgroup, from, to []byte) bool {
		for range group.ChangedKeys(im.x, sub, from, to, im.At, im.cut) {
			return true
		}
		return false
	}
	for sub := range im.shards() {
		isDated := contents.IsDated(im.x.At(sub, im.At))
		if !isDated && changed(sub, contents.FirstChunkKey(ino), contents.FirstChunkKey(ino+1)) {
			return true
		}
	}
	home := ids.ShardOf(ino, im.Shards)
	attr, _ := contents.Stat(im.x.At(home, im.At), ino)
	inUse := contents.ExtentKey(ino, attr.Generation, 0) // earlier generations only await Prune
	return changed(home, contents.AttrKey(ino), contents.AttrKey(ino+1)) ||
		changed(home, inUse, contents.FirstExtentKey(ino+1))
}

// undo gives each row that has changed after At its value at At. It leaves the rows of streams,
// which have no history, to streams.Restore, and the dated extents of chunks to reviveChunks.
func (im *Image) undo(ctx context.Context) error {
	for sub := range im.subgroups() {
		keys := [][]byte{}
		then := im.x.At(sub, im.At)
		keepsLater := im.keepsLaterChunks(sub)
		undo := func(tx *index.Tx) {
			for _, key := range keys {
				if value, ok := then.Get(key); ok {
					tx.Writer(sub, im.cut+1).Put(key, value)
				} else {
					tx.Writer(sub, im.cut+1).Delete(key)
				}
			}
			keys = keys[:0]
		}
		for key := range group.ChangedKeys(im.x, sub, nil, nil, im.At, im.cut) {
			if !isStreamKey(sub, key) && !keepsLater(key) {
				keys = append(keys, key)
			}
			if len(keys) == txRows {
				if err := cmp.Or(im.commit(undo), ctx.Err()); err != nil {
					return err
				}
			}
		}
		if err := im.commit(undo); err != nil {
			return err
		}
	}
	return nil
}

// dropPurged marks as lost the files whose contents at At were purged before the upload, and
// returns those files.
//
// If such a file already existed at the previous cut, dropPurged refuses At instead. The user could
// get the file back by restoring that cut, and must learn so now, because a cluster can be restored
// only once.
func (im *Image) dropPurged(r retain.Revert) (lost map[ids.Ino]bool, _ error) {
	lost = map[ids.Ino]bool{}
	byShard := map[ids.Subgroup][]ids.Ino{}
	for _, f := range r.Purged() {
		if _, err := namespace.Stat(r.Then, f.Ino); err != nil || f.Before <= im.At {
			continue
		}
		// A purge spares the current contents of a file with links. So the contents at At have
		// survived if the file kept a link, and did not change until the cut.
		if f.Before == hlc.Latest || im.contentsChanged(f.Ino) {
			sub := ids.ShardOf(f.Ino, im.Shards)
			lost[f.Ino] = true
			byShard[sub] = append(byShard[sub], f.Ino)
			path, ok := pathOf(r.Then, f.Ino)
			if !ok {
				continue
			}
			if im.previous != 0 && has(im.x.At(ids.Namespace, im.previous), namespace.InodeKey(f.Ino)) {
				return nil, im.refuseAround(errs.New(errs.Stale, "%s was purged before that version was uploaded", path))
			}
			im.purged = append(im.purged, path)
		}
	}
	for _, sub := range slices.Sorted(maps.Keys(byShard)) {
		if err := im.markLost(sub, byShard[sub]); err != nil {
			return nil, err
		}
	}
	return lost, nil
}

func (im *Image) repairNames(op namespace.Op) error {
	var kind errs.Kind
	err := im.repair(ids.Namespace, func(w index.Writer, at hlc.Timestamp) {
		kind, _ = namespace.Apply(im.Format, w, at, op.Encode())
	})
	if err == nil && kind != errs.OK {
		err = im.refuseAround(errs.Wrap(errs.Stale, kind, "cannot repeat the cluster's %T", op))
	}
	return err
}
