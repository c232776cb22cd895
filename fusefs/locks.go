package fusefs

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/filelocks"
	"dfs/namespace/locks"
)

// lockRequest checks a request to lock or unlock, and converts it.
func (f *filesystem) lockRequest(in *fuse.LkIn) (filelocks.Request, fuse.Status) {
	h := f.handles.file(in.Fh)
	if h == nil {
		return filelocks.Request{}, f.handles.refuse(in.Fh)
	}
	l := locks.Lock{
		Owner: locks.Owner{ID: in.Owner}, Exclusive: in.Lk.Typ == syscall.F_WRLCK,
		Start: in.Lk.Start, End: in.Lk.End, PID: in.Lk.Pid,
	}
	if in.LkFlags&fuse.FUSE_LK_FLOCK != 0 {
		l.Flock = true
		l.Start = 0
		l.End = locks.MaxEnd
	}
	if l.Start > l.End || l.End > locks.MaxEnd || in.Lk.Typ > syscall.F_UNLCK {
		return filelocks.Request{}, fuse.EINVAL
	}
	return filelocks.Request{Handle: &h.file.Locks, Lock: l}, fuse.OK
}

// GetLk is fcntl(2) with F_GETLK: it returns a conflicting lock, if any. A holder on another node
// has PID 0.
func (f *filesystem) GetLk(cancel <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) (code fuse.Status) {
	req, bad := f.lockRequest(in)
	if bad != fuse.OK {
		return bad
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	holder, found, err := f.fs.Locks.TestLock(ctx, req)
	if !found {
		out.Lk = in.Lk
		out.Lk.Typ = syscall.F_UNLCK
		return f.toStatus("getlk", err)
	}
	out.Lk = fuse.FileLock{Start: holder.Start, End: holder.End, Typ: syscall.F_RDLCK}
	if holder.Exclusive {
		out.Lk.Typ = syscall.F_WRLCK
	}
	if holder.Owner.Node == f.store.Self() {
		out.Lk.Pid = holder.PID
	}
	return fuse.OK
}

// SetLk acquires a lock without waiting, or releases one.
func (f *filesystem) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return f.setLock(cancel, in, false)
}

// SetLkw acquires a lock, waiting if necessary. After a signal, the kernel restarts the call if the
// application asked for that.
func (f *filesystem) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return f.setLock(cancel, in, true)
}

func (f *filesystem) setLock(cancel <-chan struct{}, in *fuse.LkIn, wait bool) (code fuse.Status) {
	req, bad := f.lockRequest(in)
	if bad != fuse.OK {
		return bad
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	switch {
	case in.Lk.Typ == syscall.F_UNLCK:
		return f.toStatus("unlock", f.fs.Locks.Unlock(ctx, req))
	case !wait:
		return f.toStatus("lock", f.fs.Locks.TryLock(ctx, req))
	}
	// OFD locks are exempt from deadlock detection, because another thread may release them. FUSE does
	// not pass the command of fcntl(2).
	detect := func() bool { return !req.Flock && !proc.SyscallOf(in.Pid).WaitsForOFDLock() }
	return f.toStatus("lock", f.fs.Locks.Lock(ctx, req, detect))
}
