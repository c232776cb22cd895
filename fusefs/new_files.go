package fusefs

import (
	"context"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A remote subgroup reports changes only to keys that the mount has read (U28). Opening a file
// reads its inode and its attributes, but creating one does not. Most new files are closed at once,
// so the mount reads those keys later: when it needs them, or if the file is still open after
// invalidateDelay.

// newFiles is the queue of created files whose keys the mount has not read.
type newFiles struct {
	wake chan struct{}

	mu    sync.Mutex
	nodes []*node
}

// onCreated prepares the handle of a new file with attributes a, in a Store that is not Local.
func (f *filesystem) onCreated(ctx context.Context, h *handle, a *fuse.Attr) {
	n, names := h.n, f.attrLeases.epoch().namespaceOps
	inode := namespace.Inode{UID: a.Uid, Quota: ids.Quota(n.quota.Load())}
	f.precheckRules(ctx, h, f.ruleChanges.Load(), &inode)
	remoteNames, remoteData := vfs.IsRemote(f.store, ids.Namespace), vfs.IsRemote(f.store, f.store.DataShard(n.ino))
	if !remoteNames && !remoteData {
		return
	}
	if remoteNames && a.Mode&(namespace.ModeSetuid|namespace.ModeSetgid) == 0 {
		n.mutableFile().unprivilegedAt.Store(names + 1)
	}
	n.mutableFile().remote.unread.Store(remoteData)
	f.newFiles.mu.Lock()
	f.newFiles.nodes = append(f.newFiles.nodes, n)
	f.newFiles.mu.Unlock()
	vfs.Poke(f.newFiles.wake)
}

// readNewFiles reads the keys of new files that stay open, until ctx ends.
func (f *filesystem) readNewFiles(ctx context.Context) {
	vfs.RunBatched(ctx, f.newFiles.wake, invalidateDelay, 0, func(context.Context) {
		f.newFiles.mu.Lock()
		nodes := f.newFiles.nodes
		f.newFiles.nodes = nil
		f.newFiles.mu.Unlock()
		for _, n := range nodes {
			if f.ctx.Err() == nil && f.nodes.isOpen(n) {
				go f.checkNewInode(n) // either group may be unavailable
				go f.readNewContents(f.ctx, n)
			}
		}
	})
}

// checkNewInode reads a new file's inode, and makes its handles check it again if it has changed.
func (f *filesystem) checkNewInode(n *node) {
	inode, err := namespace.Stat(f.store.Applied(ids.Namespace), n.ino)
	if err != nil || inode.Ctime != inode.Btime || uint64(inode.Quota) != n.quota.Load() {
		n.mutableFile().unprivilegedAt.Store(0)
		f.ruleChanges.Add(1)
	}
}

// readNewContents reads a new file's attributes if the mount has not done so yet. Any earlier write
// may have come from another node.
func (f *filesystem) readNewContents(ctx context.Context, n *node) {
	c := &n.file().remote
	if !c.unread.Load() {
		return
	}
	written, err := f.reads.subscribe(ctx, n.ino)
	if err != nil {
		return // the next read fails the same way
	}
	if written && f.nodes.isOpen(n) {
		f.pages.markStale(n.ino)
	}
	c.unread.Store(false)
}

// subscribe makes a remote shard report all later changes to a file. It reports whether the file
// has ever been changed.
func (sr *stateReader) subscribe(ctx context.Context, ino ids.Ino) (written bool, err error) {
	sub := sr.store.DataShard(ino)
	return vfs.Fetch(ctx, sr.store, sub, func(context.Context) (bool, error) {
		_, ok := contents.Stat(sr.store.Applied(sub), ino)
		return ok, nil
	})
}
