package vfs

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace/locks"
)

// lockTable is this mount's client for cluster-wide file locks (U10). The locks themselves are in
// the namespace; lockTable wakes local waiters and releases locks when files are closed.
//
// A classic fcntl(2) lock belongs to a process. The kernel names that owner in the FLUSH that it
// sends for every close. flock(2) and open file description (OFD) locks belong to the handle and
// end at RELEASE, without an unlock request. FUSE does not identify OFD locks, so RELEASE frees all
// locks of the owners whose latest request used that handle.
type lockTable struct {
	ctx        context.Context // ends with the mount
	store      Store
	kernel     Kernel
	reads      *StateReader
	ops        *submitter
	files      *openFiles
	tasks      *Tasks
	log        *slog.Logger
	pause      *pause
	questions  *lockQuestions
	standalone bool // Config.Standalone

	tickets atomic.Uint64
	waiting atomic.Int32
	ready   chan struct{} // closed once the release of earlier mounts' locks is submitted

	mu   sync.Mutex
	wake chan struct{} // closed and replaced when any lock changes
}

// holderCheckInterval is how often a waiter repeats its request, in case the holder's node has
// become unreachable.
const holderCheckInterval = 5 * time.Second

// lockRetryInterval is the interval between attempts to release locks, which fail if the Store is
// configured to return errors without a quorum.
const lockRetryInterval = time.Second

// retry calls do until it succeeds or ctx ends.
func retry(ctx context.Context, do func() error) {
	for do() != nil {
		if !tasks.Sleep(ctx, lockRetryInterval) {
			return
		}
	}
}

// run releases the locks of this node's earlier incarnations and mounts. New lock requests wait
// until the release is submitted, because the release could otherwise take the new locks too.
func (t *lockTable) run(ctx context.Context) {
	op := locks.ReleaseNode{Node: t.store.Self(), Incarnation: t.store.Incarnation()}
	retry(ctx, func() error {
		_, err := t.store.Submit(ctx, ids.Namespace, op.Encode(), nil, SubmitOptions{})
		if err == nil {
			close(t.ready)
		}
		return err
	})
}

// onApply wakes the waiters if a namespace operation changed locks.
func (t *lockTable) onApply(op []byte) {
	if t.waiting.Load() > 0 && locks.ChangesLocks(op) {
		t.wakeWaiters()
	}
}

// wakeWaiters makes every waiter check whether it is still queued.
func (t *lockTable) wakeWaiters() {
	t.mu.Lock()
	defer t.mu.Unlock()
	close(t.wake)
	t.wake = make(chan struct{})
}

// changed returns a channel that is closed at the next change of locks.
func (t *lockTable) changed() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.wake
}

func (t *lockTable) lockOwner(id uint64) locks.Owner {
	return locks.Owner{Node: t.store.Self(), Incarnation: t.store.Incarnation(), ID: id}
}

// beforeRelease submits what was written through mappings, before a lock can pass to another node
// (U24). It covers all files, because a program may lock one file to guard another file that it has
// mapped.
func (t *lockTable) beforeRelease(ctx context.Context) error {
	if t.standalone {
		return nil
	}
	return t.kernel.WriteBack(ctx)
}

func (t *lockTable) lockResult(ctx context.Context, op []byte) (locks.Result, error) {
	res, err := t.ops.do(ctx, ids.Namespace, op)
	if err != nil {
		return locks.Result{}, err
	}
	return locks.DecodeResult(res.Body)
}

// awaitReady waits until run lets new lock requests go ahead.
func (t *lockTable) awaitReady(ctx context.Context) error {
	return WaitKillable(ctx, func(ctx context.Context) error {
		select {
		case <-t.ready:
			return nil
		case <-ctx.Done():
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for the node to be ready")
		}
	})
}

// tryLock acquires a lock unless it conflicts with another.
func (t *lockTable) tryLock(ctx context.Context, req *LockRequest) (locks.Result, error) {
	err := t.awaitReady(ctx)
	if err == nil && req.Handle.File.state().lockOwners.usedOther(req.Owner.ID, req.Handle) {
		// The owner ID may be that of a closed file whose RELEASE is still to come, which the
		// kernel has reused for a new open file. Let the RELEASE finish first, or the new file
		// would inherit the old locks.
		err = t.settle(ctx, req.Handle.lockIno, req.Owner)
	}
	if err == nil && req.mayRelease() {
		err = t.beforeRelease(ctx)
	}
	if err != nil {
		return locks.Result{}, err
	}
	req.registerOwner(ctx) // first, so that a concurrent close releases the lock
	res, err := t.requestLock(ctx, locks.SetLock{Ino: req.Handle.lockIno, Lock: req.Lock})
	if res.Granted {
		t.finishAcquire(ctx, req)
	}
	return res, err
}

