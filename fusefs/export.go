package fusefs

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// This file implements FUSE_EXPORT_SUPPORT, for name_to_handle_at(2) and NFS. A file handle
// contains a node ID. If the kernel has evicted the node, it looks up "." in it; to reconnect a
// directory, it looks up ".." and lists the parent. The IDs of live inodes are the same on every
// node and across restarts, and are never reused. Historical IDs are valid only on this mount and
// while the kernel references them.

// lookupSelf looks up ".". The ID must belong to a known node or to a linked live inode.
func (f *filesystem) lookupSelf(ctx *vfs.Caller, id uint64, out *fuse.EntryOut) error {
	n := f.nodes.find(id)
	if n != nil && !n.live() {
		return f.historicalEntry(ctx, f.history.Viewer(ctx), n.Node, out)
	}
	r, err := f.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	ino := nodeID(id).liveIno()
	if n != nil {
		ino = n.Ino
	}
	inode, err := namespace.Stat(r, ino)
	if err != nil {
		return err
	}
	// An unlinked inode is reachable only through existing references, and only directories have
	// more than one ID.
	if n == nil && (inode.Nlink == 0 || ino == f.cfg.Root || nodeID(ino) != nodeID(id) && !inode.IsDir()) {
		return errs.New(errs.Stale, "stale file handle for node %d", id)
	}
	if n == nil && inode.IsDir() {
		if err := f.checkInside(r, ino); err != nil {
			return err
		}
	}
	return f.readEntry(ctx, f.nodes.refID(id), &inode, out)
}

// lookupParent looks up ".." in a live directory. It may return any of the parent's node IDs.
func (f *filesystem) lookupParent(ctx *vfs.Caller, id uint64, out *fuse.EntryOut) error {
	n, err := f.node(id)
	if err != nil {
		return err
	}
	if !n.live() {
		return errs.New(errs.Stale, "stale file handle for a historical directory")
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
	} else if err := f.checkInside(r, parent); err != nil {
		return err
	}
	inode, err := namespace.Stat(r, parent)
	if err != nil {
		return err
	}
	return f.readEntry(ctx, f.nodes.ref(history.Node{Ino: parent}), &inode, out)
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

// generation returns the generation number of historical node IDs, whose meaning differs between
// nodes and mounts. File handles include it, so an old handle is stale rather than wrong.
func (f *filesystem) generation() uint64 {
	node, incarnation := f.store.Self(), f.store.Incarnation()
	return uint64(crc32.ChecksumIEEE(binary.BigEndian.AppendUint64(nil, uint64(node)<<32|uint64(incarnation))))
}
