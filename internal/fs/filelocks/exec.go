package filelocks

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

// BeginExec takes the lock for a handle that execve(2) has opened. The program does not wait for
// the lock. If the request cannot be submitted, the program runs without the lock.
func (t *Table) BeginExec(ctx context.Context, h *Handle) {
	if t.cfg.Standalone {
		return
	}
	t.listen()
	h.execOwner = t.tickets.Add(1)
	lock := locks.Lock{Owner: t.lockOwner(h.execOwner), Flock: true, End: locks.MaxEnd}
	op := locks.SetLock{Ino: h.Ino | locks.ExecLock, Lock: lock}
	_, _ = t.cfg.Submit(ctx, ids.Namespace, op.Encode())
}

// endExec releases what BeginExec took.
func (t *Table) endExec(h *Handle) {
	if h.execOwner == 0 {
		return
	}
	op := locks.Unlock{
		Ino: h.Ino | locks.ExecLock, Owner: t.lockOwner(h.execOwner), Flock: true,
		End: locks.MaxEnd,
	}
	t.retryInBackground(h, func() error {
		_, err := t.cfg.Do(t.ctx, ids.Namespace, op.Encode())
		return err
	})
}

// CheckNotRunning returns errs.TextBusy if another node executes the file. The caller has just read
// the current namespace.
func (t *Table) CheckNotRunning(ctx index.Scope, ino ids.Ino) error {
	number := ino | locks.ExecLock
	current := true
	res, err := t.confirm(ctx, number, func() (locks.Result, error) {
		if !current {
			if _, err := t.cfg.Reads.Newest(ctx); err != nil {
				return locks.Result{}, err
			}
		}
		current = false
		r := t.store.Applied(ctx, ids.Namespace)
		for _, l := range locks.Held(r, number) {
			if l.Owner.Node != t.store.Self() && !t.store.Silent(l.Owner.Node) {
				return locks.Result{Holder: l}, nil
			}
		}
		return locks.Result{Granted: true}, r.Err()
	})
	if err == nil && !res.Granted {
		return errs.New(errs.TextBusy, "inode %d is being executed on another node", ino)
	}
	return err
}
