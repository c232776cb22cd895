package archive

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A chain has the rows of the files below an excluded directory, but need not have their data (BS1).

// exclusions returns the directories that the chain leaves out at a moment. Those that were excluded when the chain
// began are left out of all earlier history too.
func (im *Image) exclusions(at hlc.Timestamp) namespace.Exclusions {
	return namespace.GetExclusions(im.rows(ids.Namespace, max(at, hlc.Timestamp(im.chain.id))))
}

var errExcluded = errs.New(errs.NotFound, "its directory was left out with dfs backup exclude")

// isExcluded reports whether all names of a file are below excluded directories at a moment.
func (im *Image) isExcluded(ino ids.Ino, at hlc.Timestamp) bool {
	exclusions := im.exclusions(at)
	return len(exclusions) > 0 && !namespace.Included(im.rows(ids.Namespace, at), exclusions.Has)(ino)
}

// leftOut returns a function that reports whether an exclusion explains why a row of a shard has no data.
func (im *Image) leftOut() func(version) bool {
	if len(im.exclusions(im.cut)) == 0 {
		return func(version) bool { return false }
	}
	includedAt := func(at hlc.Timestamp) func(ids.Ino) bool {
		return namespace.Included(im.x.At(ids.Namespace, at), im.exclusions(at).Has)
	}
	included := includedAt(im.At)
	discarded := namespace.DiscardedBefore(im.x.At(ids.Namespace, im.cut))
	return func(v version) bool {
		switch ino := contents.Owner(v.Key); {
		case ino == 0:
			return false
		case v.until > im.At && included(ino):
			return false
		case v.Since < discarded: // the image may not know where the file was
			return true
		default:
			return !includedAt(v.Since)(ino)
		}
	}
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
		// No mount has these files open. dropNameless deletes their contents.
		err := im.repairNames(namespace.Release{Node: 1, Members: []ids.NodeID{1}, Inos: inos})
		if err == nil {
			err = im.repairNames(namespace.Dropped{Inos: inos})
		}
		if err != nil || ctx.Err() != nil {
			return cmp.Or(err, ctx.Err())
		}
	}
}

// removeEntry removes a file or a tree. It spares directories with snapshots, which may precede the exclusion.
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
	if err != nil || inode.Entries > 0 || namespace.HasSnapshots(im.names(), e.Ino) {
		return err
	}
	return im.repairNames(namespace.Rmdir{Parent: e.Dir, Name: e.Name})
}

// unprotected calls change while an inode is neither immutable nor append-only.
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
