package kcache

import (
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
)

// recalledFile returns a file that is open here, and that another mount has just extended to 6 bytes.
func (k *fakeKernel) recalledFile() *Inode {
	k.recalls.enable(true)
	n := k.fileWith("old")
	k.open(n, unix.O_RDONLY)
	k.store.MustFrom(vfstest.Other, k.store.DataShard(n.Ino), contents.Write{Ino: n.Ino}.Encode(), []byte("longer"))
	return n
}

// U36: Refresh drops the pages and then raises the size, even if no report of the write has arrived.
// In the other order, a reader would see the zeros with which the kernel has padded the old last page.
func TestRefreshDropsPagesBeforeGrowth(t *testing.T) {
	k := newFakeKernel(t)
	n := k.recalledFile()
	var dropped bool
	var size int64
	k.invalidatePages = func(_ uint64, from int64) { dropped = dropped || from == 0 }
	k.extendSize = func(to int64) {
		size = to
		if !dropped {
			t.Error("the size grows while the old page is cached")
		}
	}
	must(t, k.Refresh(n.Ino, false))
	if size != 6 {
		t.Errorf("the kernel has the size %d", size)
	}
}

// Refresh fails if the kernel cannot be told. The mount would otherwise answer the recall, and the
// remote write would return while this kernel has the old size.
func TestRefreshReportsNoFalseSuccess(t *testing.T) {
	for name, prevent := range map[string]func(*fakeKernel){
		"during a live upgrade":      func(k *fakeKernel) { k.recalls.enable(false) },
		"before the reply to CREATE": func(k *fakeKernel) { k.invalidateAttr = func(uint64) bool { return false } },
	} {
		k := newFakeKernel(t)
		n := k.recalledFile()
		prevent(k)
		if err := k.Refresh(n.Ino, false); errs.KindOf(err) != errs.Unavailable {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Refresh goes around the locks of a local change that waits for other mounts. Two mounts that write one
// file would otherwise wait for each other forever. But the recall for a truncation waits for a local
// write, because nothing can lower the size without those locks.
func TestRefreshBesideLocalChange(t *testing.T) {
	for name, c := range map[string]struct{ localChange, localTruncation, remoteTruncation, goesAround bool }{
		"one write":         {},
		"two writes":        {localChange: true, goesAround: true},
		"truncation, write": {localChange: true, remoteTruncation: true},
		"two truncations":   {localChange: true, localTruncation: true, remoteTruncation: true, goesAround: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // the jobs of a lease.Holder end after their next pause
			k := newFakeKernel(t)
			n := k.recalledFile()
			must(t, n.invalidateMu.Lock(t.Context())) // as if an invalidation waited for the kernel's locks
			if c.localChange {
				defer k.AwaitsOthers(n.Ino, c.localTruncation)()
			}
			result := make(chan error, 1)
			go func() { result <- k.Refresh(n.Ino, c.remoteTruncation) }()
			time.Sleep(time.Second)
			if returned := len(result) > 0; returned != c.goesAround {
				t.Errorf("%s: Refresh has returned: %v", name, returned)
			}
			n.invalidateMu.Unlock()
			must(t, <-result)
			k.recalls.running.Wait()
		})
	}
}
