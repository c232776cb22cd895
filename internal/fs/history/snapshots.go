package history

import (
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// snapshotTime returns the timestamp of a named snapshot.
func (h *History) snapshotTime(ctx index.Scope, name string) (hlc.Timestamp, error) {
	r, err := h.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return 0, err
	}
	return namespace.FindSnapshot(r, name)
}

// rootExisted reports whether the mount's root existed at the timestamp of a snapshot.
func (h *History) rootExisted(ctx index.Scope, at hlc.Timestamp) bool {
	if h.root == ids.RootIno {
		return true
	}
	root, err := namespace.Stat(h.store.Applied(ctx, ids.Namespace), h.root)
	return err == nil && root.Btime <= int64(at)
}

func snapshotNode(dir Node, name string, at hlc.Timestamp) Node {
	tree := Tree{LiveDir: dir.Ino, Route: snapshotsName + "/" + name, Top: dir.Ino, Snapshot: name}
	return tree.node(at, 0, "")
}

// ApplySnapshotAttr makes @snapshots/NAME look like the directory that mkdir(2) asked for: it has
// that owner and mode, the time of the call, and no ACL. The root's own permissions still apply to
// the contents (Viewer.Authorize).
func (h *History) ApplySnapshotAttr(ctx index.Scope, n Node, root *namespace.Inode) {
	if !n.IsSnapshotDir() {
		return
	}
	at, attr, err := namespace.StatSnapshot(h.store.Applied(ctx, ids.Namespace), n.Tree.Value().Snapshot)
	if err == nil && at == n.At && attr.Mode != 0 {
		root.Mode, root.UID, root.GID = attr.Mode, attr.UID, attr.GID
	}
	root.Atime, root.Mtime, root.Ctime, root.Btime = int64(n.At), int64(n.At), int64(n.At), int64(n.At)
}

// CheckSnapshotName refuses a name that @t= would read as a time.
func (h *History) CheckSnapshotName(name string) error {
	if p, _, _ := parseTimeTravelName(timePrefix+name, h.zone); p.anchored || h.isSpec(name) {
		return errs.New(errs.Invalid, "%q cannot be a snapshot's name: @t=%s is a time", name, name)
	}
	return nil
}

// lookupSnapshot looks up @snapshots/NAME, the root at the snapshot's timestamp.
func (v *Viewer) lookupSnapshot(dir Node, name string) (Node, error) {
	at, err := v.history.snapshotTime(v.ctx, name)
	if err != nil {
		return Node{}, err
	}
	if !v.history.rootExisted(v.ctx, at) {
		return Node{}, errs.NotFound
	}
	return snapshotNode(dir, name, at), nil
}

// listSnapshots lists the names in @snapshots.
func (h *History) listSnapshots(ctx index.Scope, dir Node) (Listing, error) {
	r, err := h.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return nil, err
	}
	return func(ctx index.Scope, after string, fn func(Entry) bool) {
		namespace.Snapshots(index.Bind(ctx, r), after, func(name string, at hlc.Timestamp) bool {
			return !h.rootExisted(ctx, at) || fn(Entry{name, snapshotNode(dir, name, at), namespace.Directory})
		})
	}, nil
}

// CheckSnapshotOwner applies the rule of a sticky directory, whatever the mode of the root: a
// snapshot is for root, its owner and the owner of the root to remove or rename. ids.UnknownUID is
// none of them.
func (h *History) CheckSnapshotOwner(ctx index.Scope, uid uint32, name string) error {
	r, err := h.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	_, attr, err := namespace.StatSnapshot(r, name)
	if err != nil || uid == 0 {
		return err
	}
	root, err := namespace.Stat(r, ids.RootIno)
	if err == nil && (uid == ids.UnknownUID || uid != attr.UID && uid != root.UID) {
		return errs.NotPermitted
	}
	return err
}
