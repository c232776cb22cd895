package fusefs

import (
	"errors"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Package history resolves the names of the past and checks access to it. This file turns its answers
// into nodes.
//
// The kernel checks only the permissions that it is shown, which are the historical ones below the
// name that leads into history. history.Viewer checks the rest. So that it sees every access, the
// kernel may cache neither the attributes of historical directories nor the names of historical files.
// The names of directories stay cached, because a failed revalidation would detach the working
// directories of other processes.

// historyKernel implements history.Kernel.
type historyKernel struct{ f *filesystem }

func (k historyKernel) Credentials(thread uint32) state.Credentials {
	return k.f.cfg.credentialsOf(thread)
}

func (historyKernel) Process(thread uint32) uint32 { return proc.ProcessOf(thread) }

func (historyKernel) WorkingDir(thread uint32) string { return proc.WorkingDirOf(thread) }

func (historyKernel) EntersDirectory(thread uint32) bool {
	return proc.SyscallOf(thread).EntersDirectory()
}

func (historyKernel) ReadsLink(thread uint32, name string) bool {
	return proc.SyscallOf(thread).ReadsLink(name)
}

func (k historyKernel) Knows(n history.Node) bool { return k.f.nodes.has(n) }

// lookupTimeTravel looks up a name that leads from a live directory into history. done is false for
// other names. A name that cannot be resolved does not exist, and the reason is logged.
func (f *filesystem) lookupTimeTravel(
	ctx *state.Caller, parent *node, name string, out *fuse.EntryOut,
) (done bool, err error) {
	if !f.history.Recognizes(name) {
		return false, nil
	}
	f.reads.AwaitQueue(ctx)
	v := f.history.Viewer(ctx)
	n, err := v.Enter(parent.Ino, name)
	if err == nil {
		err = f.historicalEntry(ctx, v, nil, n, out)
		out.SetEntryTimeout(0) // the same name means another timestamp later
	}
	if err = index.Outcome(ctx, err); err == history.ErrOrdinaryName || history.IsVirtual(name) {
		return true, err
	}
	switch k := state.KindOf(err); k {
	case errs.OK, errs.Interrupted, errs.AccessDenied, errs.ReadOnly:
	default:
		f.log.Warn("failed to resolve time travel name", "name", name, "directory", parent.Ino, "reason", err)
		if k != errs.IO && k != errs.Corrupt && k != errs.Unavailable {
			err = errs.NotFound
		}
	}
	return true, err
}

// lookupHistorical looks up a name in a directory that is not live.
func (f *filesystem) lookupHistorical(ctx *state.Caller, dir *node, name string, out *fuse.EntryOut) error {
	if dir.virtual() { // the search of versions can take long
		state.WillWait(ctx)
	}
	v := f.history.Viewer(ctx)
	n, err := findHistorical(v, dir, name)
	if err != nil {
		return err
	}
	err = f.historicalEntry(ctx, v, dir, n, out)
	if dir.Kind == history.SnapshotsDir {
		out.SetEntryTimeout(0) // another node may delete the snapshot and reuse its name
	}
	return err
}

// findHistorical is history.Viewer.Lookup, but does not read the same entry twice in a row.
func findHistorical(v *history.Viewer, dir *node, name string) (history.Node, error) {
	if last := dir.lastFound.Load(); last != nil && last.Name == name {
		return last.Node, nil
	}
	return v.Lookup(dir.Node, name)
}

// historicalEntry authorizes the lookup of a node that is not live, fills the reply, and counts the
// kernel's reference. parent is the directory of the lookup if that is not live, and otherwise nil.
func (f *filesystem) historicalEntry(
	ctx *state.Caller, v *history.Viewer, parent *node, key history.Node, out *fuse.EntryOut,
) error {
	known := f.nodes.has(key)
	n := f.nodes.ref(key)
	ctx.Impatient = true // as in liveEntry
	a, err := f.attr(ctx, n, &out.Attr)
	ctx.Impatient = false
	partial := errors.Is(err, state.ErrGroupDown)
	if partial {
		a = f.cache.PartialAttr(&n.cached, &a.Inode)
		f.fillAttr(n, &a, &out.Attr)
		out.Ino = f.history.InoOf(ctx, key)
		err = nil
	}
	dir := out.IsDir()
	// Refusing a directory that the kernel has would detach it for every process. The caller is
	// refused by the GETATTR that follows.
	if err == nil && !(known && dir) {
		err = v.Authorize(key, 0)
	}
	// The GETATTR of the parent, just before, has usually shown which system call this is.
	if err == nil && !dir && !out.IsSymlink() && (parent == nil || parent.walker.Load() != ctx.Thread) {
		err = answerAccess(proc.SyscallOf(ctx.Thread), v, key, false)
	}
	if err = index.Outcome(ctx, err); err != nil {
		f.nodes.forget(uint64(n.id), 1)
		return err
	}
	out.NodeId = uint64(n.id)
	out.Generation = f.generation(n)
	if n.Kind != history.Historical {
		return nil
	}
	if parent != nil && parent.Kind == history.Historical {
		parent.lastFound.Store(n)
	}
	if t := key.Tree.Value(); t.SnapshotOf != 0 && key.Ino == t.Top && n.foundAs.Swap(out.Ino) != out.Ino {
		f.renumberOpenFiles(t.SnapshotOf)
	}
	if dir {
		out.SetEntryTimeout(historicalTTL)
	} else if !partial {
		out.SetAttrTimeout(historicalTTL)
	}
	return nil
}

// renumberOpenFiles makes the kernel fetch the st_ino of files that are open in the snapshots of a
// directory, one of which may have taken the name of another; see history.History.InoOf.
func (f *filesystem) renumberOpenFiles(dir ids.Ino) {
	for _, n := range f.handles.nodes() {
		if n.Kind == history.Historical && n.Tree.Value().SnapshotOf == dir {
			f.conn.InvalidateAttr(uint64(n.id))
		}
	}
}

// authorizeStat authorizes GETATTR and STATX of a node that is not live, and returns how long the
// kernel may cache the reply. Files were authorized when they were looked up.
func (f *filesystem) authorizeStat(ctx *state.Caller, n *node, attr *fuse.Attr) (valid time.Duration, err error) {
	if !attr.IsDir() {
		return historicalTTL, nil
	}
	v := f.history.Viewer(ctx)
	// An open directory can outlive the history of its ancestors.
	if err := v.Authorize(n.Node, 0); err != nil && state.KindOf(err) != errs.Stale {
		return 0, err
	}
	in := proc.SyscallOf(ctx.Thread)
	if in.AccessMode() == 0 {
		n.walker.Store(ctx.Thread)
	} else {
		n.walker.Store(0)
	}
	return 0, answerAccess(in, v, n.Node, true)
}

// answerAccess completes access(2) for a node that is not live. The kernel decides from the mode,
// and the mode keeps its write bits so that restored copies have them.
func answerAccess(in proc.Syscall, v *history.Viewer, key history.Node, dir bool) error {
	switch mode := in.AccessMode(); {
	case key.Kind == history.SnapshotsDir:
	case mode&unix.W_OK != 0 && !(dir && in.Climbs()): // ".." may lead back to a live directory
		return errs.ReadOnly
	case mode&unix.R_OK != 0 && !dir:
		return v.Authorize(key, namespace.MayRead)
	}
	return nil
}

// virtualAttr fills the attributes of a virtual node from those of its live directory. Only
// @snapshots keeps the write permissions, and has times of its own, by which NFS and SMB clients notice
// new entries.
func (f *filesystem) virtualAttr(ctx index.Scope, n *node, out *fuse.Attr) error {
	r, err := f.forTraversal(ctx, n)
	if err != nil {
		return err
	}
	dir, err := namespace.Stat(r, n.Ino)
	if err != nil {
		return n.file().StaleIfMissing(err)
	}
	if n.Kind == history.SnapshotsDir {
		dir.Mode |= 0o200 // the owner may take a snapshot of a read-only directory
		dir.Mtime = max(dir.BirthTime(), int64(f.history.SnapshotsChanged(r, n.Ino)))
		dir.Ctime = max(dir.Ctime, dir.Mtime)
	} else {
		dir.Mode &^= 0o222
	}
	*out = fuse.Attr{
		Ino: f.history.InoOf(ctx, n.Node), Mode: dir.Mode, Nlink: 2, Owner: fuse.Owner{Uid: dir.UID, Gid: dir.GID},
		Size: directorySize, Blocks: directorySize / 512, Blksize: blockSize,
	}
	if n.Kind == history.Anchor {
		out.Mode = namespace.Symlink.Mode() | 0o777
		out.Nlink = 1
		out.Size = uint64(len(n.Name))
	}
	out.Atime, out.Atimensec = splitTime(dir.Atime)
	out.Mtime, out.Mtimensec = splitTime(dir.Mtime)
	out.Ctime, out.Ctimensec = splitTime(dir.Ctime)
	return nil
}
