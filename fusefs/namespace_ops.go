package fusefs

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

var errReadOnlyMount = errs.New(errs.ReadOnly, "the mount is read-only")

// mutableNode returns the node that a request is about to modify. It fails with errs.ReadOnly
// unless the node is live (U4) and the mount is writable.
func (f *filesystem) mutableNode(id uint64) (*node, error) {
	if f.cfg.ReadOnly {
		return nil, errReadOnlyMount
	}
	n, err := f.node(id)
	if err == nil && !n.live() {
		err = errs.New(errs.ReadOnly, "history is read-only")
	}
	return n, err
}

// nameError adjusts the result of an operation on an existing name. The namespace does not know
// time travel names, but the kernel has looked them up, so they are reported as read-only rather
// than missing.
func (f *filesystem) nameError(name string, err error) error {
	if k := vfs.KindOf(err); k != errs.NotFound && k != errs.OK {
		return err
	}
	if history.IsVirtual(name) || err != nil && history.HasTime(name) {
		return errs.New(errs.ReadOnly, "%q is historical and read-only", name)
	}
	return err
}

// createEntry creates a named inode and fills the reply.
func (f *filesystem) createEntry(
	cancel <-chan struct{}, h *fuse.InHeader, op namespace.Create, out *fuse.EntryOut,
) error {
	if err := f.fillCreate(h, &op); err != nil {
		return err
	}
	ctx := f.caller(cancel, h)
	defer ctx.End()
	res, err := f.ops.do(ctx, ids.Namespace, op.Encode())
	if err != nil {
		return err
	}
	return f.createdEntry(res, dentry{h.NodeId, op.Name}, out)
}

// fillCreate sets the parent and owner of op from the request header, and validates the name.
func (f *filesystem) fillCreate(h *fuse.InHeader, op *namespace.Create) error {
	parent, err := f.mutableNode(h.NodeId)
	if err != nil {
		return err
	}
	op.Parent, op.UID, op.GID, op.Exclusive = parent.ino, h.Uid, h.Gid, true
	if op.Mode&syscall.S_IFMT == syscall.S_IFREG {
		op.Shards = f.shardsFor(h.Pid)
	}
	return history.CheckNewName(op.Name)
}

// preferredShards returns the data shards that are acceptable for a new regular file.
func (f *filesystem) preferredShards() namespace.ShardSet {
	return namespace.NewShardSet(f.store.DataShards(), f.store.PreferredShards())
}

// Mknod is mknod(2).
func (f *filesystem) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	op := namespace.Create{Name: name, Mode: in.Mode, Umask: in.Umask, Rdev: in.Rdev}
	return f.toStatus("mknod", f.createEntry(cancel, &in.InHeader, op, out))
}

// Mkdir is mkdir(2).
func (f *filesystem) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	if dir := f.nodes.find(in.NodeId); dir != nil && dir.kind == history.SnapshotsDir {
		return f.toStatus("mkdir", f.makeSnapshot(cancel, in, dir, name, out))
	}
	return f.toStatus("mkdir", f.createEntry(cancel, &in.InHeader, newDir(in, name), out))
}

func newDir(in *fuse.MkdirIn, name string) namespace.Create {
	return namespace.Create{Name: name, Mode: in.Mode&namespace.ModePerm | syscall.S_IFDIR, Umask: in.Umask}
}

// Symlink is symlink(2).
func (f *filesystem) Symlink(
	cancel <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut,
) fuse.Status {
	op := namespace.Create{Name: name, Mode: syscall.S_IFLNK | 0o777, Target: target}
	return f.toStatus("symlink", f.createEntry(cancel, h, op, out))
}

// Link is link(2).
func (f *filesystem) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	return f.toStatus("link", f.link(cancel, in, name, out))
}

func (f *filesystem) link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) error {
	parent, err := f.mutableNode(in.NodeId)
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
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	res, err := f.ops.do(ctx, ids.Namespace, namespace.Link{Ino: n.ino, Parent: parent.ino, Name: name}.Encode())
	if err != nil {
		return err
	}
	linked, err := namespace.DecodeInodeResult(res.Body)
	if err != nil {
		return err
	}
	return f.fillEntry(ctx, f.nodes.refLive(linked.Ino, false, dentry{}), &linked.Inode, out)
}

