package fusefs

import (
	"context"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/history"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// nameError adjusts the result of an operation on an existing name. The namespace does not know
// time travel names, but the kernel has looked them up, so they are reported as read-only rather
// than missing.
func nameError(name string, err error) error {
	if k := state.KindOf(err); k != errs.NotFound && k != errs.OK {
		return err
	}
	if history.IsVirtual(name) || err != nil && history.HasTime(name) {
		return errs.New(errs.ReadOnly, "%q is historical and read-only", name)
	}
	return err
}

// startCreate starts to create a named inode. It takes the parent and the owner from the request's header.
func (f *filesystem) startCreate(
	ctx *state.Caller, h *fuse.InHeader, op namespace.Create,
) vfs.Pending[namespace.CreateResult] {
	parent, err := f.mutableNode(ctx, h.NodeId)
	if err == nil {
		err = history.CheckNewName(op.Name)
	}
	if err != nil {
		return vfs.Failed[namespace.CreateResult](err)
	}
	op.Parent = parent.Ino
	op.UID = h.Uid
	op.GID = h.Gid
	return f.fs.Create(ctx, op)
}

// createEntry serves a request that creates a named inode without opening it.
func (f *filesystem) createEntry(
	what string, cancel <-chan struct{}, h *fuse.InHeader, op namespace.Create, out *fuse.EntryOut,
) (code fuse.Status) {
	ctx := f.caller(cancel, h)
	defer f.end(ctx, &code)
	at := kcache.Dentry{Parent: h.NodeId, Name: op.Name}
	return answer[namespace.CreateResult, fuse.EntryOut]{
		what: what,
		fill: func(_ context.Context, made namespace.CreateResult, err error, out *fuse.EntryOut) error {
			if err == nil {
				f.createdEntry(&made, at, out)
			}
			return err
		},
		undo: func(_ namespace.CreateResult, out *fuse.EntryOut) { f.Forget(out.NodeId, 1) },
	}.send(f, ctx, h, f.startCreate(ctx, h, op), out)
}

// Mknod is mknod(2).
func (f *filesystem) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	op := namespace.Create{Name: name, Mode: in.Mode, Umask: in.Umask, Rdev: in.Rdev}
	return f.createEntry("mknod", cancel, &in.InHeader, op, out)
}

// Mkdir is mkdir(2).
func (f *filesystem) Mkdir(
	cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut,
) (code fuse.Status) {
	if dir := f.snapshotsDir(in.NodeId); dir != nil {
		ctx := f.caller(cancel, &in.InHeader)
		defer f.end(ctx, &code)
		err := f.snapshots.create(ctx, dir.Ino, in, name)
		if err == nil {
			err = f.lookupHistorical(ctx, dir, name, out)
		}
		return f.toStatus("mkdir", err)
	}
	op := namespace.Create{Name: name, Mode: in.Mode&namespace.ModePerm | syscall.S_IFDIR, Umask: in.Umask}
	return f.createEntry("mkdir", cancel, &in.InHeader, op, out)
}

// snapshotsDir returns the node with an ID if it is @snapshots, and otherwise nil.
func (f *filesystem) snapshotsDir(id uint64) *node {
	if id&historicalBit != 0 {
		if n := f.nodes.find(id); n != nil && n.Kind == history.SnapshotsDir {
			return n
		}
	}
	return nil
}

// Symlink is symlink(2).
func (f *filesystem) Symlink(
	cancel <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut,
) fuse.Status {
	op := namespace.Create{Name: name, Mode: syscall.S_IFLNK | 0o777, Target: target}
	return f.createEntry("symlink", cancel, h, op, out)
}

// Link is link(2).
func (f *filesystem) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) (code fuse.Status) {
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	return f.toStatus("link", f.link(ctx, in, name, out))
}

func (f *filesystem) link(ctx *state.Caller, in *fuse.LinkIn, name string, out *fuse.EntryOut) error {
	parent, err := f.mutableNode(ctx, in.NodeId)
	if err != nil {
		return err
	}
	n, err := f.node(in.Oldnodeid)
	if err != nil {
		return err
	}
	if !n.live() {
		return errs.New(errs.CrossDevice, "cannot link to a historical file; copy it instead")
	}
	if err := history.CheckNewName(name); err != nil {
		return err
	}
	f.cache.ExpectSizeReply(&n.cached)
	p := f.fs.Link(ctx, namespace.Link{Ino: n.Ino, Parent: parent.Ino, Name: name})
	linked, err := p.Wait(ctx) // the reply needs the size, which may take another wait
	if err == nil && f.syncsChanges() {
		err = f.syncChange(ctx)
	}
	if err != nil {
		return err
	}
	err = f.readEntry(ctx, f.nodes.ref(history.Node{Ino: linked.Ino}), &linked.Inode, out)
	if err == nil {
		out.Size = uint64(f.cache.SizeForReply(ctx, &n.cached, int64(out.Size)))
	}
	return err
}

// Unlink is unlink(2).
func (f *filesystem) Unlink(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return f.remove("unlink", cancel, h, losses.Removal{Name: name}, func(parent ids.Ino) namespace.Op {
		return namespace.Unlink{Parent: parent, Name: name}
	})
}

