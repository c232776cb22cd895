package fusefs

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/errs"
	"dfs/hlc"
	"dfs/ids"
	"dfs/namespace"
)

// kept returns err, or that the node's moment was let go: then what was read may be of no moment at all. So it is called
// after reading.
func (f *filesystem) kept(n *node, err error) error {
	if n.sort == sortPast && !f.moments.has(n.at, n.ino) {
		return goneMoment(n.at)
	}
	return err
}

// snapshot returns the moment that has a name.
func (f *filesystem) snapshot(ctx context.Context, name string) (hlc.Timestamp, error) {
	r, err := f.now(ctx, ids.Namespace)
	if err != nil {
		return 0, err
	}
	return namespace.FindSnapshot(r, name)
}

// lookupSnapshot finds @snapshots/NAME: the root as of then.
func (f *filesystem) lookupSnapshot(ctx context.Context, dir *node, name string, out *fuse.EntryOut) error {
	at, err := f.snapshot(ctx, name)
	if err != nil {
		return err
	}
	err = f.pastEntry(ctx, snapshotKey(dir, name, at), out)
	out.SetEntryTimeout(0) // another node may remove it, and use the name again
	return err
}

func snapshotKey(dir *node, name string, at hlc.Timestamp) nodeKey {
	return nodeKey{sort: sortPast, ino: dir.ino, at: at, door: dir.ino, name: snapshotsName + "/" + name}
}

// listSnapshots lists the names in @snapshots.
func (f *filesystem) listSnapshots(ctx context.Context, dir *node) (lister, error) {
	r, err := f.now(ctx, ids.Namespace)
	if err != nil {
		return nil, err
	}
	return func(after string, fn func(e dirEntry) bool) {
		namespace.Snapshots(r, after, func(name string, at hlc.Timestamp) bool {
			return fn(dirEntry{name: name, key: snapshotKey(dir, name, at), mode: namespace.Directory.Mode()})
		})
	}, nil
}

// makeSnapshot is mkdir(2) in @snapshots.
func (f *filesystem) makeSnapshot(cancel <-chan struct{}, h *fuse.InHeader, dir *node, name string, out *fuse.EntryOut) error {
	if f.isSpec(name) {
		return errs.New(errs.Invalid, "%q cannot be a snapshot's name: @t=%s is a time", name, name)
	}
	ctx := f.caller(cancel, h)
	defer ctx.end()
	if _, err := f.do(ctx, ids.Namespace, namespace.Snapshot{Name: name}.Encode()); err != nil {
		return err
	}
	return f.lookupSnapshot(ctx, dir, name, out)
}

// removeSnapshot is rmdir(2) in @snapshots.
func (f *filesystem) removeSnapshot(cancel <-chan struct{}, h *fuse.InHeader, name string) error {
	ctx := f.caller(cancel, h)
	defer ctx.end()
	_, err := f.do(ctx, ids.Namespace, namespace.RemoveSnapshot{Name: name}.Encode())
	return err
}