// Unlink is unlink(2).
func (f *filesystem) Unlink(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return f.toStatus("unlink", f.remove(cancel, h, name, func(parent ids.Ino) []byte {
		return namespace.Unlink{Parent: parent, Name: name}.Encode()
	}))
}

// Rmdir is rmdir(2).
func (f *filesystem) Rmdir(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	if dir := f.nodes.find(h.NodeId); dir != nil && dir.kind == history.SnapshotsDir {
		return f.toStatus("rmdir", f.removeSnapshot(cancel, h, name))
	}
	return f.toStatus("rmdir", f.remove(cancel, h, name, func(parent ids.Ino) []byte {
		return namespace.Rmdir{Parent: parent, Name: name}.Encode()
	}))
}

func (f *filesystem) remove(
	cancel <-chan struct{}, h *fuse.InHeader, name string, op func(parent ids.Ino) []byte,
) error {
	parent, err := f.mutableNode(h.NodeId)
	if err != nil {
		return err
	}
	ctx := f.caller(cancel, h)
	defer ctx.End()
	f.closes.flush(ctx)
	_, err = f.ops.do(ctx, ids.Namespace, op(parent.ino))
	return f.nameError(name, err)
}

// Rename is renameat2(2).
func (f *filesystem) Rename(cancel <-chan struct{}, in *fuse.RenameIn, oldName, newName string) fuse.Status {
	if dir := f.nodes.find(in.NodeId); dir != nil && dir.kind == history.SnapshotsDir && in.Newdir == in.NodeId {
		return f.toStatus("rename", f.renameSnapshot(cancel, in, oldName, newName))
	}
	return f.toStatus("rename", f.rename(cancel, in, oldName, newName))
}

func (f *filesystem) rename(cancel <-chan struct{}, in *fuse.RenameIn, oldName, newName string) error {
	from, err := f.mutableNode(in.NodeId)
	if err != nil {
		return err
	}
	to, err := f.mutableNode(in.Newdir)
	if err != nil {
		return err
	}
	flags := namespace.RenameFlags(in.Flags)
	if flags&^(namespace.RenameNoReplace|namespace.RenameExchange|namespace.RenameWhiteout) != 0 {
		return errs.New(errs.Invalid, "rename with flags %#x", in.Flags)
	}
	if history.IsReserved(oldName) {
		return errs.New(errs.ReadOnly, "%q is historical and read-only", oldName)
	}
	if err := history.CheckNewName(newName); err != nil {
		return err
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	f.closes.flush(ctx)
	op := namespace.Rename{OldParent: from.ino, OldName: oldName, NewParent: to.ino, NewName: newName,
		Flags: flags, UID: in.Uid, GID: in.Gid}
	res, err := f.ops.do(ctx, ids.Namespace, op.Encode())
	return f.finishRename(res, err, dentry{in.NodeId, oldName}, dentry{in.Newdir, newName}, flags)
}

// finishRename updates the node table after a successful rename, or returns the error to report.
func (f *filesystem) finishRename(res vfs.Result, err error, oldEntry, newEntry dentry, flags namespace.RenameFlags) error {
	if err != nil {
		return f.nameError(oldEntry.name, err)
	}
	moved, err := namespace.DecodeRenameResult(res.Body)
	if err != nil {
		return err
	}
	f.nodes.moved(moved.Ino, oldEntry, newEntry)
	if flags&namespace.RenameExchange != 0 {
		f.nodes.moved(moved.Replaced, newEntry, oldEntry)
	}
	return nil
}

func (f *filesystem) changeInode(cancel <-chan struct{}, h *fuse.InHeader, op func(ino ids.Ino) []byte) error {
	n, err := f.mutableNode(h.NodeId)
	if err != nil {
		return err
	}
	ctx := f.caller(cancel, h)
	defer ctx.End()
	encoded := op(n.ino)
	_, err = f.ops.do(ctx, ids.Namespace, encoded)
	f.onOwnInodeChange(encoded)
	return staleIfMissing(n, err)
}
