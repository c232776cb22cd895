package filelocks_test

import (
	"context"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/filelocks"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// lockOf returns the request of an owner for an exclusive lock on a whole file.
func lockOf(h *vfs.Handle, owner uint64) filelocks.Request {
	return filelocks.Request{
		Handle: &h.Locks,
		Lock:   locks.Lock{Owner: locks.Owner{ID: owner}, Exclusive: true, End: locks.MaxEnd},
	}
}

// holders returns the owners of the locks on a file.
func holders(fs *vfstest.Mount, h *vfs.Handle) (all []locks.Owner) {
	fs.Cluster.Drain()
	for _, l := range locks.Held(fs.Cluster.Rows(ids.Namespace), h.File.Ino) {
		all = append(all, l.Owner)
	}
	return all
}

// lockRemotely locks a file as another node.
func lockRemotely(fs *vfstest.Mount, h *vfs.Handle) (unlock func()) {
	l := lockOf(h, 1).Lock
	l.Owner.Node, l.Owner.Incarnation = vfstest.Other, 3
	fs.Cluster.MustFrom(vfstest.Other, ids.Namespace, locks.SetLock{Ino: h.File.Ino, Lock: l}.Encode())
	return func() {
		fs.Cluster.MustFrom(vfstest.Other, ids.Namespace,
			locks.Unlock{Ino: h.File.Ino, Owner: l.Owner, End: l.End}.Encode())
	}
}

// queue starts to wait for a lock as owner 5, and returns once the request is queued.
func queue(ctx context.Context, fs *vfstest.Mount, h *vfs.Handle) (result <-chan error, isQueued func() bool) {
	done, ticket := make(chan error, 1), fs.Locks.Save()+1
	go func() { done <- fs.Locks.Lock(index.NewScope(ctx), lockOf(h, 5), func() bool { return true }) }()
	owner := locks.Owner{Node: vfstest.Self, Incarnation: 1, ID: 5}
	isQueued = func() bool { return locks.IsWaiting(fs.Cluster.Rows(ids.Namespace), h.File.Ino, owner, ticket) }
	vfstest.Eventually(fs.T, "the request is queued", isQueued)
	return done, isQueued
}

// U10: a waiter acquires the lock when it is released, unless a signal or a pause has ended the wait.
func TestWaitForLock(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	unlock := lockRemotely(fs, h)

	signal := make(chan struct{})
	result, isQueued := queue(fs.CallerAs(0, signal), fs, h)
	close(signal)
	if err := <-result; errs.KindOf(err) != errs.Interrupted || isQueued() {
		t.Fatalf("an interrupted wait returned %v, or is still queued", err)
	}

	result, isQueued = queue(fs.Caller(), fs, h)
	fs.Pause.Set(true)
	if err := <-result; err != state.ErrPostponed || isQueued() {
		t.Fatalf("U19: a paused wait returned %v, or is still queued", err)
	}
	fs.Pause.Set(false)

	result, _ = queue(fs.Caller(), fs, h)
	unlock()
	must(t, <-result)
	if owners := holders(fs, h); len(owners) != 1 || owners[0].ID != 5 {
		t.Fatalf("held by %v", owners)
	}
	must(t, fs.Locks.Unlock(fs.Caller(), lockOf(h, 5)))
	if len(holders(fs, h)) != 0 || fs.Kernel.PageOuts.Load() == 0 {
		t.Error("U24: the lock is still held, or was released without writing out mappings")
	}
}

// U28: the waiters look again if the report that grants a lock may have been lost.
func TestMissedOperationsWakeWaiters(t *testing.T) {
	fs := vfstest.NewMount(t)
	changed := fs.Locks.Changed()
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
	fs := vfstest.NewMount(t)
	kept := fs.CreateFile("f", unix.O_RDWR)
	killed, kill := context.WithCancel(t.Context())
	kill()
	flush := func(ctx context.Context, h *vfs.Handle) {
		if p := fs.Flush(ctx, h, 5); <-vfstest.Then(p, true) == nil {
			t.Error("U10: the close succeeded without its unlock")
		}
	}
	for name, end := range map[string]func(*vfs.Handle){
		"killed": func(h *vfs.Handle) {
			fs.Cluster.NoQuorum.Store(true) // only a call that has to wait is interrupted
			flush(killed, h)
			fs.Cluster.NoQuorum.Store(false)
			fs.CloseFile(h)
		},
		"close without quorum": func(h *vfs.Handle) {
			fs.Cluster.NoQuorum.Store(true)
			flush(fs.Caller(), h)
			fs.CloseFile(h)
		},
		"release without quorum": func(h *vfs.Handle) {
			fs.Cluster.NoQuorum.Store(true)
			fs.CloseFile(h)
		},
	} {
		h := fs.OpenFile(kept.File, unix.O_RDWR)
		must(t, fs.Locks.TryLock(fs.Caller(), lockOf(h, 5)))
		end(h)
		fs.Cluster.NoQuorum.Store(false)
		vfstest.Eventually(t, name+": the lock is free", func() bool { return len(holders(fs, h)) == 0 })
	}
	must(t, fs.Locks.TryLock(fs.Caller(), lockOf(kept, 5)))
	fs.Cluster.NoQuorum.Store(true)
	flush(fs.Caller(), kept)
	fs.Cluster.NoQuorum.Store(false)
	must(t, fs.Locks.TryLock(fs.Caller(), lockOf(kept, 5)))
	must(t, fs.Tasks.Wait(t.Context())) // for the unlocks in the background
	if len(holders(fs, kept)) != 1 {
		t.Error("U10: a retried unlock dropped a lock that was acquired later")
	}
}

// U10: a process that is killed while waiting does not acquire the lock later, regardless of when
// its file is closed.
func TestKilledWaiterGetsNoLock(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	unlock := lockRemotely(fs, h)
	killed, kill := context.WithCancel(t.Context())
	result, isQueued := queue(killed, fs, h)
	kill()
	if err := <-result; errs.KindOf(err) != errs.Interrupted {
		t.Fatalf("U10: killed: %v", err)
	}
	vfstest.Eventually(t, "the request leaves the queue", func() bool { return !isQueued() })
	unlock()
	if owners := holders(fs, h); len(owners) != 0 {
		t.Errorf("U10: held by %v", owners)
	}
}

// U10: if a soft mount starts without quorum, locking becomes available once quorum returns.
func TestLockStartupIsRetried(t *testing.T) {
	store := vfstest.NewStore(t)
	store.NoQuorum.Store(true)
	fs := vfstest.NewFS(t, vfs.Config{Store: store})
	go fs.Start(t.Context())
	vfstest.Eventually(t, "the first attempt is rejected", func() bool { return store.Refused.Load() > 0 })
	store.NoQuorum.Store(false)
	must(t, fs.Locks.AwaitStart(t.Context()))
}

// U7, U10, U19: a filesystem that continues another reports its write errors and releases its locks.
func TestRestoredHandle(t *testing.T) {
	old := vfstest.NewMount(t)
	h := old.CreateFile("f", unix.O_RDWR)
	old.Cluster.FailWrites(errs.NoSpace)
	must(t, old.WriteText(h, 0, "lost"))
	must(t, old.Locks.TryLock(old.Caller(), lockOf(h, 5)))
	must(t, old.Quiesce(t.Context()))
	saved := h.Save()

	fs, f := vfstest.NewFS(t, vfs.Config{Store: old.Cluster}), &vfs.File{Ino: h.File.Ino}
	fs.Restore(old.Save())
	f.Restore(h.File.Save())
	h, err := fs.RestoreHandle(f, saved)
	must(t, err)
	for _, want := range []errs.Kind{errs.NoSpace, errs.OK} {
		if err := <-vfstest.Then(fs.Fsync(t.Context(), h), true); errs.KindOf(err) != want {
			t.Errorf("fsync: %v, want %v", err, want)
		}
	}
	if len(holders(old, h)) != 1 {
		t.Error("the lock has not survived")
	}
	fs.Release(h, func() {})
	if owners := holders(old, h); len(owners) != 0 {
		t.Errorf("held by %v after the last close", owners)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A killed caller does not block on the mutex of a release, which may be waiting for quorum.
func TestKilledCallerPassesRelease(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	fs.Cluster.Hold(true)
	held := h.Locks.File.MutableOwners().ReleaseMu()
	must(t, held.Lock(t.Context()))
	defer held.Unlock()
	done := make(chan error, 1)
	go func() { done <- fs.Locks.TryLock(fs.Signaled(vfstest.KilledUser), lockOf(h, 5)) }()
	vfstest.Eventually(t, "the killed caller stops waiting", func() bool { return len(done) > 0 })
}
