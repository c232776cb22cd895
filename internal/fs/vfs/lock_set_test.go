package vfs_test

import (
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
)

// A LockSet and a program exclude each other, with fcntl(2) as with flock(2). dfs restore would
// otherwise replace the contents of a database that is in use.
func TestLockSetExcludesBothKinds(t *testing.T) {
	for _, flock := range []bool{false, true} {
		fs := newFS(t)
		h := fs.create("f", unix.O_RDWR)
		program := lockOf(h, 5)
		program.Flock = flock
		program.Exclusive = false
		set := fs.NewLockSet(77)
		must(t, fs.TryLock(fs.caller(), program))
		holder, err := set.TryLock(t.Context(), h.File.Ino)
		if err != nil || holder == nil || set.Owns(*holder) || set.Has(h.File.Ino) {
			t.Errorf("flock %v: the set has met the holder %v, with the error %v", flock, holder, err)
		}
		must(t, fs.Unlock(fs.caller(), program))
		holder, err = set.TryLock(t.Context(), h.File.Ino)
		if err != nil || holder != nil || !set.Has(h.File.Ino) {
			t.Fatalf("flock %v: a free file has the holder %v, with the error %v", flock, holder, err)
		}
		if err := fs.TryLock(fs.caller(), program); errs.KindOf(err) != errs.WouldBlock {
			t.Errorf("flock %v: the program's lock: %v", flock, err)
		}
		lock, found, err := fs.TestLock(fs.caller(), program)
		if err != nil || !found || lock.PID != 77 {
			t.Errorf("flock %v: the program sees the lock %+v, with the error %v", flock, lock, err)
		}
	}
}

// A LockSet leaves no lock behind: not if it has got only one of a file's two locks, and not if the
// release fails at first. No close(2) would ever release such a lock.
func TestLockSetLeavesNoLock(t *testing.T) {
	fs := newFS(t)
	free, taken := fs.create("free", unix.O_RDWR), fs.create("taken", unix.O_RDWR)
	program := lockOf(taken, 5)
	program.Flock = true
	must(t, fs.TryLock(fs.caller(), program))
	set := fs.NewLockSet(77)
	_, err := set.TryLock(t.Context(), free.File.Ino)
	must(t, err)
	_, err = set.TryLock(t.Context(), taken.File.Ino)
	must(t, err)
	fs.store.NoQuorum.Store(true)
	set.Close(t.Context())
	fs.store.NoQuorum.Store(false)
	eventually(t, "only the program's lock is left", func() bool {
		return len(fs.holders(free)) == 0 && len(fs.holders(taken)) == 1
	})
}
