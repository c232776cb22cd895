package history

import (
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// findSnapshot returns the snapshot that a name means in a live directory: that of the nearest directory at
// or above it that has one with the name. entry, unless empty, is a subdirectory to try first.
func (h *History) findSnapshot(ctx index.Scope, dir ids.Ino, entry, name string) (retain.SnapshotInfo, error) {
	r, err := h.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return retain.SnapshotInfo{}, err
	}
	if name != "" && h.CheckSnapshotName(name) == nil { // a hostile client may have named one like a time
		path, _ := namespace.Path(r, h.root, subdirOr(r, dir, entry))
		for _, step := range slices.Backward(path) {
			if s, err := retain.FindSnapshot(r, step.Ino, name); state.KindOf(err) != errs.NotFound {
				return s, err
			}
		}
	}
	return retain.FindSnapshot(r, ids.RootIno, name)
}

// subdirOr returns the subdirectory of dir with a name, or dir if there is none.
func subdirOr(r index.Reader, dir ids.Ino, name string) ids.Ino {
	if name != "" && name != ".." {
		if ino, t, _ := namespace.Lookup(r, dir, name); t == namespace.Directory {
			return ino
		}
	}
	return dir
}

// snapshotsOver returns the timestamps at which a live directory is retained only by snapshots of
// subdirectories: its own, and those of the directories above it. If it is younger than a snapshot, its nearest
// older ancestor decides, because that may contain a predecessor. entry is as for findSnapshot.
func (h *History) snapshotsOver(ctx index.Scope, dir ids.Ino, entry string) (times []hlc.Timestamp) {
	r := h.store.Applied(ctx, ids.Namespace)
	from := h.store.Retained(ctx).From
	if from == 0 || retain.HoldsChanged(r) == 0 {
		return nil
	}
	path, _ := namespace.Path(r, h.root, subdirOr(r, dir, entry))
	for _, step := range path {
		if step.Ino == ids.RootIno {
			continue
		}
		for _, s := range retain.Snapshots(r, step.Ino) {
			last := len(path) - 1
			for path[last].Born > s.At {
				last--
			}
			// A directory that has moved into the tree since is not part of the snapshot.
			if s.At < from && state.RulesAt(ctx, h.store, s.At).Readable(path[last].Ino, s.At, retain.Metadata) {
				times = append(times, s.At)
			}
		}
	}
	return times
}

// Focus returns the timestamps that are retained for the tree of a live directory: those of the whole
// filesystem, and those of the snapshots that contain it. From then on, Retained returns them too. Focus
// must not be called concurrently with other methods.
func (v *Viewer) Focus(dir ids.Ino) retention.Retained {
	v.snapshots = v.history.snapshotsOver(v.ctx, dir, "")
	return v.Retained()
}

// Retained returns the timestamps that the Viewer searches; see Focus.
func (v *Viewer) Retained() retention.Retained {
	return v.history.store.Retained(v.ctx).With(v.snapshots...)
}

// SnapshotsChanged returns when the entries of dir/@snapshots last changed, or 0.
func (h *History) SnapshotsChanged(r index.Reader, dir ids.Ino) hlc.Timestamp {
	_, changed := retain.SnapshotSummary(r, dir)
	if dir == h.root {
		_, whole := retain.SnapshotSummary(r, ids.RootIno)
		changed = max(changed, whole)
	}
	return changed
}

// snapshotNode returns the entry of dir/@snapshots for a snapshot.
func (h *History) snapshotNode(ctx index.Scope, dir ids.Ino, s retain.SnapshotInfo) (Node, error) {
	tree := Tree{LiveDir: dir, Route: snapshotsRoute, Top: dir, SnapshotOf: s.Dir}
	if dir == h.root {
		return tree.node(s.At, 0, ""), nil
	}
	then, err := h.reads.NamespaceAt(ctx, s.At)
	if err != nil {
		return Node{}, err
	}
	parent, err := namespace.Parent(then, dir)
	return tree.node(s.At, parent, ""), err
}

// ApplySnapshotAttr makes @snapshots/NAME look like the directory that mkdir(2) asked for: it has
// that owner and mode, the time of the call, and no ACL. The directory's own permissions still apply to
// the contents (Viewer.Authorize).
func (h *History) ApplySnapshotAttr(ctx index.Scope, n Node, root *namespace.Inode) {
	if !n.IsSnapshotDir() {
		return
	}
	if s := h.snapshotOf(ctx, n); s.Attr.Mode != 0 {
		root.Mode = s.Attr.Mode
		root.UID = s.Attr.UID
		root.GID = s.Attr.GID
	}
	root.Atime = int64(n.At)
	root.Mtime = int64(n.At)
	root.Ctime = int64(n.At)
	root.Btime = int64(n.At)
	root.CtimeCalled = 0
	root.BtimeCalled = 0
}

