package vfs

import (
	"context"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
)

// SyncAll waits until every call that has returned on this mount is durable on every replica, or has failed.
// CheckDir of the root then says whether a write has failed.
func (fs *FS) SyncAll(ctx context.Context) error {
	if err := fs.Sync(ctx, ids.Namespace); err != nil {
		return err
	}
	for _, f := range fs.files.files() {
		if err := fs.announcePageOut(ctx, f); err != nil {
			return err
		}
	}
	return nil
}

// SyncTimeout is how long a sync of the whole filesystem waits during an outage. It exceeds a view change.
const SyncTimeout = 10 * time.Second

// SyncTimeoutCheck returns a function to poll during a sync of the whole filesystem. It reports whether the
// sync has spent SyncTimeout in an outage, or the namespace has been down for that long. The second rule
// keeps a machine with a hundred mounts from waiting for each in turn.
func SyncTimeoutCheck(store Store) func() bool {
	since := time.Now()
	return func() bool {
		if !state.HasOutage(store) {
			since = time.Now()
		}
		outage, _ := store.Outage(ids.Namespace)
		return max(outage, time.Since(since)) >= SyncTimeout
	}
}
