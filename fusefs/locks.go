package fusefs

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/namespace"
)

// lockTable is this mount's client for cluster-wide file locks (U10). The locks themselves are in
// the namespace; lockTable wakes local waiters and releases locks when files are closed.
//
// A classic fcntl(2) lock belongs to a process. The kernel names that owner in the FLUSH that it
// sends for every close. flock(2) and open file description (OFD) locks belong to the handle and
// end at RELEASE, without an unlock request. FUSE does not identify OFD locks, so RELEASE frees all
// locks of the owners whose latest request used that handle.
type lockTable struct {
	f       *filesystem
	tickets atomic.Uint64
	waiting atomic.Int32
	ready   chan struct{} // closed once the release of earlier mounts' locks is submitted

	mu     sync.Mutex
	wake   chan struct{} // closed and replaced when any lock changes
	paused chan struct{} // closed while the mount is paused; waiters must be postponed
}

// closeGrace is how long a non-blocking lock request or query waits before it retries after a
// conflict. RELEASE is asynchronous, so a lock can briefly outlast its holder's last close(2).
const closeGrace = 2 * time.Millisecond

// waitCloseGrace sleeps for closeGrace, or until ctx ends.
func waitCloseGrace(ctx context.Context) {
	pause := time.NewTimer(closeGrace)
	defer pause.Stop()
	select {
	case <-pause.C:
	case <-ctx.Done():
	}
}

// holderCheckInterval is how often a waiter repeats its request, in case the holder's node has
// become unreachable.
const holderCheckInterval = 5 * time.Second

func newLockTable(f *filesystem) *lockTable {
	return &lockTable{f: f, ready: make(chan struct{}), wake: make(chan struct{}), paused: make(chan struct{})}
}

// lockRetryInterval is the interval between attempts to release locks, which fail if the Store is
// configured to return errors without a quorum.
const lockRetryInterval = time.Second

