package filelocks_test

import (
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
)

// A Set and a program exclude each other, with fcntl(2) as with flock(2). dfs restore would
// otherwise replace the contents of a database that is in use.
func TestLockSetExcludesBothKinds(t *testing.T) {
	for _, flock := range []bool{false, true} {
		fs := vfstest.NewMount(t)
		h := fs.CreateFile("f", unix.O_RDWR)
		program := lockOf(h, 5)
		program.Flock = flock
		program.Exclusive = false
		set := fs.Locks.NewSet(77)
		must(t, fs.Locks.TryLock(fs.Caller(), program))
		holder, err := set.TryLock(t.Context(), h.File.Ino)
		if err != nil || holder == nil || set.Owns(*holder) || set.Has(h.File.Ino) {
			t.Errorf("flock %v: the set has met the holder %v, with the error %v", flock, holder, err)
		}
		must(t, fs.Locks.Unlock(fs.Caller(), program))
		holder, err = set.TryLock(t.Context(), h.File.Ino)
		if err != nil || holder != nil || !set.Has(h.File.Ino) {
			t.Fatalf("flock %v: a free file has the holder %v, with the error %v", flock, holder, err)
		}
		if err := fs.Locks.TryLock(fs.Caller(), program); errs.KindOf(err) != errs.WouldBlock {
			t.Errorf("flock %v: the program's lock: %v", flock, err)
		}
		lock, found, err := fs.Locks.TestLock(fs.Caller(), program)
		if err != nil || !found || lock.PID != 77 {
			t.Errorf("flock %v: the program sees the lock %+v, with the error %v", flock, lock, err)
		}
	}
}

// A Set leaves no lock behind: not if it has got only one of a file's two locks, and not if the
// release fails at first. No close(2) would ever release such a lock.
func TestLockSetLeavesNoLock(t *testing.T) {
	fs := vfstest.NewMount(t)
	free, taken := fs.CreateFile("free", unix.O_RDWR), fs.CreateFile("taken", unix.O_RDWR)
	program := lockOf(taken, 5)
	program.Flock = true
	must(t, fs.Locks.TryLock(fs.Caller(), program))
	set := fs.Locks.NewSet(77)
	_, err := set.TryLock(t.Context(), free.File.Ino)
	must(t, err)
	_, err = set.TryLock(t.Context(), taken.File.Ino)
	must(t, err)
	fs.Cluster.NoQuorum.Store(true)
	set.Close(t.Context())
	fs.Cluster.NoQuorum.Store(false)
	vfstest.Eventually(t, "only the program's lock is left", func() bool {
		return len(holders(fs, free)) == 0 && len(holders(fs, taken)) == 1
	})
}
