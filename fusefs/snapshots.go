package fusefs

import (
	"cmp"
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/proc"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// checkRetained returns errs.Stale if n's timestamp is no longer readable, and otherwise err. Call
// it after reading, because concurrent garbage collection can make the result inconsistent.
func (h *history) checkRetained(ctx context.Context, n *node, err error) error {
	if n.kind == kindHistorical && !h.store.Local() { // the replica that was read may know a newer policy
		if err := h.awaitNamespace(ctx); err != nil {
			return err
		}
	}
	if n.kind == kindHistorical && !h.pins.has(n.at, n.ino) {
		return errNotRetained(n.at)
	}
	if n.kind == kindHistorical {
		return cmp.Or(h.reads.CheckThinned(n.ino, n.at, namespace.Traversable), err)
	}
	return err
}

// snapshotTime returns the timestamp of a named snapshot.
func (h *history) snapshotTime(ctx context.Context, name string) (hlc.Timestamp, error) {
	r, err := h.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return 0, err
	}
	return namespace.FindSnapshot(r, name)
}

// lookupSnapshot looks up @snapshots/NAME, the root at the snapshot's timestamp.
func (f *filesystem) lookupSnapshot(v *authorizer, dir *node, name string, out *fuse.EntryOut) error {
	at, err := f.history.snapshotTime(v.ctx, name)
	if err != nil {
		return err
	}
	if !f.history.rootExisted(at) {
		return errs.NotFound
	}
	err = f.historicalEntry(v, snapshotKey(dir, name, at), out)
	out.SetEntryTimeout(0) // another node may delete the snapshot and reuse its name
	return err
}

// rootExisted reports whether the mount's root existed at the timestamp of a snapshot.
func (h *history) rootExisted(at hlc.Timestamp) bool {
	if h.nodes.root == ids.RootIno {
		return true
	}
	root, err := namespace.Stat(h.store.Applied(ids.Namespace), h.nodes.root)
	return err == nil && root.Btime <= int64(at)
}

// mayChangeSnapshots fails unless the mount may change snapshots, which cover the whole filesystem.
func (f *filesystem) mayChangeSnapshots() error {
	switch {
	case f.cfg.ReadOnly:
		return errReadOnlyMount
	case f.cfg.Root != ids.RootIno:
		return errs.New(errs.NotPermitted, "a mount of a subdirectory cannot change snapshots")
	}
	return nil
}

func snapshotKey(dir *node, name string, at hlc.Timestamp) nodeKey {
	tree := historicalTree{liveDir: dir.ino, route: snapshotsName + "/" + name, top: dir.ino, snapshot: name}
	return tree.key(at, 0, "")
}

// isSnapshotDir reports whether n is @snapshots/NAME itself.
func (n *node) isSnapshotDir() bool {
	return n.kind == kindHistorical && n.parent == 0 && n.tree.Value().inSnapshots()
}

// applySnapshotAttr makes @snapshots/NAME look like the directory that mkdir(2) asked for: it has
// that owner and mode, the time of the call, and no ACL. The root's own permissions still apply to
// the contents (authorizer.authorize).
func (h *history) applySnapshotAttr(n *node, root *namespace.Inode) {
	if !n.isSnapshotDir() {
		return
	}
	at, attr, err := namespace.StatSnapshot(h.store.Applied(ids.Namespace), n.tree.Value().snapshot)
	if err == nil && at == n.at && attr.Mode != 0 {
		root.Mode, root.UID, root.GID = attr.Mode, attr.UID, attr.GID
	}
	root.Atime, root.Mtime, root.Ctime, root.Btime = int64(n.at), int64(n.at), int64(n.at), int64(n.at)
}

// listSnapshots lists the names in @snapshots.
func (h *history) listSnapshots(ctx context.Context, dir *node) (lister, error) {
	r, err := h.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return nil, err
	}
	return func(after string, fn func(e dirEntry) bool) {
		namespace.Snapshots(r, after, func(name string, at hlc.Timestamp) bool {
			return !h.rootExisted(at) ||
				fn(dirEntry{name: name, key: snapshotKey(dir, name, at), mode: namespace.Directory.Mode()})
		})
	}, nil
}

// checkSnapshotName refuses a name that @t= would read as a time.
func (h *history) checkSnapshotName(name string) error {
	if p, _, _ := parseTimeTravelName(timePrefix+name, h.zone); p.anchored || h.isSpec(name) {
		return errs.New(errs.Invalid, "%q cannot be a snapshot's name: @t=%s is a time", name, name)
	}
	return nil
}

// makeSnapshot is mkdir(2) in @snapshots.
func (f *filesystem) makeSnapshot(
	cancel <-chan struct{}, in *fuse.MkdirIn, dir *node, name string, out *fuse.EntryOut,
) error {
	if err := cmp.Or(f.mayChangeSnapshots(), f.history.checkSnapshotName(name)); err != nil {
		return err
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	if err := f.writeback.flush(ctx); err != nil {
		return err
	}
	mode := namespace.Directory.Mode() | in.Mode&^in.Umask&namespace.ModePerm
	op := namespace.Snapshot{Name: name, Attr: namespace.SnapshotAttr{Mode: mode, UID: in.Uid, GID: in.Gid}}
	if _, err := f.ops.do(ctx, ids.Namespace, op.Encode()); err != nil {
		return err
	}
	return f.lookupSnapshot(f.history.authorizer(ctx), dir, name, out)
}

// renameSnapshot is rename(2) within @snapshots. It never replaces a snapshot.
func (f *filesystem) renameSnapshot(cancel <-chan struct{}, in *fuse.RenameIn, oldName, newName string) error {
	if namespace.RenameFlags(in.Flags)&^namespace.RenameNoReplace != 0 {
		return errs.New(errs.Invalid, "rename a snapshot with flags %#x", in.Flags)
	}
	if err := cmp.Or(f.mayChangeSnapshots(), f.history.checkSnapshotName(newName)); err != nil {
		return err
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	if err := f.checkSnapshotOwner(ctx, &in.Caller, oldName); err != nil {
		return err
	}
	_, err := f.ops.do(ctx, ids.Namespace, namespace.RenameSnapshot{OldName: oldName, NewName: newName}.Encode())
	return err
}

// removeSnapshot is rmdir(2) in @snapshots.
func (f *filesystem) removeSnapshot(cancel <-chan struct{}, h *fuse.InHeader, name string) error {
	if err := f.mayChangeSnapshots(); err != nil {
		return err
	}
	ctx := f.caller(cancel, h)
	defer ctx.End()
	if err := f.checkSnapshotOwner(ctx, &h.Caller, name); err != nil {
		return err
	}
	_, err := f.ops.do(ctx, ids.Namespace, namespace.RemoveSnapshot{Name: name}.Encode())
	return err
}

// checkSnapshotOwner applies the rule of a sticky directory, whatever the mode of the root: a
// snapshot is for root, its owner and the owner of the root to remove or rename. An unidentified caller
// is none of them.
func (f *filesystem) checkSnapshotOwner(ctx context.Context, caller *fuse.Caller, name string) error {
	r, err := f.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	uid := fsOwner(caller).Uid
	privileged, trusted := uid == 0, uid != ids.UnknownUID && !proc.MayBeIdmapped(caller.Pid, f.history.device)
	return f.reads.Check(ctx, func() error {
		_, attr, err := namespace.StatSnapshot(r, name)
		if err != nil || privileged {
			return err
		}
		root, err := namespace.Stat(r, ids.RootIno)
		if err == nil && !(trusted && (uid == attr.UID || uid == root.UID)) {
			return errs.NotPermitted
		}
		return err
	})
}