// retry calls do until it succeeds or ctx ends.
func retry(ctx context.Context, do func() error) {
	tick := time.NewTicker(lockRetryInterval)
	defer tick.Stop()
	for do() != nil {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// run releases the locks of this node's earlier incarnations and mounts. New lock requests wait
// until that is submitted.
func (t *lockTable) run(ctx context.Context) {
	op := namespace.ReleaseNode{Node: t.f.store.Self(), Incarnation: t.f.store.Incarnation()}
	retry(ctx, func() error {
		_, err := t.f.store.Submit(ctx, ids.Namespace, op.Encode())
		if err == nil {
			close(t.ready)
		}
		return err
	})
}

// onApply wakes the waiters if a namespace operation changed locks.
func (t *lockTable) onApply(op []byte) {
	if t.waiting.Load() == 0 || !namespace.ChangesLocks(op) {
		return
	}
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

// setPaused starts or ends a pause, during which waiters leave the queue and their requests are
// postponed.
func (t *lockTable) setPaused(paused bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if paused {
		close(t.paused)
	} else {
		t.paused = make(chan struct{})
	}
}

// pauseChan returns a channel that is closed when the mount pauses.
func (t *lockTable) pauseChan() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.paused
}

// lockOwners is the set of owners that may hold locks on a file through this mount.
type lockOwners struct {
	count atomic.Int32 // len(all), for a lock-free fast path
	used  atomic.Bool  // the file has been locked since the kernel looked it up

	// releaseMu is held from when RELEASE removes an owner until the unlock is submitted. A
	// concurrent request may have the same owner ID, because the kernel derives it from the open
	// file's address, which is reused.
	releaseMu killableMutex

	mu  sync.Mutex
	all map[uint64]*handle // the handle of each owner's latest request
}

func (l *lockOwners) add(ctx context.Context, owner uint64, h *handle) {
	l.used.Store(true)
	if l.releaseMu.lock(ctx) == nil { // fails only for a killed caller, which needs no lock
		defer l.releaseMu.unlock()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.all == nil {
		l.all = map[uint64]*handle{}
	}
	l.all[owner] = h
	l.count.Store(int32(len(l.all)))
}

// remove removes an owner and reports whether it was present.
func (l *lockOwners) remove(owner uint64) bool {
	return l.removeIf(owner, func(*handle) bool { return true })
}

// restore puts back an owner whose unlock failed, unless it has made a new request since.
func (l *lockOwners) restore(owner uint64, released *handle) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, ok := l.all[owner]; !ok {
		l.all[owner] = released
		l.count.Store(int32(len(l.all)))
	}
}

// has reports whether owner is in the set.
func (l *lockOwners) has(owner uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, ok := l.all[owner]
	return ok
}

// removeLast removes an owner only if its latest request used the released handle. RELEASE arrives
// after close(2) has returned, so the process may already have reopened and relocked the file.
func (l *lockOwners) removeLast(owner uint64, released *handle) bool {
	return l.removeIf(owner, func(last *handle) bool { return last == released })
}

func (l *lockOwners) removeIf(owner uint64, match func(last *handle) bool) bool {
	if l.count.Load() == 0 {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	last, ok := l.all[owner]
	if !ok || !match(last) {
		return false
	}
	delete(l.all, owner)
	l.count.Store(int32(len(l.all)))
	return true
}

func (f *filesystem) lockOwner(id uint64) namespace.LockOwner {
	return namespace.LockOwner{Node: f.store.Self(), Incarnation: f.store.Incarnation(), ID: id}
}

// lockRequest is a parsed request to lock or unlock.
type lockRequest struct {
	h    *handle
	ino  ids.Ino
	lock namespace.Lock
	typ  uint32
}

func (f *filesystem) parseLockRequest(in *fuse.LkIn) (lockRequest, fuse.Status) {
	h := f.handles.get(in.Fh)
	if h == nil || h.dir != nil {
		return lockRequest{}, fuse.EBADF
	}
	req := lockRequest{h: h, ino: ids.Ino(f.inoOf(h.n.nodeKey)), typ: in.Lk.Typ, lock: namespace.Lock{
		Owner: f.lockOwner(in.Owner), Exclusive: in.Lk.Typ == syscall.F_WRLCK, Start: in.Lk.Start, End: in.Lk.End, PID: in.Lk.Pid,
	}}
	if in.LkFlags&fuse.FUSE_LK_FLOCK != 0 {
		req.lock.Whole, req.lock.Start, req.lock.End = true, 0, namespace.MaxLockEnd
	}
	if req.lock.Start > req.lock.End || req.lock.End > namespace.MaxLockEnd || in.Lk.Typ > syscall.F_UNLCK {
		return lockRequest{}, fuse.EINVAL
	}
	return req, fuse.OK
}

// GetLk is fcntl(2) with F_GETLK: it returns a conflicting lock, if any. A holder on another node
// has PID 0.
func (f *filesystem) GetLk(cancel <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	req, bad := f.parseLockRequest(in)
	if bad != fuse.OK {
		return bad
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.end()
	test := namespace.TestLock{Ino: req.ino, Lock: req.lock}.Encode()
	res, err := f.lockResult(ctx, test)
	if err == nil && !res.Granted {
		waitCloseGrace(ctx)
		res, err = f.lockResult(ctx, test)
	}
	if err != nil {
		return f.toStatus("getlk", err)
	}
	out.Lk = in.Lk
	if res.Granted {
		out.Lk.Typ = syscall.F_UNLCK
		return fuse.OK
	}
	out.Lk = fuse.FileLock{Start: res.Holder.Start, End: res.Holder.End, Typ: syscall.F_RDLCK}
	if res.Holder.Exclusive {
		out.Lk.Typ = syscall.F_WRLCK
	}
	if res.Holder.Owner.Node == f.store.Self() {
		out.Lk.Pid = res.Holder.PID
	}
	return fuse.OK
}

// SetLk acquires a lock without waiting, or releases one.
func (f *filesystem) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	req, bad := f.parseLockRequest(in)
	if bad != fuse.OK {
		return bad
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.end()
	if req.typ == syscall.F_UNLCK {
		return f.toStatus("unlock", f.unlock(ctx, &req))
	}
	acquired, err := f.tryLock(ctx, &req)
	if err == nil && !acquired {
		waitCloseGrace(ctx)
		acquired, err = f.tryLock(ctx, &req)
	}
	if err == nil && !acquired {
		return status(errs.WouldBlock)
	}
	return f.toStatus("lock", err)
}

// beforeRelease submits what was written through mappings, of any file, before a lock can pass to
// another node (U24).
func (f *filesystem) beforeRelease(ctx context.Context) error {
	if f.cfg.Standalone {
		return nil
	}
	return f.writeback.flush(ctx)
}

// unlock releases a lock after the writes made under it.
func (f *filesystem) unlock(ctx context.Context, req *lockRequest) error {
	if err := req.h.n.file().writes.drain(ctx); err != nil {
		return err
	}
	if err := f.beforeRelease(ctx); err != nil {
		return err
	}
	op := namespace.Unlock{Ino: req.ino, Owner: req.lock.Owner, Whole: req.lock.Whole, Start: req.lock.Start, End: req.lock.End}
	_, err := f.do(ctx, ids.Namespace, op.Encode())
	return err
}

func (f *filesystem) lockResult(ctx context.Context, op []byte) (namespace.LockResult, error) {
	res, err := f.do(ctx, ids.Namespace, op)
	if err != nil {
		return namespace.LockResult{}, err
	}
	return namespace.DecodeLockResult(res.Body)
}

// tryLock acquires a lock unless it conflicts with another.
func (f *filesystem) tryLock(ctx context.Context, req *lockRequest) (acquired bool, err error) {
	err = waitKillable(ctx, func(ctx context.Context) error {
		select {
		case <-f.locks.ready:
			return nil
		case <-ctx.Done():
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for the node to be ready")
		}
	})
	if err == nil && req.mayRelease() {
		err = f.beforeRelease(ctx)
	}
	if err != nil {
		return false, err
	}
	req.registerOwner(ctx) // first, so that a concurrent close releases the lock
	res, err := f.requestLock(ctx, namespace.SetLock{Ino: req.ino, Lock: req.lock})
	if res.Granted {
		f.finishAcquire(ctx, req)
	}
	return res.Granted, err
}

// requestLock submits a lock request and returns its result. It revokes conflicting locks of nodes
// that have long been unreachable. Their other locks stay, so their applications keep the
// uncontended ones if the node returns.
func (f *filesystem) requestLock(ctx context.Context, op namespace.SetLock) (namespace.LockResult, error) {
	for {
		res, err := f.lockResult(ctx, op.Encode())
		l := &res.Holder
		if err != nil || res.Granted || !f.store.Silent(l.Owner.Node) {
			return res, err
		}
		f.throttled.warn("lock holder is unreachable; revoking its lock", "holder", l.Owner.Node, "inode", op.Ino)
		free := namespace.Unlock{Ino: op.Ino, Owner: l.Owner, Whole: l.Whole, Start: l.Start, End: l.End}
		if _, err := f.do(ctx, ids.Namespace, free.Encode()); err != nil {
			return res, err
		}
	}
}

// finishAcquire is called after a lock is granted. It makes the writes of previous holders visible.
func (f *filesystem) finishAcquire(ctx context.Context, req *lockRequest) {
	req.registerOwner(ctx) // again: another thread may have closed the file meanwhile
	f.expireAttrs(req.h.n)
	if req.h.n.live() {
		f.pages.revalidate(ctx, req.h.n)
	}
	f.pages.revalidateOpenFiles(ctx) // the lock may guard other files
}

// mayRelease reports whether the request can give up a lock that its owner holds: by a downgrade,
// or by a conversion of flock(2), which is not atomic.
func (req *lockRequest) mayRelease() bool {
	return (!req.lock.Exclusive || req.lock.Whole) && req.h.n.file().lockOwners.has(req.lock.Owner.ID)
}

// registerOwner arranges for the lock to be released when the file is closed.
func (req *lockRequest) registerOwner(ctx context.Context) {
	req.h.n.mutableFile().lockOwners.add(ctx, req.lock.Owner.ID, req.h)
	req.h.addLockOwner(req.lock.Owner.ID)
}

// SetLkw acquires a lock, waiting if necessary. Any signal interrupts the wait unless the lock has
// been granted; the kernel restarts the call if the application asked for that.
func (f *filesystem) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	req, bad := f.parseLockRequest(in)
	if bad != fuse.OK {
		return bad
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.end()
	if req.typ == syscall.F_UNLCK {
		return f.toStatus("unlock", f.unlock(ctx, &req))
	}
	acquired, err := f.tryLock(ctx, &req)
	if err != nil || acquired {
		return f.toStatus("lock", err)
	}
	f.locks.waiting.Add(1)
	defer f.locks.waiting.Add(-1)
	defer f.store.Attend()()
	err = f.waitLock(ctx, cancel, &req, !req.lock.Whole && !waitsForOFDLock(in.InHeader.Pid))
	if errors.Is(err, errPostponed) {
		return statusPostponed
	}
	return f.toStatus("lock", err)
}

// errPostponed means that a request must be replayed after the mount resumes.
var errPostponed = errors.New("the mount is pausing")

// waitLock queues for a lock until it is granted or signal is closed. detect enables deadlock
// detection. It returns errPostponed if the mount pauses.
func (f *filesystem) waitLock(ctx context.Context, signal <-chan struct{}, req *lockRequest, detect bool) error {
	op := namespace.SetLock{Ino: req.ino, Lock: req.lock, Wait: true, Ticket: f.locks.tickets.Add(1), Detect: detect}
	recheck := time.NewTicker(holderCheckInterval)
	defer recheck.Stop()
	paused := f.locks.pauseChan()
	for {
		changed := f.locks.changed()
		res, err := f.requestLock(ctx, op)
		if err != nil {
			return f.abandonWait(req, &op, err)
		}
		if res.Granted {
			f.finishAcquire(ctx, req)
			return nil
		}
		for waits := true; waits; {
			select {
			case <-changed:
			case <-recheck.C:
				waits = false
				continue
			case <-signal:
				return f.cancelWait(ctx, req, &op)
			case <-paused:
				err := f.cancelWait(ctx, req, &op)
				if ctx.Err() == nil && errs.KindOf(err) == errs.Interrupted {
					return errPostponed
				}
				return err
			}
			changed = f.locks.changed()
			r, err := f.latest(ctx, ids.Namespace)
			if err != nil {
				return f.abandonWait(req, &op, err)
			}
			waits = namespace.Waits(r, req.ino, req.lock.Owner, op.Ticket)
		}
	}
}

// cancelWait leaves the queue. It returns nil if the lock was granted first.
func (f *filesystem) cancelWait(ctx context.Context, req *lockRequest, op *namespace.SetLock) error {
	res, err := f.lockResult(ctx, namespace.CancelLock{Ino: op.Ino, Owner: op.Lock.Owner, Ticket: op.Ticket}.Encode())
	switch {
	case err != nil:
		return f.abandonWait(req, op, err)
	case !res.Granted:
		return errs.New(errs.Interrupted, "waiting for a lock")
	}
	f.finishAcquire(ctx, req)
	return nil
}

// abandonWait returns cause, and cancels in the background a request that may still be queued
// because the caller was killed or the quorum was lost. Otherwise the lock could be granted without
// a holder. If the file has been closed by then, it also releases any lock granted meanwhile.
func (f *filesystem) abandonWait(req *lockRequest, op *namespace.SetLock, cause error) error {
	n, owner := req.h.n, op.Lock.Owner
	f.retryInBackground(n, func() error {
		l := &n.mutableFile().lockOwners
		if err := l.releaseMu.lock(f.ctx); err != nil {
			return err
		}
		defer l.releaseMu.unlock()
		_, err := f.submit(f.ctx, ids.Namespace, namespace.CancelLock{Ino: op.Ino, Owner: owner, Ticket: op.Ticket}.Encode())
		if err == nil && !l.has(owner.ID) {
			_, err = f.unlockAll(f.ctx, n, owner.ID)
		}
		return err
	})
	return cause
}

// retryInBackground retries an operation on a file's locks until it succeeds or the mount ends.
func (f *filesystem) retryInBackground(n *node, do func() error) {
	f.nodes.open(n) // keeps the node, and thus its lockOwners, in the table
	f.errand(func() {
		retry(f.ctx, do)
		f.nodes.close(n)
		f.reaper.onUnused(n.ino)
	})
}

// unlockAll submits the release of all of an owner's locks on a file, without waiting for delivery.
func (f *filesystem) unlockAll(ctx context.Context, n *node, owner uint64) (last Call, err error) {
	if err := f.beforeRelease(ctx); err != nil {
		return nil, err
	}
	for _, whole := range []bool{false, true} {
		op := namespace.Unlock{Ino: ids.Ino(f.inoOf(n.nodeKey)), Owner: f.lockOwner(owner), Whole: whole, End: namespace.MaxLockEnd}
		call, err := f.submit(ctx, ids.Namespace, op.Encode())
		if err != nil {
			return nil, err
		}
		last = call
	}
	return last, nil
}

// onFlush releases the locks of a process that closes a descriptor of the file. The kernel does not
// repeat FLUSH, so if the submission fails because the process is killed or there is no quorum, it
// is retried in the background.
func (f *filesystem) onFlush(ctx context.Context, h *handle, owner uint64) error {
	l := &h.n.file().lockOwners
	if !l.remove(owner) {
		return nil
	}
	call, err := f.unlockAll(ctx, h.n, owner)
	if err != nil {
		released := &handle{n: h.n} // not h, through which the process may lock the file again
		l.restore(owner, released)
		f.retryInBackground(h.n, func() error { return f.releaseOwner(h.n, owner, released) })
		return err
	}
	_, err = await(ctx, call)
	return err
}

// onRelease releases the locks that were requested through a handle, after its last close.
func (f *filesystem) onRelease(h *handle) {
	owners := h.takeLockOwners()
	if h.n.file().lockOwners.count.Load() == 0 {
		return // this case may run inline and must not block
	}
	for _, owner := range owners {
		if f.releaseOwner(h.n, owner, h) != nil {
			f.retryInBackground(h.n, func() error { return f.releaseOwner(h.n, owner, h) })
		}
	}
}

// releaseOwner releases an owner's locks if its latest request used the released handle.
func (f *filesystem) releaseOwner(n *node, owner uint64, released *handle) error {
	l := &n.mutableFile().lockOwners
	if err := l.releaseMu.lock(f.ctx); err != nil {
		return err
	}
	defer l.releaseMu.unlock()
	if !l.removeLast(owner, released) {
		return nil
	}
	_, err := f.unlockAll(f.ctx, n, owner)
	if err != nil {
		f.throttled.warn("failed to release the locks of a closed file; retrying", "inode", n.ino, "error", err)
		l.restore(owner, released)
	}
	return err
}

// fcntlOFDSetLkw is F_OFD_SETLKW.
const fcntlOFDSetLkw = 38

// waitsForOFDLock reports whether a thread blocked in fcntl(2) wants an OFD lock. Those are exempt
// from deadlock detection, because another thread may release them. FUSE does not pass the command,
// so it is read from the system call's second argument; if that fails, the result is false.
func waitsForOFDLock(thread uint32) bool {
	fields := systemCall(thread)
	if len(fields) < 3 || fields[0] != strconv.Itoa(unix.SYS_FCNTL) {
		return false
	}
	command, err := strconv.ParseUint(fields[2], 0, 64)
	return err == nil && uint32(command) == fcntlOFDSetLkw
}
