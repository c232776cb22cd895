package filelocks

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// A Request is a request to lock or unlock a file. Only the ID of its Owner is set.
type Request struct {
	Handle *Handle
	locks.Lock
}

// mayRelease reports whether the request can give up a lock that its owner holds: by a downgrade,
// or by a conversion of flock(2), which is not atomic.
func (req *Request) mayRelease() bool {
	return (!req.Exclusive || req.Flock) && req.Handle.File.Owners().has(req.Owner.ID)
}

// registerOwner arranges for the lock to be released when the file is closed.
func (req *Request) registerOwner(ctx context.Context) {
	req.Handle.File.MutableOwners().add(ctx, req.Owner.ID, req.Handle)
	req.Handle.addLockOwner(req.Owner.ID)
}

// TestLock returns a lock that conflicts with a request, if there is one.
func (t *Table) TestLock(ctx context.Context, req Request) (holder locks.Lock, found bool, err error) {
	req.Owner = t.lockOwner(req.Owner.ID)
	test := locks.TestLock{Ino: req.Handle.Ino, Lock: req.Lock}.Encode()
	res, err := t.confirm(ctx, req.Handle.Ino, func() (locks.Result, error) {
		return t.lockResult(ctx, test)
	})
	return res.Holder, err == nil && !res.Granted, err
}

// TryLock acquires a lock, or fails with errs.WouldBlock.
func (t *Table) TryLock(ctx context.Context, req Request) error {
	req.Owner = t.lockOwner(req.Owner.ID)
	res, err := t.confirm(ctx, req.Handle.Ino, func() (locks.Result, error) {
		return t.tryLock(ctx, &req)
	})
	if err == nil && !res.Granted {
		return errs.WouldBlock
	}
	return err
}

// Lock acquires a lock, waiting if necessary. Any signal interrupts the wait, unless the lock has
// been granted. A pause ends the wait with ErrPostponed. Before Lock waits, it calls detect. If
// detect returns true, a wait that would close a cycle fails with errs.Deadlock.
func (t *Table) Lock(ctx index.Scope, req Request, detect func() bool) error {
	req.Owner = t.lockOwner(req.Owner.ID)
	res, err := t.tryLock(ctx, &req)
	if err != nil || res.Granted {
		return err
	}
	t.waiting.Add(1)
	defer t.waiting.Add(-1)
	defer t.store.DeliverEagerly()()
	return t.waitLock(ctx, &req, detect())
}

// Unlock releases a lock. It first waits for the file's pending writes and writes out mapped
// pages, so that the next holder sees what was written under the lock.
func (t *Table) Unlock(ctx context.Context, req Request) error {
	if err := req.Handle.File.AwaitWrites(ctx); err != nil {
		return err
	}
	if err := t.beforeRelease(ctx); err != nil {
		return err
	}
	op := locks.Unlock{
		Ino: req.Handle.Ino, Owner: t.lockOwner(req.Owner.ID), Flock: req.Flock, Start: req.Start,
		End: req.End,
	}
	_, err := t.cfg.Do(ctx, ids.Namespace, op.Encode())
	return err
}
