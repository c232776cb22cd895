package archive

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"math"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/shards/group"
)

// Before an image goes into a cluster, its newest state must become the state at Image.At, and be
// fit to continue from. The functions here append further changes to the index, after the image's
// cut. The timestamp of a version then says whether the version is imported:
//
//	up to At           history, which is imported
//	up to cut + 1      later history, and the changes that undo it; none of these is imported
//	after that         repairs, which are imported
//
// The extents of chunks are an exception, if their history is dated; see reviveChunks.

func (im *Image) subgroups() iter.Seq[ids.Subgroup] { return im.subgroupsFrom(ids.Namespace) }
func (im *Image) shards() iter.Seq[ids.Subgroup]    { return im.subgroupsFrom(1) }

func (im *Image) subgroupsFrom(first ids.Subgroup) iter.Seq[ids.Subgroup] {
	return func(yield func(ids.Subgroup) bool) {
		for sub := first; int(sub) <= im.Shards && yield(sub); sub++ {
		}
	}
}

// repair changes a subgroup at the next timestamp.
func (im *Image) repair(sub ids.Subgroup, fn func(w index.Writer, at hlc.Timestamp)) error {
	im.clock++
	return im.commit(func(tx *index.Tx) { fn(tx.Writer(sub, im.clock), im.clock) })
}

// repairContents applies an operation that cannot fail to a shard.
func (im *Image) repairContents(sub ids.Subgroup, op contents.Op) error {
	return im.repair(sub, func(w index.Writer, at hlc.Timestamp) {
		contents.Apply(im.Format, w, at, op.Encode(), contents.DataRef{})
	})
}

// prepare makes At the newest state. It fails with errs.Stale if the image does not have all of that state.
func (im *Image) prepare(ctx context.Context) error {
	if err := im.replayAll(ctx); err != nil {
		return err
	}
	im.clock = im.cut + 1
	if im.At < im.cut {
		if err := im.revert(ctx); err != nil {
			return err
		}
	}
	if err := im.dropOrphans(); err != nil {
		return err
	}
	if err := im.emptyExcluded(ctx); err != nil {
		return err
	}
	for sub := range im.shards() {
		var refusal error
		err := im.repair(sub, func(w index.Writer, at hlc.Timestamp) { refusal = streams.Restore(w, im.At, at) })
		if err == nil && refusal != nil {
			err = im.refuseAround(refusal)
		}
		if err == nil {
			err = im.dropNameless(sub)
		}
		if err == nil {
			err = im.dropStrayExtents(sub)
		}
		if err != nil {
			return err
		}
	}
	return cmp.Or(im.settleChunks(), im.x.Err())
}

// dropOrphans deletes the contents of the files that have lost their last names. No program of the restored
// cluster has such a file open, and the chain need not have its extents: no moment since then shows them.
func (im *Image) dropOrphans() error {
	byShard := map[ids.Subgroup][]contents.UnlinkedFile{}
	namespace.Orphans(im.names(), 0, func(ino ids.Ino, o namespace.Orphan) bool {
		sub := ids.ShardOf(ino, im.Shards)
		if o.Since != 0 && im.Format >= dataformat.EndTimes {
			byShard[sub] = append(byShard[sub], contents.UnlinkedFile{Ino: ino, At: o.Since})
		}
		return true
	})
	for sub := range im.shards() {
		for files := range slices.Chunk(byShard[sub], contents.MaxBatch) {
			unlinked := contents.Unlinked{Files: files}
			if err := im.repairContents(sub, unlinked); err != nil {
				return err
			}
			if err := im.drop(sub, unlinked.Footprint().Hidden); err != nil {
				return err
			}
		}
	}
	return nil
}

// dropNameless deletes the contents of files that have no inode. A mount that queues its changes
// stores the contents of a new file before the name, and the restored moment may fall between the
// two. A cluster finds such contents through the mount's namespace.Delegation. A backup lacks that
// record, so the contents would take space for ever.
func (im *Image) dropNameless(sub ids.Subgroup) error {
	var nameless []ids.Ino
	names := im.names()
	im.x.At(sub, hlc.Latest).Scan(contents.AttrKey(0), contents.AttrKey(math.MaxUint64), func(key, _ []byte) bool {
		if ino := contents.Owner(key); namespace.Deleted(names, ino) {
			nameless = append(nameless, ino)
		}
		return true
	})
	return im.drop(sub, nameless)
}

