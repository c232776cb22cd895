package fusefs

import (
	"context"
	"encoding/binary"
	"hash/crc32"
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// This file implements FUSE_EXPORT_SUPPORT, for name_to_handle_at(2) and NFS. A file handle
// contains a node ID. If the kernel has evicted the node, it looks up "." in it; to reconnect a
// directory, it looks up ".." and lists the parent. The IDs of live inodes are the same on every
// node and across restarts, and birthHash guards against a reused number. The same holds in
// snapshots. Other historical IDs are valid only on this mount and while the kernel references them.
// orphan.go has the exceptions after a crash.

// lookupHandle resolves a file handle for which the kernel has no inode.
//
// The kernel would give a file a dentry without a name, and such a dentry never passes a revalidation. But overlayfs
// finds the lower file of each changed file by a handle, and revalidates that dentry at every use. The changed file
// would fail with ESTALE from its second use on. The kernel prefers a dentry that it has, so the mount looks up the
// file by its path before it answers. The kernel finds the path of a directory by itself.
func (f *filesystem) lookupHandle(ctx *state.Caller, id uint64, out *fuse.EntryOut) error {
	if err := f.lookupSelf(ctx, id, out); err != nil || out.IsDir() {
		return err
	}
	key := f.nodes.find(out.NodeId).Node
	// The handle is valid even if the file has no path.
	_ = state.WaitKillable(ctx, func(ctx context.Context) error {
		path, err := index.ReadValue(ctx, func(ctx index.Scope) []string { return f.pathOf(ctx, key) })
		if err != nil || path == nil {
			return err
		}
		return f.cache.Visit(ctx, path)
	})
	return nil
}

// pathOf returns the names that lead from the root of the mount to a live file or to a file in a snapshot, or nil.
func (f *filesystem) pathOf(ctx index.Scope, key history.Node) (path []string) {
	r := f.store.Applied(ctx, ids.Namespace)
	if key.Kind == history.Live {
		namespace.Links(r, key.Ino, func(dir ids.Ino, name string) bool {
			path = f.pathBelow(r, dir, name)
			return path == nil
		})
		return path
	}
	if _, lasting := key.Fingerprint(); !lasting {
		return nil
	}
	for key.Kind != history.Live {
		parent, name, err := f.history.Above(ctx, key)
		if err != nil || name == "" {
			return nil
		}
		path = slices.Insert(path, 0, name)
		key = parent
	}
	return f.pathBelow(r, key.Ino, path...)
}

// pathBelow puts the path of a live directory before names. It returns nil if the directory is outside the mount.
func (f *filesystem) pathBelow(r index.Reader, dir ids.Ino, names ...string) (path []string) {
	steps, err := namespace.Path(r, f.cfg.Root, dir)
	if err != nil {
		return nil
	}
	for _, step := range steps[1:] {
		path = append(path, step.Name)
	}
	return append(path, names...)
}

// lookupSelf looks up ".". The ID must belong to a known node, a node in a snapshot or a linked live inode.
func (f *filesystem) lookupSelf(ctx *state.Caller, id uint64, out *fuse.EntryOut) error {
	n := f.nodes.find(id)
	if n != nil && !n.live() {
		return f.historicalEntry(ctx, f.history.Viewer(ctx), nil, n.Node, out)
	}
	if id := nodeID(id); id.isLasting() {
		state.WillWait(ctx)
		v := f.history.Viewer(ctx)
		key, err := id.recall(v)
		if err != nil {
			return err
		}
		return f.historicalEntry(ctx, v, nil, key, out)
	}
	ino := nodeID(id).liveIno()
	if n != nil {
		ino = n.Ino
	}
	r, err := f.reads.LatestFor(ctx, ino)
	if err != nil {
		return err
	}
	inode, err := namespace.Stat(r, ino)
	if err != nil {
		return err
	}
	switch {
	case n != nil:
		n = f.nodes.refID(id)
	case inode.Nlink == 0 || ino == f.cfg.Root: // an unlinked inode is reachable only through existing references
	case inode.IsDir() && !nodeID(id).leadsTo(&inode):
	case inode.IsDir():
		if err := f.checkInside(r, ino); err != nil {
			return err
		}
		n = f.nodes.refID(id)
	default:
		n = f.nodes.refFile(nodeID(id))
	}
	if n == nil {
		return errs.New(errs.Stale, "stale file handle for node %d", id)
	}
	return f.readEntry(ctx, n, &inode, out)
}

// lookupParent looks up "..". It may return any of the parent's node IDs.
func (f *filesystem) lookupParent(ctx *state.Caller, id uint64, out *fuse.EntryOut) error {
	n, err := f.node(id)
	if err != nil {
		return err
	}
	if !n.live() {
		return f.lookupHistoricalParent(ctx, n, out)
	}
	r, err := f.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	parent, err := namespace.Parent(r, n.Ino)
	if err != nil {
		return err
	}
	if n.id == rootID {
		parent = n.Ino
	}
	return f.parentEntry(ctx, parent, out)
}

// parentEntry fills the reply for a live directory that the kernel has reached from below.
func (f *filesystem) parentEntry(ctx *state.Caller, parent ids.Ino, out *fuse.EntryOut) error {
	r, err := f.reads.LatestFor(ctx, parent)
	if err != nil {
		return err
	}
	if err := f.checkInside(r, parent); err != nil {
		return err
	}
	inode, err := namespace.Stat(r, parent)
	if err != nil {
		return err
	}
	return f.readEntry(ctx, f.nodes.refDir(parent, &inode, kcache.Dentry{}), &inode, out)
}

// lookupHistoricalParent is lookupParent for a directory that is not live.
func (f *filesystem) lookupHistoricalParent(ctx *state.Caller, n *node, out *fuse.EntryOut) error {
	if !n.id.isLasting() {
		return errs.New(errs.Stale, "stale file handle for a historical directory")
	}
	parent, name, err := f.history.Above(ctx, n.Node)
	if err != nil {
		return err
	}
	v := f.history.Viewer(ctx)
	if parent.Kind != history.Live {
		return f.historicalEntry(ctx, v, nil, parent, out)
	}
	f.nodes.noteUnlisted(n, kcache.Name{Dir: parent.Ino, Name: name})
	return f.parentEntry(ctx, parent.Ino, out)
}

// isNameSearch reports whether a directory is opened by the kernel, to find the name of a subdirectory that it
// reconnects. Applications and the NFS server's own listings have O_DIRECTORY or O_LARGEFILE.
func isNameSearch(flags uint32) bool { return flags == 0 }

// withUnlisted adds names such as @snapshots to a listing for which isNameSearch holds.
func (f *filesystem) withUnlisted(ctx index.Scope, dir *node, l *listing) *listing {
	unlisted := f.nodes.unlistedIn(dir.Ino)
	if len(unlisted) == 0 {
		return l
	}
	l = &listing{entries: slices.Clone(l.after(0))}
	for _, e := range unlisted {
		l.add(e.Name, f.history.InoOf(ctx, e.Node), e.Type)
	}
	l.sort()
	return l
}

// checkInside fails with errs.Stale unless a directory is the mount's root or lies below it (U29).
func (f *filesystem) checkInside(r index.Reader, dir ids.Ino) error {
	if f.cfg.Root == ids.RootIno {
		return nil
	}
	if _, err := namespace.Path(r, f.nodes.root, dir); err != nil {
		return errs.New(errs.Stale, "directory %d is outside the mount", dir)
	}
	return r.Err()
}

// fileGeneration returns the generation number of a live inode that is not a directory. The kernel puts the number into
// file handles, and refuses a handle with another number.
//
// A node keeps its first number, or the kernel would fail all calls on the open file. That matters if the birth
// time is corrected; see birthHash.
func (n *node) fileGeneration(inode *namespace.Inode) uint64 {
	if n.cached.Generation.Load() == 0 {
		n.cached.Generation.CompareAndSwap(0, uint32(birthHash(inode))|1)
	}
	return uint64(n.cached.Generation.Load())
}

// generation returns the generation number of a node that is not live. File handles include it, so an old
// handle is stale rather than wrong. For a lasting ID, it has more of the fingerprint. The meaning of other IDs
// differs between nodes and mounts.
func (f *filesystem) generation(n *node) uint64 {
	if n.id.isLasting() {
		hash, _ := n.Fingerprint()
		return hash >> 32
	}
	node := f.store.Self()
	incarnation := f.store.Incarnation()
	return uint64(crc32.ChecksumIEEE(binary.BigEndian.AppendUint64(nil, uint64(node)<<32|uint64(incarnation))))
}
