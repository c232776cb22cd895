package filelocks

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// Store is what a Table needs of the cluster. vfs.Store documents the methods.
type Store interface {
	state.Replica
	Self() ids.NodeID
	Incarnation() uint32
	Silent(node ids.NodeID) bool
	DeliverEagerly() (done func())
	// Submit does not wait for the mount's writes, unlike Config.Submit.
	Submit(ctx context.Context, sub ids.Subgroup, op []byte, opts state.SubmitOptions) (state.Call, error)
}

// Kernel is the part of a vfs.Kernel that a Table uses.
type Kernel interface {
	PageOut(ctx context.Context) error
	AwaitReleases(ctx context.Context, number ids.Ino) error
}

// Config configures a Table. All fields but Standalone are required.
type Config struct {
	Store  Store
	Kernel Kernel
	Reads  *state.Reader
	Tasks  *state.Tasks
	Pause  *state.Pause
	Logger *slog.Logger

	// Submit submits an operation after all changes that have returned on the mount.
	Submit func(ctx context.Context, sub ids.Subgroup, op []byte) (state.Call, error)
	// Do is like Submit, and waits for the result. It fails if the operation is refused.
	Do func(ctx context.Context, sub ids.Subgroup, op []byte) (state.Result, error)

	// Standalone means that there is no other node.
	Standalone bool
}

// A Table is one mount's side of the cluster's file locks. It is safe for concurrent use.
type Table struct {
	ctx       context.Context // ends with the mount
	cfg       Config
	store     Store
	questions *lockQuestions

	tickets atomic.Uint64
	waiting atomic.Int32
	ready   chan struct{} // closed once the release of earlier mounts' locks is submitted

	mu   sync.Mutex
	wake chan struct{} // closed and replaced when any lock changes
}

// New returns a Table that lives until ctx ends. It grants no lock before Start or Restore.
func New(ctx context.Context, cfg Config) *Table {
	return &Table{
		ctx: ctx, cfg: cfg, store: cfg.Store, questions: newLockQuestions(),
		ready: make(chan struct{}), wake: make(chan struct{}),
	}
}

// holderCheckInterval is how often a waiter repeats its request, in case the holder's node has
// become unreachable.
const holderCheckInterval = 5 * time.Second

// lockRetryInterval is the interval between attempts to release locks, which fail if the Store is
// configured to return errors without a quorum.
const lockRetryInterval = time.Second

// retry calls do until it succeeds or ctx ends.
func (t *Table) retry(ctx context.Context, do func() error) {
	for do() != nil {
		if t.store.Scheduler().Sleep(ctx, lockRetryInterval) != nil {
			return
		}
	}
}

// Start releases the locks of this node's earlier incarnations and mounts. New lock requests wait
// until the release is submitted, because the release could otherwise take the new locks too.
func (t *Table) Start(ctx context.Context) {
	op := locks.ReleaseNode{Node: t.store.Self(), Incarnation: t.store.Incarnation()}
	t.retry(ctx, func() error {
		_, err := t.store.Submit(ctx, ids.Namespace, op.Encode(), state.SubmitOptions{})
		if err == nil {
			close(t.ready)
		}
		return err
	})
}

// AwaitStart waits until Start has done its work.
func (t *Table) AwaitStart(ctx context.Context) error {
	select {
	case <-t.ready:
		return nil
	case <-ctx.Done():
		return errs.Wrap(errs.Unavailable, ctx.Err(), "waiting for old locks to be released")
	}
}

// Save returns the latest ticket, which the next process needs after a live upgrade.
func (t *Table) Save() (ticket uint64) { return t.tickets.Load() }

// Restore is the inverse of Save. It takes the place of Start, so existing locks stay valid.
func (t *Table) Restore(ticket uint64) {
	t.tickets.Store(ticket)
	close(t.ready)
}

// OnMissedOps must be called when anything in the namespace may have changed. The Store has then
// forgotten which keys the mount has read, so the waiters and the listener read theirs again (U28).
func (t *Table) OnMissedOps() {
	t.wakeWaiters()
	t.resubscribe()
}