// requestLock submits a lock request and returns its result. If the conflicting lock belongs to a
// node that has long been unreachable, requestLock revokes that lock and tries again. The node's
// other locks stay, so its applications keep their uncontended locks if the node returns.
func (t *lockTable) requestLock(ctx context.Context, op locks.SetLock) (locks.Result, error) {
	t.listen()
	for {
		res, err := t.lockResult(ctx, op.Encode())
		l := &res.Holder
		if err != nil || res.Granted || !t.store.Silent(l.Owner.Node) {
			return res, err
		}
		t.log.Warn("lock holder is unreachable; revoking its lock", "holder", l.Owner.Node, "inode", op.Ino)
		free := locks.Unlock{Ino: op.Ino, Owner: l.Owner, Flock: l.Flock, Start: l.Start, End: l.End}
		if _, err := t.ops.do(ctx, ids.Namespace, free.Encode()); err != nil {
			return res, err
		}
	}
}

// finishAcquire is called after a lock is granted. It makes the writes of previous holders visible.
func (t *lockTable) finishAcquire(ctx context.Context, req *LockRequest) {
	req.registerOwner(ctx) // again: another thread may have closed the file meanwhile
	t.kernel.ExpireAttrs(req.Handle.File)
	t.kernel.Revalidate(ctx, req.Handle.File)
}

// waitLock queues for a lock until it is granted or the caller gets any signal. detect enables deadlock
// detection. It returns ErrPostponed if the mount pauses.
func (t *lockTable) waitLock(ctx index.Scope, req *LockRequest, detect bool) error {
	op := locks.SetLock{
		Ino: req.Handle.lockIno, Lock: req.Lock, Wait: true, Ticket: t.tickets.Add(1), Detect: detect,
	}
	recheck := time.NewTicker(holderCheckInterval)
	defer recheck.Stop()
	paused := t.pause.started()
	for {
		res, err := t.requestLock(ctx, op)
		if err != nil {
			return t.abandonWait(req, &op, err)
		}
		if res.Granted {
			t.finishAcquire(ctx, req)
			return nil
		}
		for waits := true; waits; {
			changed := t.changed()
			r, err := t.reads.Newest(ctx)
			if err != nil {
				return t.abandonWait(req, &op, err)
			}
			// Read before waiting: a remote namespace reports changes only to records that were read.
			queued := locks.IsWaiting(r, req.Handle.lockIno, req.Lock.Owner, op.Ticket)
			if err := r.Err(); err != nil {
				return t.abandonWait(req, &op, err)
			}
			if !queued {
				break
			}
			select {
			case <-changed:
			case <-recheck.C:
				waits = false
			case <-ctx.Done():
				return t.cancelWait(ctx, req, &op)
			case <-paused:
				err := t.cancelWait(ctx, req, &op)
				if ctx.Err() == nil && errs.KindOf(err) == errs.Interrupted {
					return ErrPostponed
				}
				return err
			}
		}
	}
}

// cancelWait leaves the queue. It returns nil if the lock was granted first.
func (t *lockTable) cancelWait(ctx context.Context, req *LockRequest, op *locks.SetLock) error {
	res, err := t.lockResult(ctx, locks.CancelLock{Ino: op.Ino, Owner: op.Lock.Owner, Ticket: op.Ticket}.Encode())
	switch {
	case err != nil:
		return t.abandonWait(req, op, err)
	case !res.Granted:
		return errs.New(errs.Interrupted, "waiting for a lock")
	}
	t.finishAcquire(ctx, req)
	return nil
}

