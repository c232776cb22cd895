package vfs

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// The kernel refuses to write to a running program (ETXTBSY), but knows only the programs of its
// own machine. To tell the other machines, a handle that execve(2) has opened holds a shared lock
// in the namespace (U27). The lock is on the inode number with the bit locks.ExecLock, so it cannot
// conflict with the locks of applications. A writer takes no lock, and only checks whether such a
// lock exists.

// OpenForExec is the kernel's __FMODE_EXEC in the flags of OPEN.
const OpenForExec = 0x20

// beginExec takes the lock if a handle was opened by execve(2). The program does not wait for the
// lock. If the request cannot be submitted, the program runs without the lock.
func (fs *FS) beginExec(ctx context.Context, h *Handle) {
	if h.Flags&OpenForExec == 0 || fs.cfg.Standalone {
		return
	}
	fs.locks.listen()
	h.execOwner = fs.locks.tickets.Add(1)
	lock := locks.Lock{Owner: fs.locks.lockOwner(h.execOwner), Flock: true, End: locks.MaxEnd}
	op := locks.SetLock{Ino: h.File.Ino | locks.ExecLock, Lock: lock}
	_, _ = fs.ops.submit(ctx, ids.Namespace, op.Encode(), nil, SubmitOptions{})
}

// endExec releases what beginExec took.
func (fs *FS) endExec(h *Handle) {
	if h.execOwner == 0 {
		return
	}
	op := locks.Unlock{
		Ino: h.File.Ino | locks.ExecLock, Owner: fs.locks.lockOwner(h.execOwner), Flock: true,
		End: locks.MaxEnd,
	}
	fs.locks.retryInBackground(h, func() error {
		_, err := fs.ops.do(fs.ctx, ids.Namespace, op.Encode())
		return err
	})
}

// checkNotRunning returns errs.TextBusy if another node executes the file. The caller has just read
// the current namespace.
func (fs *FS) checkNotRunning(ctx index.Scope, f *File) error {
	number := f.Ino | locks.ExecLock
	current := true
	res, err := fs.locks.confirm(ctx, number, func() (locks.Result, error) {
		if !current {
			if _, err := fs.Reads.Newest(ctx); err != nil {
				return locks.Result{}, err
			}
		}
		current = false
		r := fs.store.Applied(ctx, ids.Namespace)
		for _, l := range locks.Held(r, number) {
			if l.Owner.Node != fs.store.Self() && !fs.store.Silent(l.Owner.Node) {
				return locks.Result{Holder: l}, nil
			}
		}
		return locks.Result{Granted: true}, r.Err()
	})
	if err == nil && !res.Granted {
		return errs.New(errs.TextBusy, "inode %d is being executed on another node", f.Ino)
	}
	return err
}
