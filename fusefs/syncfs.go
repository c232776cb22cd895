package fusefs

import (
	"context"
	"errors"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
)

var errSyncTimeout = errs.New(errs.IO, "the cluster is unavailable, so the last changes are not durable yet")

// syncFilesystem is syncfs(2), and the part of sync(2) for this mount. It is an fsync(2) of the root that also
// covers the writes to open files.
//
// Unlike other calls, it gives up during an outage. Programs call sync(2) that have nothing to do with this
// mount, and so does a machine that shuts down. The changes stay pending then.
func (f *filesystem) syncFilesystem(h *fuse.InHeader) (code fuse.Status) {
	if f.cache.PagesOut(h.Pid) {
		return fuse.OK
	}
	f.conn.Detach(h.Unique)
	limited, stop := context.WithCancelCause(f.ctx)
	defer stop(nil)
	go state.WatchCaller(limited, nil, vfs.SyncTimeoutCheck(f.store), func() { stop(errSyncTimeout) })
	signal := make(chan struct{})
	close(signal) // only after a signal do the waits of a caller end with its mount's context
	ctx := f.callerWithin(limited, signal, h)
	defer func() {
		f.end(ctx, &code)
		if code == fuse.EINTR && errors.Is(context.Cause(limited), errSyncTimeout) {
			code = f.toStatus("syncfs", errSyncTimeout)
		}
	}()

	// Ask now, while the thread is sure to be in its call.
	discardsResult := proc.SyscallOf(h.Pid).DiscardsSyncResult()
	err := f.cache.PageOutForSync(ctx)
	if err == nil {
		err = f.fs.SyncAll(ctx)
	}
	if err != nil || discardsResult { // an error that is reported once must reach a program
		return f.toStatus("syncfs", err)
	}
	return f.toStatus("syncfs", f.fs.CheckDir(ctx, f.cfg.Root))
}