// OnApply wakes the waiters if a namespace operation changed locks. It does not block.
func (t *Table) OnApply(op []byte) {
	if t.waiting.Load() > 0 && locks.ChangesLocks(op) {
		t.wakeWaiters()
	}
}

// wakeWaiters makes every waiter check whether it is still queued.
func (t *Table) wakeWaiters() {
	t.mu.Lock()
	defer t.mu.Unlock()
	close(t.wake)
	t.wake = make(chan struct{})
}

// changed returns a channel that is closed at the next change of locks.
func (t *Table) changed() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.wake
}

func (t *Table) lockOwner(id uint64) locks.Owner {
	return locks.Owner{Node: t.store.Self(), Incarnation: t.store.Incarnation(), ID: id}
}

// beforeRelease submits what was written through mappings, before a lock can pass to another node
// (U24). It covers all files, because a program may lock one file to guard another file that it has
// mapped.
func (t *Table) beforeRelease(ctx context.Context) error {
	if t.cfg.Standalone {
		return nil
	}
	return t.cfg.Kernel.PageOut(ctx)
}

func (t *Table) lockResult(ctx context.Context, op []byte) (locks.Result, error) {
	res, err := t.cfg.Do(ctx, ids.Namespace, op)
	if err != nil {
		return locks.Result{}, err
	}
	return locks.DecodeResult(res.Body)
}

// awaitReady waits until Start lets new lock requests go ahead.
func (t *Table) awaitReady(ctx context.Context) error {
	return state.WaitKillable(ctx, func(ctx context.Context) error {
		if t.store.Scheduler().Wait(ctx, t.ready) != nil {
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for the node to be ready")
		}
		return nil
	})
}

// tryLock acquires a lock unless it conflicts with another.
func (t *Table) tryLock(ctx context.Context, req *Request) (locks.Result, error) {
	err := t.awaitReady(ctx)
	if err == nil && req.Handle.File.Owners().usedOther(req.Owner.ID, req.Handle) {
		// The owner ID may be that of a closed file whose RELEASE is still to come, which the
		// kernel has reused for a new open file. Let the RELEASE finish first, or the new file
		// would inherit the old locks.
		err = t.settle(ctx, req.Handle.Ino, req.Owner)
	}
	if err == nil && req.mayRelease() {
		err = t.beforeRelease(ctx)
	}
	if err != nil {
		return locks.Result{}, err
	}
	req.registerOwner(ctx) // first, so that a concurrent close releases the lock
	res, err := t.requestLock(ctx, locks.SetLock{Ino: req.Handle.Ino, Lock: req.Lock})
	if res.Granted {
		t.finishAcquire(ctx, req)
	}
	return res, err
}

// requestLock submits a lock request and returns its result. If the conflicting lock belongs to a
// node that has long been unreachable, requestLock revokes that lock and tries again. The node's
// other locks stay, so its applications keep their uncontended locks if the node returns.
func (t *Table) requestLock(ctx context.Context, op locks.SetLock) (locks.Result, error) {
	t.listen()
	for {
		res, err := t.lockResult(ctx, op.Encode())
		l := &res.Holder
		if err != nil || res.Granted || !t.store.Silent(l.Owner.Node) {
			return res, err
		}
		t.cfg.Logger.Warn("lock holder is unreachable; revoking its lock", "holder", l.Owner.Node, "inode", op.Ino)
		free := locks.Unlock{Ino: op.Ino, Owner: l.Owner, Flock: l.Flock, Start: l.Start, End: l.End}
		if _, err := t.cfg.Do(ctx, ids.Namespace, free.Encode()); err != nil {
			return res, err
		}
	}
}

// finishAcquire is called after a lock is granted. It makes the writes of previous holders visible.
func (t *Table) finishAcquire(ctx context.Context, req *Request) {
	req.registerOwner(ctx) // again: another thread may have closed the file meanwhile
	req.Handle.File.Revalidate(ctx)
}

