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

// lockTable is this mount's part in the locks of all nodes (U10). They are held by the namespace; here stands who
// waits for one, and which owners must be freed when a file is closed.
//
// A lock of fcntl(2) belongs to a process: the kernel names it in FLUSH, which it sends whenever the process closes a
// descriptor of the file. Locks of flock(2) and those of open files belong to the handle, and go with RELEASE; the
// kernel sends no unlock for them. It does not say which locks are of open files either, so RELEASE frees everything
// of those who asked through its handle last.
type lockTable struct {
	f       *filesystem
	tickets atomic.Uint64
	waiting atomic.Int32
	ready   chan struct{} // closed when what was locked here before is going to be freed before anything else

	mu     sync.Mutex
	wake   chan struct{} // closed and replaced when locks were changed anywhere
	paused chan struct{} // closed while nobody is to wait for a lock: who does is to come back later
}

// closeGrace is how long a lock that cannot be had at once, or is asked about, is waited for all the same. When the last close(2) of
// whoever has it returned, that may not be known yet: the kernel sends RELEASE and does not wait.
const closeGrace = 2 * time.Millisecond

// graceOfClose lets that time pass.
func waitCloseGrace(ctx context.Context) {
	pause := time.NewTimer(closeGrace)
	defer pause.Stop()
	select {
	case <-pause.C:
	case <-ctx.Done():
	}
}

// holderPause is after how long who waits for a lock asks again: whoever has it may have fallen silent.
const holderCheckInterval = 5 * time.Second

func newLockTable(f *filesystem) *lockTable {
	return &lockTable{f: f, ready: make(chan struct{}), wake: make(chan struct{}), paused: make(chan struct{})}
}

// lockRetry is after how long what must be said about locks is tried again. A Store that is to fail without a majority refuses it.
const lockRetryInterval = time.Second

// insist calls do until it has worked or the mount is gone.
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

// run frees what was locked here before: by an earlier life of the node, or an earlier mount. Locks are given only
// after that.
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

// applied is told of each operation of the namespace.
func (t *lockTable) onApply(op []byte) {
	if t.waiting.Load() == 0 || !namespace.ChangesLocks(op) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	close(t.wake)
	t.wake = make(chan struct{})
}

// changed returns what is closed when locks are changed from now on.
func (t *lockTable) changed() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.wake
}

// clear has everybody who waits for a lock leave the queue and be served later, or ends that.
func (t *lockTable) setPaused(paused bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if paused {
		close(t.paused)
	} else {
		t.paused = make(chan struct{})
	}
}

// left returns what is closed when who waits is to leave.
func (t *lockTable) pauseChan() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.paused
}

// lockers are the owners that may have locks of a file through this mount.
type lockOwners struct {
	count atomic.Int32 // len(all), so that the common case takes no lock
	used  atomic.Bool  // there was one since the kernel has known the file

	// ending is held from when RELEASE finds that an owner is done until the end of its locks is submitted. Who asks for a lock
	// meanwhile may have the same name: the kernel names open files by their address, and the next one gets it.
	releaseMu killableMutex

	mu  sync.Mutex
	all map[uint64]*handle // through which each asked for its latest lock
}

func (l *lockOwners) add(ctx context.Context, owner uint64, h *handle) {
	l.used.Store(true)
	if l.releaseMu.lock(ctx) == nil { // else the caller is being killed, and needs no lock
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

// remove says whether the owner was there.
func (l *lockOwners) remove(owner uint64) bool {
	return l.removeIf(owner, func(*handle) bool { return true })
}

// restore notes an owner again whose locks are not free yet, unless it has asked for others since. The handle is gone.
func (l *lockOwners) restore(owner uint64, released *handle) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, ok := l.all[owner]; !ok {
		l.all[owner] = released
		l.count.Store(int32(len(l.all)))
	}
}

// has says whether the owner is there.
func (l *lockOwners) has(owner uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, ok := l.all[owner]
	return ok
}

// removeLast is remove for a handle that is gone. RELEASE comes some time after close(2) returned: by then the process may have opened
// the file again and locked it anew, which is another handle's business.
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

// wanted is a request for a lock, or for its end.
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

// GetLk is fcntl(2) with F_GETLK: who has a lock that stands in the way. A process of another node is told as 0.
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

// SetLk is a lock that is had at once or not at all, or given up.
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

// unlock gives a lock up. What was written under it comes first.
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

// tryLock takes a lock if it can be had.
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
	req.registerOwner(ctx) // first, so that whoever closes the file meanwhile frees it
	res, err := f.requestLock(ctx, namespace.SetLock{Ino: req.ino, Lock: req.lock})
	if res.Granted {
		f.finishAcquire(ctx, req)
	}
	return res.Granted, err
}

