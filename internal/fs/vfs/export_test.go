package vfs

import (
	"context"

	"dfs/internal/fs/state"
)

// The tests that need a Store are in package vfs_test, because vfstest imports this package.

// AtimeMutex returns the mutex that is held while access times wait for the Store.
func (fs *FS) AtimeMutex() *state.Mutex { return &fs.Atimes.flushMu }

// FlushAtimes submits the pending access times, and waits for them.
func (fs *FS) FlushAtimes(ctx context.Context) { fs.Atimes.update(ctx) }