// dropStrayExtents deletes the extents that belong to no file. It must follow drop, which removes
// the extents that await a Prune.
//
// If a file is purged or loses all history, the cluster may collect its extents before a run has
// seen their deletion. In the chain, those extents then still look current.
func (im *Image) dropStrayExtents(sub ids.Subgroup) error {
	var stray [][]byte
	contents.Extents(im.x.At(sub, hlc.Latest), 0, math.MaxUint64, func(e contents.Extent, current bool) bool {
		if !current {
			stray = append(stray, e.Key())
		}
		return true
	})
	return im.deleteRows(sub, stray)
}

func (im *Image) deleteRows(sub ids.Subgroup, keys [][]byte) error {
	for batch := range slices.Chunk(keys, txRows) {
		err := im.repair(sub, func(w index.Writer, _ hlc.Timestamp) {
			for _, key := range batch {
				w.Delete(key)
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// drop deletes the contents of files, and all extents that await a Prune.
func (im *Image) drop(sub ids.Subgroup, files []ids.Ino) (err error) {
	for inos := range slices.Chunk(files, contents.MaxBatch) {
		if err := im.repairContents(sub, contents.Drop{Inos: inos}); err != nil {
			return err
		}
	}
	for err == nil && contents.HasGarbage(im.x.At(sub, hlc.Latest)) {
		err = im.repairContents(sub, contents.Prune{})
	}
	return err
}

// markLost replaces the contents of files with the record that they are lost.
func (im *Image) markLost(sub ids.Subgroup, files []ids.Ino) error {
	err := im.drop(sub, files)
	for inos := range slices.Chunk(files, contents.MaxBatch) {
		if err == nil {
			err = im.repairContents(sub, contents.MarkLost{Inos: inos})
		}
	}
	return err
}

// A version is a row that is imported, with the timestamp at which it was replaced, or hlc.Latest.
type version struct {
	group.Row
	until hlc.Timestamp
}

// indexed returns v as the index would describe it.
func (v version) indexed() index.Version {
	if v.Deleted {
		v.Value = nil
	}
	return index.Version{Key: v.Key, Value: v.Value, Since: v.Since, Until: v.until}
}

// versions yields the rows of a subgroup that the restored cluster retains, by key and oldest
// first. A chain has many more rows, because it keeps what the cluster has discarded since the
// upload. Importing those rows would only fill the new cluster's disks with garbage.
func (im *Image) versions(sub ids.Subgroup) iter.Seq[version] { return im.versionsIn(sub, nil, nil) }

// versionsIn is versions for the keys in [from, to). A nil to means no bound.
func (im *Image) versionsIn(sub ids.Subgroup, from, to []byte) iter.Seq[version] {
	return func(yield func(version) bool) {
		visible := fsmachine.Machine{}.Visible(im.x, im.names())
		keepsLater := im.keepsLaterChunks(sub)
		for key := range group.AllKeys(im.x, sub, from, to) {
			if isStreamKey(sub, key) {
				value, exists := im.x.At(sub, hlc.Latest).Get(key)
				since, _ := im.x.Since(sub, key, hlc.Latest)
				if exists && !yield(version{group.Row{Key: key, Value: value, Since: since}, hlc.Latest}) {
					return
				}
				continue
			}
			var last group.Row
			going := true
			im.x.Oldest(sub, key, 0, im.clock, func(since hlc.Timestamp, value []byte, deleted bool) bool {
				if since > im.At && since <= im.cut+1 && !keepsLater(key) {
					return true
				}
				if v := (version{last, since}); last.Key != nil && visible(sub, v.indexed()) && !im.isRevived(sub, v) {
					going = yield(v)
				}
				last = group.Row{Key: key, Value: bytes.Clone(value), Since: since, Deleted: deleted}
				return going
			})
			if !going || last.Key != nil && !yield(version{last, hlc.Latest}) {
				return
			}
		}
	}
}