// Rmdir is rmdir(2).
func (f *filesystem) Rmdir(cancel <-chan struct{}, h *fuse.InHeader, name string) (code fuse.Status) {
	if dir := f.snapshotsDir(h.NodeId); dir != nil {
		ctx := f.caller(cancel, h)
		defer f.end(ctx, &code)
		return f.toStatus("rmdir", f.snapshots.remove(ctx, dir.Ino, name))
	}
	removal := losses.Removal{Name: name, Harmless: true} // the directory is empty
	return f.remove("rmdir", cancel, h, removal, func(parent ids.Ino) namespace.Op {
		return namespace.Rmdir{Parent: parent, Name: name}
	})
}

func (f *filesystem) remove(
	what string, cancel <-chan struct{}, h *fuse.InHeader, r losses.Removal, op func(parent ids.Ino) namespace.Op,
) (code fuse.Status) {
	ctx := f.caller(cancel, h)
	defer f.end(ctx, &code)
	parent, err := f.shrinkingNode(ctx, h.NodeId, r)
	if err != nil {
		return f.toStatus(what, err)
	}
	parent.removals.Add(1)
	return answer[none, none]{
		what: what,
		fill: func(_ context.Context, _ none, err error, _ *none) error { return nameError(r.Name, err) },
	}.send(f, ctx, h, f.fs.Remove(ctx, op(parent.Ino)), nil)
}

// Rename is renameat2(2).
func (f *filesystem) Rename(cancel <-chan struct{}, in *fuse.RenameIn, oldName, newName string) (code fuse.Status) {
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	if dir := f.snapshotsDir(in.NodeId); dir != nil && in.Newdir == in.NodeId {
		return f.toStatus("rename", f.snapshots.rename(ctx, dir.Ino, in, oldName, newName))
	}
	op, err := f.renameOp(ctx, in, oldName, newName)
	if err != nil {
		return f.toStatus("rename", err)
	}
	from := kcache.Dentry{Parent: in.NodeId, Name: oldName}
	to := kcache.Dentry{Parent: in.Newdir, Name: newName}
	exchange := op.Flags&namespace.RenameExchange != 0
	var done namespace.RenameResult
	record := func(renamed namespace.RenameResult, err error) error {
		if err != nil {
			return nameError(oldName, err)
		}
		done = renamed
		f.moveNodes(renamed, from, to, exchange)
		f.cache.Renamed(kcache.Name{Dir: op.NewParent, Name: newName})
		if exchange {
			f.cache.Renamed(kcache.Name{Dir: op.OldParent, Name: oldName})
		}
		return nil
	}
	return answer[namespace.RenameResult, none]{
		what: "rename",
		fill: func(_ context.Context, renamed namespace.RenameResult, err error, _ *none) error {
			if state.KindOf(err) == errs.CrossDevice {
				return errRetry
			}
			return record(renamed, err)
		},
		retry: func(ctx *state.Caller, _ *none) error { return record(f.fs.RenameQuota(ctx, op)) },
		undo:  func(namespace.RenameResult, *none) { f.moveNodes(done, to, from, exchange) },
	}.send(f, ctx, &in.InHeader, f.fs.Rename(ctx, op), nil)
}

// renameOp checks a RENAME request and converts it.
func (f *filesystem) renameOp(
	ctx *state.Caller, in *fuse.RenameIn, oldName, newName string,
) (op namespace.Rename, _ error) {
	from, err := f.shrinkingNode(ctx, in.NodeId, losses.Removal{})
	if err != nil {
		return op, err
	}
	to, err := f.mutableNode(ctx, in.Newdir)
	if err != nil {
		return op, err
	}
	from.removals.Add(1)
	to.removals.Add(1)
	flags := namespace.RenameFlags(in.Flags)
	if flags&^(namespace.RenameNoReplace|namespace.RenameExchange|namespace.RenameWhiteout) != 0 {
		return op, errs.New(errs.Invalid, "rename with flags %#x", in.Flags)
	}
	if history.IsReserved(oldName) {
		return op, errs.New(errs.ReadOnly, "%q is historical and read-only", oldName)
	}
	return namespace.Rename{
		OldParent: from.Ino, OldName: oldName, NewParent: to.Ino, NewName: newName, Flags: flags, UID: in.Uid,
		GID: in.Gid,
	}, history.CheckNewName(newName)
}

// moveNodes records where the kernel has the inodes of a rename.
func (f *filesystem) moveNodes(renamed namespace.RenameResult, from, to kcache.Dentry, exchange bool) {
	f.nodes.Moved(renamed.Ino, from, to)
	if exchange {
		f.nodes.Moved(renamed.Replaced, to, from)
	}
}

// changeInode starts an operation on the live inode with a node ID.
func (f *filesystem) changeInode(ctx *state.Caller, id uint64, op func(ino ids.Ino) namespace.Op) vfs.Pending[none] {
	n, err := f.mutableNode(ctx, id)
	if err != nil {
		return vfs.Failed[none](err)
	}
	return f.fs.ChangeInode(ctx, n.file(), op(n.Ino))
}