// abandonWait ends a wait that has failed, because the caller was killed or the quorum was lost. It
// returns cause.
//
// The request may still be in the namespace's wait queue, and would later get a lock that nobody
// releases. So abandonWait cancels the request in the background. The lock may be granted before
// the cancellation. If the owner has closed the file by then, no further close will release the
// lock, so abandonWait does.
func (t *lockTable) abandonWait(req *LockRequest, op *locks.SetLock, cause error) error {
	h := req.Handle
	owner := op.Lock.Owner
	t.retryInBackground(h, func() error {
		l := &h.File.mutableState().lockOwners
		if err := l.releaseMu.Lock(t.ctx); err != nil {
			return err
		}
		defer l.releaseMu.Unlock()
		cancel := locks.CancelLock{Ino: op.Ino, Owner: owner, Ticket: op.Ticket}
		_, err := t.ops.submit(t.ctx, ids.Namespace, cancel.Encode(), nil, SubmitOptions{})
		if err == nil && !l.has(owner.ID) {
			_, err = t.unlockAll(t.ctx, h, owner.ID)
		}
		return err
	})
	return cause
}

// retryInBackground retries an operation on a file's locks until it succeeds or the mount ends.
func (t *lockTable) retryInBackground(h *Handle, do func() error) {
	t.files.add(h.File) // keeps the File, and thus its lockOwners, in use
	end := t.questions.beginRetry(h.lockIno)
	t.tasks.Start(func() {
		retry(t.ctx, do)
		end()
		t.files.remove(h.File)
	})
}

// unlockAll submits the release of all of an owner's locks on a file, without waiting for delivery.
func (t *lockTable) unlockAll(ctx context.Context, h *Handle, owner uint64) (last Call, err error) {
	if err := t.beforeRelease(ctx); err != nil {
		return nil, err
	}
	return t.submitUnlock(ctx, h.lockIno, t.lockOwner(owner))
}

// submitUnlock is unlockAll for an owner that has written nothing through a mapping.
func (t *lockTable) submitUnlock(ctx context.Context, ino ids.Ino, owner locks.Owner) (last Call, _ error) {
	for _, whole := range []bool{false, true} {
		op := locks.Unlock{Ino: ino, Owner: owner, Flock: whole, End: locks.MaxEnd}
		call, err := t.ops.submit(ctx, ids.Namespace, op.Encode(), nil, SubmitOptions{})
		if err != nil {
			return nil, err
		}
		last = call
	}
	return last, nil
}

// onFlush releases the locks of a process that closes a descriptor of the file. The release may
// fail because the process is killed or there is no quorum. The kernel does not repeat FLUSH, so
// onFlush then retries in the background.
func (t *lockTable) onFlush(ctx context.Context, h *Handle, owner uint64) error {
	l := &h.File.state().lockOwners
	if !l.remove(owner) {
		return nil
	}
	call, err := t.unlockAll(ctx, h, owner)
	if err == nil {
		_, err = Await(ctx, call)
	}
	if err != nil {
		// Retry under a stand-in for h. The process may lock the file again through h, and the
		// retry must be able to notice that request and leave the new lock alone.
		released := &Handle{File: h.File, lockIno: h.lockIno}
		l.restore(owner, released)
		t.retryInBackground(h, func() error { return t.releaseOwner(owner, released) })
	}
	return err
}

// onRelease releases the locks that were requested through a handle, after its last close.
func (t *lockTable) onRelease(h *Handle, willWait func()) {
	owners := h.takeLockOwners()
	if h.File.state().lockOwners.count.Load() == 0 {
		return
	}
	willWait()
	for _, owner := range owners {
		if t.releaseOwner(owner, h) != nil {
			t.retryInBackground(h, func() error { return t.releaseOwner(owner, h) })
		}
	}
}

// releaseOwner releases an owner's locks if the owner's latest request has used the released
// handle. It waits until the release is delivered.
func (t *lockTable) releaseOwner(owner uint64, released *Handle) error {
	f := released.File
	l := &f.mutableState().lockOwners
	if err := l.releaseMu.Lock(t.ctx); err != nil {
		return err
	}
	if !l.removeLast(owner, released) {
		l.releaseMu.Unlock()
		return nil
	}
	call, err := t.unlockAll(t.ctx, released, owner)
	l.releaseMu.Unlock()
	if err == nil {
		_, err = call.Wait(t.ctx)
	}
	if err != nil {
		t.log.Warn("failed to release the locks of a closed file; retrying", "inode", f.Ino, "error", err)
		l.restore(owner, released)
	}
	return err
}
