package vfs_test

import (
	"context"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// lockOf returns the request of an owner for an exclusive lock on a whole file.
func lockOf(h *vfs.Handle, owner uint64) vfs.LockRequest {
	return vfs.LockRequest{
		Handle: h,
		Lock:   locks.Lock{Owner: locks.Owner{ID: owner}, Exclusive: true, End: locks.MaxEnd},
	}
}

// holders returns the owners of the locks on a file.
func (fs *testFS) holders(h *vfs.Handle) (all []locks.Owner) {
	fs.store.Drain()
	for _, l := range locks.Held(fs.store.Rows(ids.Namespace), h.File.Ino) {
		all = append(all, l.Owner)
	}
	return all
}

// lockRemotely locks a file as another node.
func (fs *testFS) lockRemotely(h *vfs.Handle) (unlock func()) {
	l := lockOf(h, 1).Lock
	l.Owner.Node, l.Owner.Incarnation = vfstest.Other, 3
	fs.store.MustFrom(vfstest.Other, ids.Namespace, locks.SetLock{Ino: h.File.Ino, Lock: l}.Encode())
	return func() {
		fs.store.MustFrom(vfstest.Other, ids.Namespace,
			locks.Unlock{Ino: h.File.Ino, Owner: l.Owner, End: l.End}.Encode())
	}
}

// queue starts to wait for a lock as owner 5, and returns once the request is queued.
func (fs *testFS) queue(ctx context.Context, h *vfs.Handle) (result <-chan error, isQueued func() bool) {
	done, ticket := make(chan error, 1), fs.LastTicket()+1
	go func() { done <- fs.Lock(index.NewScope(ctx), lockOf(h, 5), func() bool { return true }) }()
	owner := locks.Owner{Node: vfstest.Self, Incarnation: 1, ID: 5}
	isQueued = func() bool { return locks.IsWaiting(fs.store.Rows(ids.Namespace), h.File.Ino, owner, ticket) }
	eventually(fs.t, "the request is queued", isQueued)
	return done, isQueued
}

// U10: a waiter acquires the lock when it is released, unless a signal or a pause has ended the wait.
func TestWaitForLock(t *testing.T) {
	fs := newFS(t)
	h := fs.create("f", unix.O_RDWR)
	unlock := fs.lockRemotely(h)

	signal := make(chan struct{})
	result, isQueued := fs.queue(fs.callerAs(0, signal), h)
	close(signal)
	if err := <-result; errs.KindOf(err) != errs.Interrupted || isQueued() {
		t.Fatalf("an interrupted wait returned %v, or is still queued", err)
	}

	result, isQueued = fs.queue(fs.caller(), h)
	fs.SetPaused(true)
	if err := <-result; err != vfs.ErrPostponed || isQueued() {
		t.Fatalf("U19: a paused wait returned %v, or is still queued", err)
	}
	fs.SetPaused(false)

	result, _ = fs.queue(fs.caller(), h)
	unlock()
	must(t, <-result)
	if holders := fs.holders(h); len(holders) != 1 || holders[0].ID != 5 {
		t.Fatalf("held by %v", holders)
	}
	must(t, fs.Unlock(fs.caller(), lockOf(h, 5)))
	if len(fs.holders(h)) != 0 || fs.kernel.WriteBacks.Load() == 0 {
		t.Error("U24: the lock is still held, or was released without writing back mappings")
	}
}

// U28: the waiters look again if the report that grants a lock may have been lost.
func TestMissedOperationsWakeWaiters(t *testing.T) {
	fs := newFS(t)
	changed := fs.LocksChanged()
	fs.OnApply(ids.Namespace, 0, 0, nil)
	select {
	case <-changed:
	default:
		t.Error("the waiters were not woken")
	}
}

// U10: an unlock that fails at close, because the process is being killed or a soft mount has no
// quorum, is retried in the background.
func TestUnlockIsRetried(t *testing.T) {
	fs := newFS(t)
	kept := fs.create("f", unix.O_RDWR)
	killed, kill := context.WithCancel(t.Context())
	kill()
	flush := func(ctx context.Context, h *vfs.Handle) {
		if p := fs.Flush(ctx, h, 5); <-then(p, true) == nil {
			t.Error("U10: the close succeeded without its unlock")
		}
	}
	for name, end := range map[string]func(*vfs.Handle){
		"killed": func(h *vfs.Handle) {
			fs.store.NoQuorum.Store(true) // only a call that has to wait is interrupted
			flush(killed, h)
			fs.store.NoQuorum.Store(false)
			fs.release(h)
		},
		"close without quorum": func(h *vfs.Handle) {
			fs.store.NoQuorum.Store(true)
			flush(fs.caller(), h)
			fs.release(h)
		},
		"release without quorum": func(h *vfs.Handle) {
			fs.store.NoQuorum.Store(true)
			fs.release(h)
		},
	} {
		h := fs.open(kept.File, unix.O_RDWR)
		must(t, fs.TryLock(fs.caller(), lockOf(h, 5)))
		end(h)
		fs.store.NoQuorum.Store(false)
		eventually(t, name+": the lock is free", func() bool { return len(fs.holders(h)) == 0 })
	}
	must(t, fs.TryLock(fs.caller(), lockOf(kept, 5)))
	fs.store.NoQuorum.Store(true)
	flush(fs.caller(), kept)
	fs.store.NoQuorum.Store(false)
	must(t, fs.TryLock(fs.caller(), lockOf(kept, 5)))
	eventually(t, "background unlocks finish", func() bool { return kept.File.Opens() == 1 })
	if len(fs.holders(kept)) != 1 {
		t.Error("U10: a retried unlock dropped a lock that was acquired later")
	}
}

// U10: a process that is killed while waiting does not acquire the lock later, regardless of when
// its file is closed.
func TestKilledWaiterGetsNoLock(t *testing.T) {
	fs := newFS(t)
	h := fs.create("f", unix.O_RDWR)
	unlock := fs.lockRemotely(h)
	killed, kill := context.WithCancel(t.Context())
	result, isQueued := fs.queue(killed, h)
	kill()
	if err := <-result; errs.KindOf(err) != errs.Interrupted {
		t.Fatalf("U10: killed: %v", err)
	}
	eventually(t, "the request leaves the queue", func() bool { return !isQueued() })
	unlock()
	if holders := fs.holders(h); len(holders) != 0 {
		t.Errorf("U10: held by %v", holders)
	}
}

// U10: if a soft mount starts without quorum, locking becomes available once quorum returns.
func TestLockStartupIsRetried(t *testing.T) {
	store := vfstest.NewStore(t)
	store.NoQuorum.Store(true)
	fs := vfstest.NewFS(t, vfs.Config{Store: store})
	go fs.Start(t.Context())
	eventually(t, "the first attempt is rejected", func() bool { return store.Refused.Load() > 0 })
	store.NoQuorum.Store(false)
	must(t, fs.AwaitStart(t.Context()))
}

// U7, U10, U19: a filesystem that continues another reports its write errors and releases its locks.
func TestRestoredHandle(t *testing.T) {
	old := newFS(t)
	h := old.create("f", unix.O_RDWR)
	old.store.FailWrites(errs.NoSpace)
	must(t, old.write(h, 0, "lost"))
	must(t, old.TryLock(old.caller(), lockOf(h, 5)))
	must(t, old.Quiesce(t.Context()))
	saved := h.Save()

	fs, f := vfstest.NewFS(t, vfs.Config{Store: old.store}), &vfs.File{Ino: h.File.Ino}
	fs.Restore(old.Save())
	f.Restore(h.File.Save())
	h, err := fs.RestoreHandle(f, saved)
	must(t, err)
	for _, want := range []errs.Kind{errs.NoSpace, errs.OK} {
		if err := <-then(fs.Fsync(t.Context(), h), true); errs.KindOf(err) != want {
			t.Errorf("fsync: %v, want %v", err, want)
		}
	}
	if len(old.holders(h)) != 1 {
		t.Error("the lock has not survived")
	}
	fs.Release(h, func() {})
	if holders := old.holders(h); len(holders) != 0 {
		t.Errorf("held by %v after the last close", holders)
	}
}
