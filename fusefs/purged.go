package fusefs

import (
	"context"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/hlc"
)

// checkPurged fails with errs.Stale if IsPurged holds for a node.
func (sr *stateReader) checkPurged(n *node) error {
	at := n.at
	if n.live() {
		at = hlc.Latest
	}
	if sr.IsPurged(n.ino, at) {
		return vfs.ErrPurged
	}
	return nil
}

// watchPurges calls dropPurgedPages at its start and whenever purges may have been applied, until
// ctx ends.
func (f *filesystem) watchPurges(ctx context.Context) {
	for ctx.Err() == nil {
		f.dropPurgedPages(ctx)
		select {
		case <-ctx.Done():
		case <-f.purged:
		}
	}
}

// dropPurgedPages removes the open files that are purged from the kernel's page cache. The others
// cannot be opened again.
func (f *filesystem) dropPurgedPages(ctx context.Context) {
	purged, _ := vfs.FetchAny(ctx, f.store, func() (purged []*node) {
		for _, n := range f.handles.files() {
			if f.reads.checkPurged(n) != nil {
				purged = append(purged, n)
			}
		}
		return purged
	})
	for _, n := range purged {
		if err := f.invalidateNode(n.id); err != nil && f.ctx.Err() == nil {
			f.log.Warn("page cache invalidation failed", "inode", n.ino, "error", err)
		}
	}
}
