package vfs

import (
	"context"
	"maps"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// SyncAll waits until every call that has returned on this mount is durable on every replica, or has failed.
// TakeWriteError then says whether a write has failed.
func (fs *FS) SyncAll(ctx context.Context) error {
	if err := fs.coalescer.flush(ctx); err != nil {
		return err
	}
	if err := fs.Sync(ctx, ids.Namespace); err != nil {
		return err
	}
	for _, f := range fs.files.files() { // Release has collected the results for the other files
		if err := f.state().writes.drain(ctx); err != nil {
			return err
		}
		if err := fs.announceWriteback(ctx, f); err != nil {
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
		if !HasOutage(store) {
			since = time.Now()
		}
		outage, _ := store.Outage(ids.Namespace)
		return max(outage, time.Since(since)) >= SyncTimeout
	}
}

// FailedWrites has the errors of writes that failed after they had returned, until syncfs(2) reports them.
//
// As on a local filesystem, the next syncfs reports an error even if close(2) has. But a call of another user
// does not use the error up for the user who wrote.
type FailedWrites struct {
	Next   errs.Kind            // for the next caller, or errs.OK
	ByUser map[uint32]errs.Kind // for the next caller with each user ID
}

// failureLog is the FailedWrites of a mount.
type failureLog struct {
	mu         sync.Mutex
	unreported FailedWrites
}

// add records the failure of a user's write. It does nothing if l is nil.
func (l *failureLog) add(uid uint32, k errs.Kind) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unreported.ByUser == nil {
		l.unreported.ByUser = map[uint32]errs.Kind{}
	}
	l.unreported.Next = k
	l.unreported.ByUser[uid] = k
}

func (l *failureLog) save() FailedWrites {
	l.mu.Lock()
	defer l.mu.Unlock()
	return FailedWrites{Next: l.unreported.Next, ByUser: maps.Clone(l.unreported.ByUser)}
}

// TakeWriteError returns the error that FailedWrites has for the caller, once.
func (fs *FS) TakeWriteError(ctx *Caller) error {
	uid := ctx.Author().UID
	l := &fs.failures
	l.mu.Lock()
	defer l.mu.Unlock()
	k, wrote := l.unreported.ByUser[uid]
	if !wrote {
		k = l.unreported.Next
	}
	l.unreported.Next = errs.OK
	delete(l.unreported.ByUser, uid)
	if k == errs.OK {
		return nil
	}
	return errs.New(k, "an earlier write failed")
}
