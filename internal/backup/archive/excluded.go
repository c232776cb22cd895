package archive

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A chain has the rows of the files below an excluded directory, but need not have their data (BS1).

// exclusions returns the directories that the chain leaves out at a moment. A directory that was
// excluded when the chain began is left out of all earlier history too, because the full backup has
// skipped its data.
func (im *Image) exclusions(at hlc.Timestamp) namespace.Exclusions {
	return namespace.GetExclusions(im.rows(ids.Namespace, max(at, hlc.Timestamp(im.chain.id))))
}

var errExcluded = errs.New(errs.NotFound, "its directory was left out with dfs backup exclude")

// isExcluded reports whether all names of a file are below excluded directories at a moment.
func (im *Image) isExcluded(ino ids.Ino, at hlc.Timestamp) bool {
	exclusions := im.exclusions(at)
	return len(exclusions) > 0 && !namespace.Included(im.rows(ids.Namespace, at), exclusions.Has)(ino)
}

// leftOut returns a function that reports whether an exclusion explains why a restore finds no data
// for a row. Missing data without that explanation is damage, and must be reported.
func (im *Image) leftOut() func(version) bool {
	if len(im.exclusions(im.cut)) == 0 {
		return func(version) bool { return false }
	}
	includedAtEnd := namespace.Included(im.rows(ids.Namespace, im.At), im.exclusions(im.At).Has)
	points := retainedPoints(im.names())
	return func(v version) bool {
		ino := contents.Owner(v.Key)
		if ino == 0 || v.until > im.At && includedAtEnd(ino) {
			return false
		}
		return !im.isIncluded(v, points, 0)
	}
}

// retainedPoints returns, in ascending order, the single moments that a state of the namespace retains, and the moment
// from which it retains all.
func retainedPoints(names index.Reader) []hlc.Timestamp {
	_, retained := retain.Retained(names)
	points := append(slices.Clone(retained.Points), retained.From)
	for _, s := range retain.AllSnapshots(names) {
		points = append(points, s.At)
	}
	slices.Sort(points)
	return points
}

// isIncluded reports whether the file of an extent had a name outside of the excluded directories,
// at the first or the last moment at which a reader can see that version of the extent. The
// candidates are both ends of the version's life, and the ascending points between them.
//
// The time of the write alone would not do. Suppose that only a snapshot has kept a version until
// the full backup. The image does not know where the file was when the version was written. The
// file would seem to have had no name, and a real loss would pass for an exclusion.
//
// An extent of a chunk also serves the moments before its row, but only those after the timestamp servedAfter count.
func (im *Image) isIncluded(v version, points []hlc.Timestamp, servedAfter hlc.Timestamp) bool {
	ino := contents.Owner(v.Key)
	first := v.Since
	until := v.until
	if e, err := contents.DecodeExtent(v.Key, v.Value); err == nil && e.Generation.IsChunk() {
		first = min(first, max(e.Stored(), servedAfter+1))
		until = cmp.Or(e.Ended, until)
	}
	if until <= first {
		return false
	}
	last := max(first, min(until-1, im.At))
	from, _ := slices.BinarySearch(points, first)
	to, _ := slices.BinarySearch(points, last)
	moments := slices.Concat([]hlc.Timestamp{first}, points[from:to], []hlc.Timestamp{last})
	return im.includedAtFirst(ino, slices.All(moments)) || im.includedAtFirst(ino, slices.Backward(moments))
}

// includedAtFirst finds the first of moments at which the backup has a file. It reports whether the
// file then had a name outside of the excluded directories.
func (im *Image) includedAtFirst(ino ids.Ino, moments iter.Seq2[int, hlc.Timestamp]) bool {
	for _, at := range moments {
		if retain.RulesOf(im.rulesAt(at)).Readable(ino, at, retain.Contents) {
			return namespace.Included(im.readAt(ids.Namespace, at), im.exclusions(at).Has)(ino)
		}
	}
	return false
}

// emptyExcluded deletes what is below the directories that are left out at im.At, as rm -r would. Otherwise the
// restored cluster would be full of files that cannot be read. The history keeps their names.
func (im *Image) emptyExcluded(ctx context.Context) error {
	exclusions := im.exclusions(im.At)
	for _, dir := range slices.Sorted(maps.Keys(exclusions)) {
		if !exclusions.Has(dir) {
			continue
		}
		if err := im.unprotected(dir, func() error { return im.emptyDir(ctx, dir) }); err != nil {
			return err
		}
	}
	return nil
}

func (im *Image) emptyDir(ctx context.Context, dir ids.Ino) error {
	for after := ""; ; {
		var page []namespace.Entry
		namespace.List(im.names(), dir, after, func(name string, ino ids.Ino, _ namespace.Type) bool {
			page = append(page, namespace.Entry{Dir: dir, Name: name, Ino: ino})
			return len(page) < namespace.MaxBatch
		})
		if len(page) == 0 {
			return nil
		}
		var inos []ids.Ino
		for _, e := range page {
			if err := im.unprotected(e.Ino, func() error { return im.removeEntry(ctx, e) }); err != nil {
				return err
			}
			inos = append(inos, e.Ino)
			after = e.Name
		}
		// The removed inodes are orphans now. No mount has them open, so the Reap awaits no
		// member. dropNameless deletes their contents.
		err := im.repairNames(namespace.Reap{Inos: inos})
		if err == nil {
			err = im.repairNames(namespace.Dropped{Inos: inos})
		}
		if err != nil || ctx.Err() != nil {
			return cmp.Or(err, ctx.Err())
		}
	}
}

// removeEntry removes a file or a tree. A directory with snapshots is emptied but stays, with its
// ancestors. Its snapshots may be from before the exclusion, and so have their data.
func (im *Image) removeEntry(ctx context.Context, e namespace.Entry) error {
	inode, err := namespace.Stat(im.names(), e.Ino)
	if err != nil {
		return err
	}
	if !inode.IsDir() {
		return im.repairNames(namespace.Unlink{Parent: e.Dir, Name: e.Name})
	}
	if err := im.emptyDir(ctx, e.Ino); err != nil {
		return err
	}
	inode, err = namespace.Stat(im.names(), e.Ino)
	if err != nil || inode.Entries > 0 || retain.HasSnapshots(im.names(), e.Ino) {
		return err
	}
	return im.repairNames(namespace.Rmdir{Parent: e.Dir, Name: e.Name})
}

// unprotected clears the flags of an immutable or append-only inode, calls change, and sets the
// flags again. The namespace would otherwise refuse the removal.
func (im *Image) unprotected(ino ids.Ino, change func() error) error {
	inode, _ := namespace.Stat(im.names(), ino) // a deleted inode has no flags
	if inode.Flags&(namespace.Immutable|namespace.AppendOnly) == 0 {
		return change()
	}
	if err := im.repairNames(namespace.SetFlags{Ino: ino}); err != nil {
		return err
	}
	if err := change(); err != nil {
		return err
	}
	return im.repairNames(namespace.SetFlags{Ino: ino, Flags: inode.Flags})
}
