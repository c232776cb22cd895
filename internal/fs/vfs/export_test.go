package vfs

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
)

// The tests that need a Store are in package vfs_test, because vfstest imports this package.

const (
	MaxCoalescedWrite = maxCoalescedWrite
	MaxBatchParts     = maxBatchParts
)

// IsBatching reports whether there are writes that have not been submitted.
func (fs *FS) IsBatching() bool { return fs.coalescer.batch.Load() != nil }

// IsReleased reports whether an orphan can no longer be opened.
func (fs *FS) IsReleased(ino ids.Ino) bool {
	return !fs.files.orphans.MayOpen(index.NewScope(fs.ctx), ino)
}

// LastTicket returns the ticket of the latest wait for a lock.
func (fs *FS) LastTicket() uint64 { return fs.locks.tickets.Load() }

// LocksChanged returns a channel that is closed when the waiters for locks are next woken.
func (fs *FS) LocksChanged() <-chan struct{} { return fs.locks.changed() }

// Opens returns the number of users of a file.
func (f *File) Opens() int32 { return f.opens.Load() }

// AdmitWrite calls submit if a file's quota has room for more bytes.
func (fs *FS) AdmitWrite(ctx context.Context, f *File, bytes int64, submit func() error) error {
	return fs.quotas.checkQuota(index.NewScope(ctx), f, bytes, 0, 0, submit)
}

// AwaitReclaim waits until fits returns true, or no removed file is charged to the quota of f.
func (fs *FS) AwaitReclaim(ctx context.Context, f *File, fits func() bool) (bool, error) {
	return fs.quotas.awaitReclaim(index.NewScope(ctx), f.quota(), fits)
}

// Mutexes returns the mutexes that are held while waiting for the Store, by what they guard.
func (fs *FS) Mutexes(f *File) map[string]*Mutex {
	return map[string]*Mutex{
		"batch": &fs.coalescer.mu, "closes": &fs.closes.flushMu, "atimes": &fs.atimes.flushMu,
		"locks": &f.mutableState().lockOwners.releaseMu,
	}
}

// FlushAtimes submits the pending access times, and waits for them.
func (fs *FS) FlushAtimes(ctx context.Context) { fs.atimes.flush(ctx) }

// ReapAndPrune does a whole round of the reaper, with the garbage of all local shards.
func (fs *FS) ReapAndPrune(ctx context.Context) {
	fs.reaper.pruneLocalShards()
	fs.reaper.runRound(AsBackground(ctx))
}
