package fusefs

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
)

// purgeWatcher keeps the kernel from serving contents that dfs purge has erased.
type purgeWatcher struct {
	ctx     context.Context // ends with the mount
	reads   *vfs.FileReader
	handles *handleTable
	kernel  kcache.Kernel
	log     *slog.Logger
	wake    chan struct{} // signals that a purge may have been applied
}

// run calls dropPages at its start and whenever purges may have been applied, until ctx ends.
func (w *purgeWatcher) run(ctx context.Context) {
	for ctx.Err() == nil {
		w.dropPages(ctx)
		select {
		case <-ctx.Done():
		case <-w.wake:
		}
	}
}

// dropPages removes the open files that are purged from the kernel's page cache. The others
// cannot be opened again.
func (w *purgeWatcher) dropPages(ctx context.Context) {
	purged, err := index.ReadValue(ctx, func(ctx index.Scope) (purged []*node) {
		for _, n := range w.handles.files() {
			if w.reads.IsPurged(ctx, n.Ino, cmp.Or(n.file().At, hlc.Latest)) {
				purged = append(purged, n)
			}
		}
		return purged
	})
	if err != nil && ctx.Err() == nil {
		time.AfterFunc(state.DownAfter, func() { tasks.Poke(w.wake) })
	}
	for _, n := range purged {
		if err := w.kernel.InvalidatePages(uint64(n.id), 0, 0); err != nil && w.ctx.Err() == nil {
			w.log.Warn("page cache invalidation failed", "inode", n.Ino, "error", err)
		}
	}
}