// CheckSnapshotName refuses a name that @t= would read as a time.
func (h *History) CheckSnapshotName(name string) error {
	if p, _, _ := parseTimeTravelName(timePrefix+name, h.zone); p.anchored || h.isSpec(name) {
		return errs.New(errs.Invalid, "%q cannot be a snapshot's name: @t=%s is a time", name, name)
	}
	return nil
}

// listedSnapshot returns the snapshot of an entry of dir/@snapshots; see namespace.ListedSnapshots.
func (h *History) listedSnapshot(ctx index.Scope, dir ids.Ino, name string) (retain.SnapshotInfo, error) {
	r, err := h.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return retain.SnapshotInfo{}, err
	}
	s, err := retain.FindSnapshot(r, dir, name)
	if err == nil || dir != h.root {
		return s, err
	}
	s, err = retain.FindSnapshot(r, ids.RootIno, name)
	if root, _ := namespace.Stat(r, dir); err == nil && root.Btime > int64(s.At) {
		err = errs.NotFound
	}
	return s, err
}

// lookupSnapshot looks up DIR/@snapshots/NAME, which is DIR at the snapshot's timestamp.
func (v *Viewer) lookupSnapshot(dir Node, name string) (Node, error) {
	s, err := v.history.listedSnapshot(v.ctx, dir.Ino, name)
	if err != nil {
		return Node{}, err
	}
	return v.history.snapshotNode(v.ctx, dir.Ino, s)
}

// listSnapshots lists the names in @snapshots.
func (h *History) listSnapshots(ctx index.Scope, dir Node) ([]Entry, error) {
	r, err := h.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return nil, err
	}
	var entries []Entry
	for _, s := range namespace.ListedSnapshots(r, h.root, dir.Ino) {
		switch n, err := h.snapshotNode(ctx, dir.Ino, s); state.KindOf(err) {
		case errs.OK:
			entries = append(entries, Entry{s.Name, n, namespace.Directory})
		case errs.NotFound: // it has just been removed
		default:
			return nil, err
		}
	}
	return entries, r.Err()
}

// CheckSnapshotTaker fails with errs.NotPermitted unless a user may take a snapshot of a directory. That is
// for root and its owner to do: in a directory like /tmp, one user could otherwise fill the history budgets
// of all others. The root of the filesystem goes by its write permission, which the kernel has checked.
func (h *History) CheckSnapshotTaker(ctx index.Scope, c *state.Credentials, dir ids.Ino) error {
	if dir == ids.RootIno {
		return nil
	}
	return h.checkOwner(ctx, c, dir)
}

// CheckSnapshotOwner applies the rule of a sticky directory, whatever the mode of dir: a snapshot is for
// root, its owner and the owner of dir to remove or rename. The owner of a subdirectory cannot change a
// protected snapshot.
func (h *History) CheckSnapshotOwner(ctx index.Scope, c *state.Credentials, dir ids.Ino, name string) error {
	switch s, err := h.listedSnapshot(ctx, dir, name); {
	case err != nil:
		return err
	case s.Dir != dir:
		return errs.New(errs.NotPermitted, "a mount of a subdirectory cannot change a snapshot of the whole filesystem")
	case c.Is(s.Attr.UID):
		return nil
	case dir != ids.RootIno && s.Attr.Protected() && !c.CapableOver(unix.CAP_FOWNER, s.Attr.UID, s.Attr.GID):
		return errs.New(errs.NotPermitted, "only root can change a snapshot that root has taken")
	}
	return h.checkOwner(ctx, c, dir)
}

// checkOwner fails with errs.NotPermitted unless a user owns a directory or has CAP_FOWNER for it.
func (h *History) checkOwner(ctx index.Scope, c *state.Credentials, dir ids.Ino) error {
	r, err := h.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	inode, err := namespace.Stat(r, dir)
	if err == nil && !c.Is(inode.UID) && !c.CapableOver(unix.CAP_FOWNER, inode.UID, inode.GID) {
		return errs.NotPermitted
	}
	return err
}
