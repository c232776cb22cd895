package fusefs

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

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
	req := lockRequest{h: h, ino: ids.Ino(f.history.LockNumber(h.n.past())), typ: in.Lk.Typ, lock: namespace.Lock{
		Owner: f.locks.lockOwner(in.Owner), Exclusive: in.Lk.Typ == syscall.F_WRLCK, Start: in.Lk.Start,
		End: in.Lk.End, PID: in.Lk.Pid,
	}}
	if in.LkFlags&fuse.FUSE_LK_FLOCK != 0 {
		req.lock.Flock, req.lock.Start, req.lock.End = true, 0, namespace.MaxLockEnd
	}
	if req.lock.Start > req.lock.End || req.lock.End > namespace.MaxLockEnd || in.Lk.Typ > syscall.F_UNLCK {
		return lockRequest{}, fuse.EINVAL
	}
	return req, fuse.OK
}

// mayRelease reports whether the request can give up a lock that its owner holds: by a downgrade,
// or by a conversion of flock(2), which is not atomic.
func (req *lockRequest) mayRelease() bool {
	return (!req.lock.Exclusive || req.lock.Flock) && req.h.n.file().lockOwners.has(req.lock.Owner.ID)
}

// registerOwner arranges for the lock to be released when the file is closed.
func (req *lockRequest) registerOwner(ctx context.Context) {
	req.h.n.mutableFile().lockOwners.add(ctx, req.lock.Owner.ID, req.h)
	req.h.addLockOwner(req.lock.Owner.ID)
}

// revalidateAfterLock returns once the mappings of the locked file, and of all others that the lock
// may guard, show what was submitted before the lock was last released (U24).
func (f *filesystem) revalidateAfterLock(ctx context.Context, locked *node) {
	if f.store.Local() { // one order: the earlier writes were applied before the grant
		// A batch completes its calls before it reports its writes. This read waits for the reports.
		if _, err := f.reads.Latest(ctx, ids.Namespace); err != nil {
			return // the next read reports the error
		}
		if locked.live() {
			f.pages.revalidate(ctx, locked)
		}
		f.pages.revalidateOpenFiles(ctx)
		return
	}
	files := f.handles.liveFiles()
	var subs []ids.Subgroup
	for _, n := range files {
		sub := f.store.DataShard(n.ino)
		subs = append(subs, sub)
		if n.file().remote.unread.Load() {
			f.unlessDown(ctx, n, f.readNewContents)
		}
	}
	slices.Sort(subs)
	down, err := f.reads.CatchUp(ctx, slices.Compact(subs))
	if err != nil {
		return // the next read reports the error
	}
	for _, n := range files {
		_, stale := f.pages.findMark(n.ino)
		if slices.Contains(down, f.store.DataShard(n.ino)) ||
			(stale || n == locked && f.pages.isStale(n)) && !f.unlessDown(ctx, n, f.pages.refresh) {
			f.pages.dropUnverified(ctx, n)
		}
	}
}

// unlessDown calls do, and reports whether it returned before the file's group went down.
func (f *filesystem) unlessDown(ctx context.Context, n *node, do func(context.Context, *node)) bool {
	_, err := vfs.FetchUnlessDown(ctx, f.store, f.store.DataShard(n.ino), func(ctx context.Context) (struct{}, error) {
		do(ctx, n)
		return struct{}{}, nil
	})
	return err == nil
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

// GetLk is fcntl(2) with F_GETLK: it returns a conflicting lock, if any. A holder on another node
// has PID 0.
func (f *filesystem) GetLk(cancel <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	req, bad := f.parseLockRequest(in)
	if bad != fuse.OK {
		return bad
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	test := namespace.TestLock{Ino: req.ino, Lock: req.lock}.Encode()
	res, err := f.locks.lockResult(ctx, test)
	if err == nil && !res.Granted {
		waitCloseGrace(ctx)
		res, err = f.locks.lockResult(ctx, test)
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
	defer ctx.End()
	if req.typ == syscall.F_UNLCK {
		return f.toStatus("unlock", f.locks.unlock(ctx, &req))
	}
	acquired, err := f.locks.tryLock(ctx, &req)
	if err == nil && !acquired {
		waitCloseGrace(ctx)
		acquired, err = f.locks.tryLock(ctx, &req)
	}
	if err == nil && !acquired {
		return status(errs.WouldBlock)
	}
	return f.lockStatus(err)
}

// SetLkw acquires a lock, waiting if necessary. Any signal interrupts the wait unless the lock has
// been granted; the kernel restarts the call if the application asked for that.
func (f *filesystem) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	req, bad := f.parseLockRequest(in)
	if bad != fuse.OK {
		return bad
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	if req.typ == syscall.F_UNLCK {
		return f.toStatus("unlock", f.locks.unlock(ctx, &req))
	}
	acquired, err := f.locks.tryLock(ctx, &req)
	if err != nil || acquired {
		return f.lockStatus(err)
	}
	f.locks.waiting.Add(1)
	defer f.locks.waiting.Add(-1)
	defer f.store.DeliverEagerly()()
	// OFD locks are exempt from deadlock detection, because another thread may release them. FUSE does
	// not pass the command of fcntl(2).
	err = f.locks.waitLock(ctx, cancel, &req, !req.lock.Flock && !proc.SyscallOf(in.Pid).WaitsForOFDLock())
	return f.lockStatus(err)
}

func (f *filesystem) lockStatus(err error) fuse.Status {
	if errors.Is(err, errPostponed) {
		return statusPostponed
	}
	return f.toStatus("lock", err)
}
