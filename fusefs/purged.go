package fusefs

import (
	"cmp"
	"context"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/hlc"
)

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
	purged, _ := vfs.FetchAny(ctx, func() (purged []*node) {
		for _, n := range f.handles.files() {
			if f.reads.IsPurged(n.Ino, cmp.Or(n.file().At, hlc.Latest)) {
				purged = append(purged, n)
			}
		}
		return purged
	})
	for _, n := range purged {
		if err := f.conn.InvalidatePages(uint64(n.id), 0, 0); err != nil && f.ctx.Err() == nil {
			f.log.Warn("page cache invalidation failed", "inode", n.Ino, "error", err)
		}
	}
}
