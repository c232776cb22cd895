package fusefs

import (
	"context"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

var errPurged = errs.New(errs.Stale, "its contents were erased by dfs purge")

// isPurged reports whether the contents of a file at a timestamp are purged. Callers check after
// reading, and after history.checkRetained, which brings the namespace up to date.
func (sr *stateReader) isPurged(ino ids.Ino, at hlc.Timestamp) bool {
	return namespace.Purged(sr.store.Applied(ids.Namespace), ino, at)
}

// checkPurged fails with errs.Stale if isPurged holds for a node.
func (sr *stateReader) checkPurged(n *node) error {
	at := n.at
	if n.live() {
		at = hlc.Latest
	}
	if sr.isPurged(n.ino, at) {
		return errPurged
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
	purged, _ := fetchAny(ctx, f.store, func() (purged []*node) {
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
