package fusefs

import (
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// The kernel refuses to write to a running program (ETXTBSY), but knows only those of its own
// machine. To tell the others, a handle opened by execve(2) holds a shared lock in the namespace,
// under a number that no file has (U27). Writers only look the lock up.

const (
	// openForExec is the kernel's __FMODE_EXEC in the flags of OPEN.
	openForExec = 0x20
	// execLockBit turns an inode number into the number under which its executions are locked.
	execLockBit = namespace.ExecLock
	// exitGrace is how long a writer waits for such a lock to go. The kernel sends RELEASE in the
	// background, so the lock outlasts the program.
	exitGrace = 500 * time.Millisecond
)

func (f *filesystem) locksExec(h *handle) bool {
	return h.flags&openForExec != 0 && h.n.live() && !f.cfg.Standalone
}

// beginExec takes the lock for handle fh if it was opened by execve(2). The program starts without
// waiting for the lock, and without it if it cannot be submitted.
func (f *filesystem) beginExec(ctx context.Context, h *handle, fh uint64) {
	if f.locksExec(h) {
		lock := namespace.Lock{Owner: f.locks.lockOwner(fh), Flock: true, End: namespace.MaxLockEnd}
		_, _ = f.ops.submit(ctx, ids.Namespace, namespace.SetLock{Ino: h.n.ino | execLockBit, Lock: lock}.Encode())
	}
}

// endExec releases what beginExec took.
func (f *filesystem) endExec(h *handle, fh uint64) {
	if f.locksExec(h) {
		op := namespace.Unlock{
			Ino: h.n.ino | execLockBit, Owner: f.locks.lockOwner(fh), Flock: true, End: namespace.MaxLockEnd,
		}
		f.locks.retryInBackground(h.n, func() error {
			_, err := f.ops.submit(f.ctx, ids.Namespace, op.Encode())
			return err
		})
	}
}

// checkNotRunning returns errs.TextBusy if another node executes the file. The caller has just read
// the current namespace.
func (f *filesystem) checkNotRunning(ctx context.Context, n *node) (err error) {
	r := f.store.Applied(ids.Namespace)
	elsewhere := func(l namespace.Lock) bool { return l.Owner.Node != f.store.Self() && !f.store.Silent(l.Owner.Node) }
	for waited := time.Duration(0); ; {
		if locks, err := f.reads.Locks(ctx, r, n.ino|execLockBit); err != nil || !slices.ContainsFunc(locks, elsewhere) {
			return err
		}
		if waited >= exitGrace {
			return errs.New(errs.TextBusy, "inode %d is being executed on another node", n.ino)
		}
		f.willWait()
		pause := max(waited, closeGrace)
		time.Sleep(pause)
		waited += pause
		if r, err = f.reads.Newest(ctx); err != nil {
			return err
		}
	}
}
