package fusefs

import (
	"cmp"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/history"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// snapshotEditor serves the requests that change the entries of @snapshots.
type snapshotEditor struct {
	cfg     *Config
	fs      *vfs.FS
	cache   *kcache.Cache
	history *history.History
}

// mayChange fails unless the caller's mount and job may change the snapshots of a directory.
func (e *snapshotEditor) mayChange(ctx *state.Caller, dir ids.Ino) error {
	if e.cfg.ReadOnly {
		return errReadOnlyMount
	}
	return e.fs.BeginChange(ctx, dir)
}

// create is mkdir(2) in dir/@snapshots.
func (e *snapshotEditor) create(ctx *state.Caller, dir ids.Ino, in *fuse.MkdirIn, name string) error {
	if err := cmp.Or(e.mayChange(ctx, dir), e.history.CheckSnapshotName(name)); err != nil {
		return err
	}
	if err := e.history.CheckSnapshotTaker(ctx, e.credentials(ctx), dir); err != nil {
		return err
	}
	if err := e.cache.PageOut(ctx); err != nil {
		return err
	}
	if err := e.fs.Reads.SettleAll(ctx); err != nil {
		return err
	}
	mode := namespace.Directory.Mode() | in.Mode&^in.Umask&namespace.ModePerm
	op := retain.Snapshot{Dir: dir, Name: name, Attr: retain.SnapshotAttr{Mode: mode, UID: in.Uid, GID: in.Gid}}
	_, err := e.fs.Do(ctx, ids.Namespace, op.Encode())
	return err
}

// rename is rename(2) within dir/@snapshots. It never replaces a snapshot.
func (e *snapshotEditor) rename(ctx *state.Caller, dir ids.Ino, in *fuse.RenameIn, oldName, newName string) error {
	if namespace.RenameFlags(in.Flags)&^namespace.RenameNoReplace != 0 {
		return errs.New(errs.Invalid, "rename a snapshot with flags %#x", in.Flags)
	}
	if err := cmp.Or(e.mayChange(ctx, dir), e.history.CheckSnapshotName(newName)); err != nil {
		return err
	}
	if err := e.checkOwner(ctx, dir, oldName); err != nil {
		return err
	}
	op := retain.RenameSnapshot{Dir: dir, OldName: oldName, NewName: newName}
	_, err := e.fs.Do(ctx, ids.Namespace, op.Encode())
	return err
}

// remove is rmdir(2) in dir/@snapshots.
func (e *snapshotEditor) remove(ctx *state.Caller, dir ids.Ino, name string) error {
	if e.cfg.ReadOnly {
		return errReadOnlyMount
	}
	if err := e.fs.BeginRemoval(ctx, losses.Removal{Ino: dir}); err != nil {
		return err
	}
	if err := e.checkOwner(ctx, dir, name); err != nil {
		return err
	}
	_, err := e.fs.Do(ctx, ids.Namespace, retain.RemoveSnapshot{Dir: dir, Name: name}.Encode())
	return err
}

// checkOwner fails unless the caller may remove or rename a snapshot.
func (e *snapshotEditor) checkOwner(ctx *state.Caller, dir ids.Ino, name string) error {
	return e.history.CheckSnapshotOwner(ctx, e.credentials(ctx), dir, name)
}

// credentials returns the caller's. If only its user is known, root is taken to have CAP_FOWNER: the kernel has
// let it write to the directory.
func (e *snapshotEditor) credentials(ctx *state.Caller) *state.Credentials {
	c := e.cfg.credentialsOf(ctx.Thread)
	if !c.Identified {
		c = ctx.Sender()
		if c.Is(0) {
			c.Caps = 1 << unix.CAP_FOWNER
		}
	}
	return &c
}
