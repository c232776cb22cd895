package fusefs

import (
	"cmp"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// snapshotEditor serves the requests that change the entries of @snapshots.
type snapshotEditor struct {
	cfg     *Config
	fs      *vfs.FS
	cache   *kcache.Cache
	history *history.History
}

// mayChange fails unless the mount may change snapshots, which cover the whole filesystem.
func (e *snapshotEditor) mayChange() error {
	switch {
	case e.cfg.ReadOnly:
		return errReadOnlyMount
	case e.cfg.Root != ids.RootIno:
		return errs.New(errs.NotPermitted, "a mount of a subdirectory cannot change snapshots")
	}
	return nil
}

// create is mkdir(2) in @snapshots.
func (e *snapshotEditor) create(ctx *vfs.Caller, in *fuse.MkdirIn, name string) error {
	if err := cmp.Or(e.mayChange(), e.history.CheckSnapshotName(name)); err != nil {
		return err
	}
	if err := e.cache.WriteBack(ctx); err != nil {
		return err
	}
	mode := namespace.Directory.Mode() | in.Mode&^in.Umask&namespace.ModePerm
	op := namespace.Snapshot{Name: name, Attr: namespace.SnapshotAttr{Mode: mode, UID: in.Uid, GID: in.Gid}}
	_, err := e.fs.Do(ctx, ids.Namespace, op.Encode())
	return err
}

// rename is rename(2) within @snapshots. It never replaces a snapshot.
func (e *snapshotEditor) rename(ctx *vfs.Caller, in *fuse.RenameIn, oldName, newName string) error {
	if namespace.RenameFlags(in.Flags)&^namespace.RenameNoReplace != 0 {
		return errs.New(errs.Invalid, "rename a snapshot with flags %#x", in.Flags)
	}
	if err := cmp.Or(e.mayChange(), e.history.CheckSnapshotName(newName)); err != nil {
		return err
	}
	if err := e.checkOwner(ctx, oldName); err != nil {
		return err
	}
	_, err := e.fs.Do(ctx, ids.Namespace, namespace.RenameSnapshot{OldName: oldName, NewName: newName}.Encode())
	return err
}

// remove is rmdir(2) in @snapshots.
func (e *snapshotEditor) remove(ctx *vfs.Caller, name string) error {
	if err := e.mayChange(); err != nil {
		return err
	}
	if err := e.checkOwner(ctx, name); err != nil {
		return err
	}
	_, err := e.fs.Do(ctx, ids.Namespace, namespace.RemoveSnapshot{Name: name}.Encode())
	return err
}

// checkOwner fails unless the caller may remove or rename a snapshot.
func (e *snapshotEditor) checkOwner(ctx *vfs.Caller, name string) error {
	uid := ctx.UID
	if creds := e.cfg.credentialsOf(ctx.Thread); creds.Identified {
		uid = creds.UID
	}
	return e.history.CheckSnapshotOwner(ctx, uid, name)
}
