package kcache

import (
	"context"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// OnAcknowledge must be called from vfs.Events.OnAcknowledge, after vfs.FS.OnAcknowledge. It revokes the
// warranties that conflict with an operation.
func (c *Cache) OnAcknowledge(sub ids.Subgroup, op []byte) {
	c.warranties.onAcknowledge(sub, op)
	if sub != ids.Namespace {
		return
	}
	// Another mount is getting the right to buffer writes in these directories. Its writes will
	// return before this node acknowledges them, so the acknowledgement would come too late to
	// revoke the cached sizes.
	if dirs := namespace.BufferedDirs(op); len(dirs) > 0 {
		c.ExpireAttrsIn(dirs)
	}
}

// OnQueued implements vfs.Kernel.
func (c *Cache) OnQueued(thread uint32, sub ids.Subgroup, op []byte) {
	c.warranties.onQueued(sub, op, thread, c.nodes)
}

// OnApply must be called from vfs.Events.OnApply, after vfs.FS.OnApply.
func (c *Cache) OnApply(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	if op == nil {
		c.onMissedOps(sub)
		return
	}
	c.twins.onApply(sub, op)
	if origin != c.store.Self() { // the kernel has updated its caches for its own requests
		c.follower.onApply(sub, op)
		if sub != ids.Namespace {
			c.onDataOp(at, op)
		}
	} else if sub != ids.Namespace {
		c.pages.recordOwnChange(at, op)
	}
}

// Bypassed schedules the invalidations for an operation that this mount has made without a request
// of the kernel, such as a step of dfs restore. Nothing else would tell the kernel: a mount does
// not recall its own leases, and OnApply ignores the mount's own operations.
func (c *Cache) Bypassed(sub ids.Subgroup, at hlc.Timestamp, op []byte) {
	if sub != ids.Namespace {
		c.onDataOp(at, op)
	}
	if c.cfg.TTL == 0 {
		return
	}
	changes, _ := footprintOf(sub, op)
	for ino := range changes.Changed() { // attrWarranties does not know what was cached for ImplicitTTL
		for _, id := range c.nodes.IDs(ino) {
			if !c.cfg.Kernel.InvalidateAttr(id) {
				c.pages.markStale(ino) // the kernel may be just adding the inode
			}
		}
	}
	for i, name := range slices.Concat(changes.Added, changes.Removed) {
		if c.nodes.Inode(name.Dir) != nil { // a renamed directory keeps what is below it
			c.names.invalidate(name, staleName{removed: i >= len(changes.Added) && !namespace.IsRename(op)})
		}
	}
}

// Renamed must be called before the reply to a RENAME, with each name to which the rename moves an
// inode. The kernel carries the term of the old name over to the new name. The mount may have no
// lease on the new directory, and would then not hear if another mount removed that name. So
// Renamed invalidates the new name.
func (c *Cache) Renamed(to Name) {
	if c.cfg.TTL > 0 && !c.cfg.Standalone {
		// The invalidation waits for the directory's lock, which the kernel holds until it has
		// moved the name.
		c.names.invalidate(to, staleName{})
	}
}

func (c *Cache) onDataOp(at hlc.Timestamp, encoded []byte) {
	op, err := contents.Decode(encoded)
	if err != nil {
		return
	}
	if n := c.nodes.Inode(op.Footprint().Written); n != nil {
		_, truncated := op.(contents.Truncate)
		c.pages.recordRemoteChange(n, at, truncated)
		c.pageOut.markShared(n)
		c.pages.markStaleAt(n.Ino, at)
	}
}

// onMissedOps discards what the kernel has from a subgroup whose operations the mount may have
// missed, for example while it changed gateways (U28).
func (c *Cache) onMissedOps(sub ids.Subgroup) {
	if c.cfg.TTL > 0 { // if the subgroup has moved away, nothing else would end a long term
		c.warranties.onAcknowledge(sub, nil)
	}
	if sub == ids.Namespace {
		tasks.Poke(c.follower.missed)
		return
	}
	for _, n := range c.nodes.OpenFiles() { // the next open revalidates the other files
		if c.store.DataShard(n.Ino) == sub {
			c.pages.recordMissedChanges(n)
			c.pageOut.markShared(n)
			c.pages.markStale(n.Ino)
		}
	}
}

// FlushNames sends the scheduled invalidations of names now. It may wait for any
// operation in their directories.
func (c *Cache) FlushNames() { c.names.flush(c.ctx) }

// MarkStale schedules the invalidation of a live file's pages.
func (c *Cache) MarkStale(ino ids.Ino) { c.pages.markStale(ino) }

// ExpireAttrs makes the kernel fetch a file's attributes again before it reads cached pages.
// Without Config.TTL that is unnecessary, because attrWarranties revokes every term in time.
func (c *Cache) ExpireAttrs(f *vfs.File) {
	if c.cfg.TTL > 0 {
		c.cfg.Kernel.InvalidateAttr(f.Node)
	}
}

// Revalidate is called when the mount grants a lock. It returns once all mappings show what the
// previous holder has submitted (U24). It covers every open file, because a program may guard a
// mapped file with a separate lock file.
//
// If a file's group is down, the mount cannot learn whether the file has changed. The lock must not
// wait for that group, so Revalidate drops the file's pages, and the next page fault waits instead.
func (c *Cache) Revalidate(ctx context.Context, locked *vfs.File) {
	state.WillWait(ctx)
	files := c.nodes.OpenFiles()
	var subs []ids.Subgroup
	for _, n := range files {
		c.subscribeCreated(n, false) // the previous holder may have written while this mount had no rights
		// The file's writes have been applied before the lock. A read of any subgroup in that group
		// waits until OnApply has reported them.
		if c.isColocated(n) {
			subs = append(subs, ids.Namespace)
		} else {
			subs = append(subs, c.store.DataShard(n.Ino))
		}
	}
	slices.Sort(subs)
	down, err := c.fs.Reads.CatchUp(ctx, slices.Compact(subs))
	if err != nil {
		return // the next read reports the error
	}
	for _, n := range files {
		_, stale := c.pages.findMark(n.Ino)
		stale = stale || n.SizeMayBeStale() || n.needsNarrowing()
		if slices.Contains(down, c.store.DataShard(n.Ino)) ||
			(stale || &n.File == locked && c.pages.isStale(n)) && !c.unlessDown(ctx, n, c.pages.refresh) {
			c.pages.dropDuringOutage(ctx, n)
		}
	}
}

// unlessDown calls do, and reports whether do returned before the file's group went down. do may
// block in the kernel, on a page whose READ is waiting for that group.
func (c *Cache) unlessDown(ctx context.Context, n *Inode, do func(context.Context, *Inode)) bool {
	sub := c.store.DataShard(n.Ino)
	return state.UnlessDown(ctx, c.store, sub, func(s index.Scope) error {
		if c.store.Colocated(sub) || c.store.CanReadLatest(sub) {
			do(s, n)
			return nil
		}
		running, abandon := context.WithCancel(c.ctx)
		defer abandon()
		return awaitKernel(s, func() { do(running, n) })
	}) == nil
}

// awaitKernel makes a call that the kernel may block, and waits until the call returns or the
// calling program is killed. In the second case the call goes on in the background.
func awaitKernel(ctx context.Context, call func()) error {
	done := make(chan struct{})
	go func() {
		defer close(done)
		call()
	}()
	return state.WaitKillable(ctx, func(ctx context.Context) error {
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for the kernel")
		}
	})
}
