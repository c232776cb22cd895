package vfs

import (
	"context"

	"dfs/internal/fs/state"
)

// The tests that need a Store are in package vfs_test, because vfstest imports this package.

const (
	MaxCoalescedWrite = maxCoalescedWrite
	MaxBatchParts     = maxBatchParts
)

// IsBatching reports whether there are writes that have not been submitted.
func (fs *FS) IsBatching() bool { return fs.coalescer.batch.Load() != nil }

// Mutexes returns the mutexes that are held while waiting for the Store, by what they guard.
func (fs *FS) Mutexes() map[string]*state.Mutex {
	return map[string]*state.Mutex{
		"batch": &fs.coalescer.mu, "closes": &fs.closes.flushMu, "atimes": &fs.Atimes.flushMu,
	}
}

// FlushAtimes submits the pending access times, and waits for them.
func (fs *FS) FlushAtimes(ctx context.Context) { fs.Atimes.flush(ctx) }