// waitLock queues for a lock until it is granted or the caller gets any signal. detect enables deadlock
// detection. It returns ErrPostponed if the mount pauses.
func (t *Table) waitLock(ctx index.Scope, req *Request, detect bool) error {
	op := locks.SetLock{
		Ino: req.Handle.Ino, Lock: req.Lock, Wait: true, Ticket: t.tickets.Add(1), Detect: detect,
	}
	recheck := time.NewTicker(holderCheckInterval)
	defer recheck.Stop()
	paused := t.cfg.Pause.Started()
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
			r, err := t.cfg.Reads.Newest(ctx)
			if err != nil {
				return t.abandonWait(req, &op, err)
			}
			// Read before waiting: a remote namespace reports changes only to records that were read.
			queued := locks.IsWaiting(r, req.Handle.Ino, req.Lock.Owner, op.Ticket)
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
					return state.ErrPostponed
				}
				return err
			}
		}
	}
}

// cancelWait leaves the queue. It returns nil if the lock was granted first.
func (t *Table) cancelWait(ctx context.Context, req *Request, op *locks.SetLock) error {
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
func (t *Table) abandonWait(req *Request, op *locks.SetLock, cause error) error {
	h := req.Handle
	owner := op.Lock.Owner
	t.retryInBackground(h, func() error {
		l := h.File.MutableOwners()
		if err := l.releaseMu.Lock(t.ctx); err != nil {
			return err
		}
		defer l.releaseMu.Unlock()
		cancel := locks.CancelLock{Ino: op.Ino, Owner: owner, Ticket: op.Ticket}
		_, err := t.cfg.Submit(t.ctx, ids.Namespace, cancel.Encode())
		if err == nil && !l.has(owner.ID) {
			_, err = t.unlockAll(t.ctx, h, owner.ID)
		}
		return err
	})
	return cause
}

// retryInBackground retries an operation on a file's locks until it succeeds or the mount ends.
func (t *Table) retryInBackground(h *Handle, do func() error) {
	release := h.File.Keep()
	end := t.questions.beginRetry(h.Ino)
	t.cfg.Tasks.Start(func() {
		t.retry(t.ctx, do)
		end()
		release()
	})
}

// unlockAll submits the release of all of an owner's locks on a file, without waiting for delivery.
func (t *Table) unlockAll(ctx context.Context, h *Handle, owner uint64) (last state.Call, err error) {
	if err := t.beforeRelease(ctx); err != nil {
		return nil, err
	}
	return t.submitUnlock(ctx, h.Ino, t.lockOwner(owner))
}

// submitUnlock is unlockAll for an owner that has written nothing through a mapping.
func (t *Table) submitUnlock(ctx context.Context, ino ids.Ino, owner locks.Owner) (last state.Call, _ error) {
	for _, whole := range []bool{false, true} {
		op := locks.Unlock{Ino: ino, Owner: owner, Flock: whole, End: locks.MaxEnd}
		call, err := t.cfg.Submit(ctx, ids.Namespace, op.Encode())
		if err != nil {
			return nil, err
		}
		last = call
	}
	return last, nil
}

// Flush releases the locks of a process that closes a descriptor of the file. The release may
// fail because the process is killed or there is no quorum. The kernel does not repeat FLUSH, so
// Flush then retries in the background.
func (t *Table) Flush(ctx context.Context, h *Handle, owner uint64) error {
	l := h.File.Owners()
	if !l.remove(owner) {
		return nil
	}
	call, err := t.unlockAll(ctx, h, owner)
	if err == nil {
		_, err = state.Await(ctx, call)
	}
	if err != nil {
		// Retry under a stand-in for h. The process may lock the file again through h, and the
		// retry must be able to notice that request and leave the new lock alone.
		released := &Handle{File: h.File, Ino: h.Ino}
		l.restore(owner, released)
		t.retryInBackground(h, func() error { return t.releaseOwner(owner, released) })
	}
	return err
}

// Release releases the locks that were requested through a handle, after its last close. It
// calls willWait before it blocks.
func (t *Table) Release(h *Handle, willWait func()) {
	defer t.endExec(h)
	owners := h.takeLockOwners()
	if h.File.Owners().IsEmpty() {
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
func (t *Table) releaseOwner(owner uint64, released *Handle) error {
	l := released.File.MutableOwners()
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
		t.cfg.Logger.Warn("failed to release the locks of a closed file; retrying", "inode", released.Ino, "error", err)
		l.restore(owner, released)
	}
	return err
}
