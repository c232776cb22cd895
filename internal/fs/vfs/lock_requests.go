package vfs

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// A LockRequest is a request to lock or unlock a file. Only the ID of its Owner is set.
type LockRequest struct {
	Handle *Handle
	locks.Lock
}

// mayRelease reports whether the request can give up a lock that its owner holds: by a downgrade,
// or by a conversion of flock(2), which is not atomic.
func (req *LockRequest) mayRelease() bool {
	return (!req.Exclusive || req.Flock) && req.Handle.File.state().lockOwners.has(req.Owner.ID)
}

// registerOwner arranges for the lock to be released when the file is closed.
func (req *LockRequest) registerOwner(ctx context.Context) {
	req.Handle.File.mutableState().lockOwners.add(ctx, req.Owner.ID, req.Handle)
	req.Handle.addLockOwner(req.Owner.ID)
}

// TestLock returns a lock that conflicts with a request, if there is one.
func (fs *FS) TestLock(ctx context.Context, req LockRequest) (holder locks.Lock, found bool, err error) {
	req.Owner = fs.locks.lockOwner(req.Owner.ID)
	test := locks.TestLock{Ino: req.Handle.lockIno, Lock: req.Lock}.Encode()
	res, err := fs.locks.confirm(ctx, req.Handle.lockIno, func() (locks.Result, error) {
		return fs.locks.lockResult(ctx, test)
	})
	return res.Holder, err == nil && !res.Granted, err
}

// TryLock acquires a lock, or fails with errs.WouldBlock.
func (fs *FS) TryLock(ctx context.Context, req LockRequest) error {
	req.Owner = fs.locks.lockOwner(req.Owner.ID)
	res, err := fs.locks.confirm(ctx, req.Handle.lockIno, func() (locks.Result, error) {
		return fs.locks.tryLock(ctx, &req)
	})
	if err == nil && !res.Granted {
		return errs.WouldBlock
	}
	return err
}

// Lock acquires a lock, waiting if necessary. Any signal interrupts the wait, unless the lock has
// been granted. A pause ends the wait with ErrPostponed. Before Lock waits, it calls detect. If
// detect returns true, a wait that would close a cycle fails with errs.Deadlock.
func (fs *FS) Lock(ctx index.Scope, req LockRequest, detect func() bool) error {
	req.Owner = fs.locks.lockOwner(req.Owner.ID)
	res, err := fs.locks.tryLock(ctx, &req)
	if err != nil || res.Granted {
		return err
	}
	fs.locks.waiting.Add(1)
	defer fs.locks.waiting.Add(-1)
	defer fs.store.DeliverEagerly()()
	return fs.locks.waitLock(ctx, &req, detect())
}

// Unlock releases a lock. It first waits for the file's pending writes and writes back mapped
// pages, so that the next holder sees what was written under the lock.
func (fs *FS) Unlock(ctx context.Context, req LockRequest) error {
	if err := req.Handle.File.state().writes.drain(ctx); err != nil {
		return err
	}
	if err := fs.locks.beforeRelease(ctx); err != nil {
		return err
	}
	op := locks.Unlock{
		Ino: req.Handle.lockIno, Owner: fs.locks.lockOwner(req.Owner.ID), Flock: req.Flock, Start: req.Start,
		End: req.End,
	}
	_, err := fs.ops.do(ctx, ids.Namespace, op.Encode())
	return err
}
