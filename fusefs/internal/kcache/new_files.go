package kcache

import (
	"context"
	"sync"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// A remote subgroup reports changes only to keys that the mount has read (U28). Opening a file
// reads its inode and its attributes, but creating one does not. Most new files are closed at once,
// so the mount reads those keys later: when it needs them, or if the file is still open after
// invalidateDelay.

// newFiles is the queue of created files whose keys the mount has not read.
type newFiles struct {
	wake chan struct{}

	mu    sync.Mutex
	nodes []*Inode
}

// onCreated queues a new file if any of its keys are remote.
func (c *Cache) onCreated(n *Inode) {
	remoteData := vfs.IsRemote(c.store, c.store.DataShard(n.Ino))
	if !remoteData && !vfs.IsRemote(c.store, ids.Namespace) {
		return
	}
	n.mutableFile().remote.unread.Store(remoteData)
	c.newFiles.mu.Lock()
	c.newFiles.nodes = append(c.newFiles.nodes, n)
	c.newFiles.mu.Unlock()
	tasks.Poke(c.newFiles.wake)
}

// readNewFiles reads the keys of new files that stay open, until ctx ends.
func (c *Cache) readNewFiles(ctx context.Context) {
	vfs.RunBatched(ctx, c.newFiles.wake, invalidateDelay, 0, func(context.Context) {
		c.newFiles.mu.Lock()
		nodes := c.newFiles.nodes
		c.newFiles.nodes = nil
		c.newFiles.mu.Unlock()
		for _, n := range nodes {
			if c.ctx.Err() == nil && n.IsOpen() {
				go c.fs.CheckCreated(&n.File) // either group may be unavailable
				go c.readNewContents(c.ctx, n)
			}
		}
	})
}

// readNewContents reads a new file's attributes if the mount has not done so yet. Any earlier write
// may have come from another node.
func (c *Cache) readNewContents(ctx context.Context, n *Inode) {
	changes := &n.file().remote
	if !changes.unread.Load() {
		return
	}
	written, err := c.fs.Reads.Subscribe(ctx, n.Ino)
	if err != nil {
		return // the next read fails the same way
	}
	if written && n.IsOpen() {
		c.pages.markStale(n.Ino)
	}
	changes.unread.Store(false)
}