// askLock has an operation carried out that asks for a lock. What stands in the way of a node that has been silent for long is
// taken from it. Its other locks are left: if nobody wants them before it is back, its programs have not lost them.
func (f *filesystem) requestLock(ctx context.Context, op namespace.SetLock) (namespace.LockResult, error) {
	for {
		res, err := f.lockResult(ctx, op.Encode())
		l := &res.Holder
		if err != nil || res.Granted || !f.store.Silent(l.Owner.Node) {
			return res, err
		}
		f.throttled.warn("a lock of a silent node is taken from it", "holder", l.Owner.Node, "inode", op.Ino)
		free := namespace.Unlock{Ino: op.Ino, Owner: l.Owner, Whole: l.Whole, Start: l.Start, End: l.End}
		if _, err := f.do(ctx, ids.Namespace, free.Encode()); err != nil {
			return res, err
		}
	}
}

// locked is called when a lock was given. What was written under it before is to be seen.
func (f *filesystem) finishAcquire(ctx context.Context, req *lockRequest) {
	req.registerOwner(ctx) // again: another thread of the process may have closed the file since it was asked for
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

// noted has the lock freed when the file is closed.
func (req *lockRequest) registerOwner(ctx context.Context) {
	req.h.n.mutableFile().lockOwners.add(ctx, req.lock.Owner.ID, req.h)
	req.h.addLockOwner(req.lock.Owner.ID)
}

// SetLkw is a lock that is waited for. Any signal ends that, unless the lock has come: the kernel begins anew if the
// program wants that.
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

// errLater says that a request is to be served later.
var errPostponed = errors.New("the mount pauses")

// waitLock stands in the queue for a lock until it is had or signal is closed. It fails with errLater if nobody is to wait at present.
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

// stopWaiting leaves the queue. If the lock has come meanwhile, all is well.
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

// leaveQueue is for who is told that the wait for a lock has failed, though it may go on: the caller is being killed, or there is no
// majority. The lock would come to nobody. If the file was closed before the wait has ended, what came until then is freed as well.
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

// afterwards has something done about the locks of a file that no caller waits for, until it has worked or the mount is gone.
func (f *filesystem) retryInBackground(n *node, do func() error) {
	f.nodes.open(n) // or the kernel might come to know the file anew, with other lockers
	f.errand(func() {
		retry(f.ctx, do)
		f.nodes.close(n)
		f.reaper.onUnused(n.ino)
	})
}

// freeOwner gives up the locks that an owner has of a file. It returns when that is submitted.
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

// closeLocks frees the locks of a process that closes a descriptor of the file. Nobody comes back for them: if that cannot be
// submitted, because the process is being killed or there is no majority, it is done afterwards.
func (f *filesystem) onFlush(ctx context.Context, h *handle, owner uint64) error {
	l := &h.n.file().lockOwners
	if !l.remove(owner) {
		return nil
	}
	call, err := f.unlockAll(ctx, h.n, owner)
	if err != nil {
		released := &handle{n: h.n} // the process may go on, and lock the file anew through the same handle
		l.restore(owner, released)
		f.retryInBackground(h.n, func() error { return f.releaseOwner(h.n, owner, released) })
		return err
	}
	_, err = await(ctx, call)
	return err
}

// releaseLocks frees the locks that came through a handle that is closed for good.
func (f *filesystem) onRelease(h *handle) {
	owners := h.takeLockOwners()
	if h.n.file().lockOwners.count.Load() == 0 {
		return // a reader of requests may not wait here
	}
	for _, owner := range owners {
		if f.releaseOwner(h.n, owner, h) != nil {
			f.retryInBackground(h.n, func() error { return f.releaseOwner(h.n, owner, h) })
		}
	}
}

// endLocks frees the locks of an owner who asked for the latest through a handle that is gone.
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
		f.throttled.warn("locks of a file that was closed are not free yet", "inode", n.ino, "error", err)
		l.restore(owner, released)
	}
	return err
}

// fcntlOpenFile is F_OFD_SETLKW.
const fcntlOFDSetLkw = 38

// asksForOpenFile says whether a thread that waits in fcntl(2) wants a lock of an open file. FUSE does not say, but
// no deadlock may be seen in such locks: one thread may wait for what another frees. The thread's second argument is
// the command. Where that cannot be read the lock is taken to be a process's.
func waitsForOFDLock(thread uint32) bool {
	fields := systemCall(thread)
	if len(fields) < 3 || fields[0] != strconv.Itoa(unix.SYS_FCNTL) {
		return false
	}
	command, err := strconv.ParseUint(fields[2], 0, 64)
	return err == nil && uint32(command) == fcntlOFDSetLkw
}
