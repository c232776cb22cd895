package fusefs

import (
	"cmp"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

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

// makeSnapshot is mkdir(2) in @snapshots.
func (f *filesystem) makeSnapshot(
	cancel <-chan struct{}, in *fuse.MkdirIn, dir *node, name string, out *fuse.EntryOut,
) error {
	if err := cmp.Or(f.mayChangeSnapshots(), f.history.CheckSnapshotName(name)); err != nil {
		return err
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	if err := f.cache.WriteBack(ctx); err != nil {
		return err
	}
	mode := namespace.Directory.Mode() | in.Mode&^in.Umask&namespace.ModePerm
	op := namespace.Snapshot{Name: name, Attr: namespace.SnapshotAttr{Mode: mode, UID: in.Uid, GID: in.Gid}}
	if _, err := f.fs.Do(ctx, ids.Namespace, op.Encode()); err != nil {
		return err
	}
	return f.lookupHistorical(ctx, dir, name, out)
}

// renameSnapshot is rename(2) within @snapshots. It never replaces a snapshot.
func (f *filesystem) renameSnapshot(cancel <-chan struct{}, in *fuse.RenameIn, oldName, newName string) error {
	if namespace.RenameFlags(in.Flags)&^namespace.RenameNoReplace != 0 {
		return errs.New(errs.Invalid, "rename a snapshot with flags %#x", in.Flags)
	}
	if err := cmp.Or(f.mayChangeSnapshots(), f.history.CheckSnapshotName(newName)); err != nil {
		return err
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	if err := f.checkSnapshotOwner(ctx, oldName); err != nil {
		return err
	}
	_, err := f.fs.Do(ctx, ids.Namespace, namespace.RenameSnapshot{OldName: oldName, NewName: newName}.Encode())
	return err
}

// removeSnapshot is rmdir(2) in @snapshots.
func (f *filesystem) removeSnapshot(cancel <-chan struct{}, h *fuse.InHeader, name string) error {
	if err := f.mayChangeSnapshots(); err != nil {
		return err
	}
	ctx := f.caller(cancel, h)
	defer ctx.End()
	if err := f.checkSnapshotOwner(ctx, name); err != nil {
		return err
	}
	_, err := f.fs.Do(ctx, ids.Namespace, namespace.RemoveSnapshot{Name: name}.Encode())
	return err
}

// checkSnapshotOwner fails unless the caller may remove or rename a snapshot.
func (f *filesystem) checkSnapshotOwner(ctx *vfs.Caller, name string) error {
	uid, _ := ctx.Owner()
	if uid != 0 && proc.MayBeIdmapped(ctx.Thread, f.device) {
		uid = ids.UnknownUID
	}
	return f.history.CheckSnapshotOwner(ctx, uid, name)
}
