package vfs_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// recalledKernel runs a function for each call of Refresh.
type recalledKernel struct {
	vfstest.Kernel
	onRefresh func()
}

func (k *recalledKernel) Refresh(ids.Ino, bool) error {
	k.onRefresh()
	return nil
}

// twoMounts runs a test in virtual time, with two mounts of one cluster that answer each other's recalls.
func twoMounts(t *testing.T, test func(t *testing.T, a, b *vfstest.Mount, kernelOfB *recalledKernel)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // the jobs of a lease.Holder end after their next pause
		store := vfstest.New(t, vfstest.Config{Remote: true})
		store.StartClock()
		kernel := &recalledKernel{onRefresh: func() {}}
		a := vfstest.NewMountOn(t, store)
		b := vfstest.NewMountOn(t, store, func(cfg *vfs.Config) {
			cfg.Store = store.NewPeer()
			cfg.Kernel = kernel
		})
		a.ObserveLeases()
		b.ObserveLeases()
		test(t, a, b, kernel)
	})
}

// U36: a mount submits the writes that it has buffered before another mount opens the file. The reader
// would otherwise miss a write that has returned.
func TestReaderSeesBufferedWrites(t *testing.T) {
	twoMounts(t, func(t *testing.T, a, b *vfstest.Mount, _ *recalledKernel) {
		h := a.CreateFile("f", unix.O_RDWR)
		a.Cluster.Hold(true)
		must(t, a.WriteText(h, 0, "sent "))
		must(t, a.WriteText(h, 5, "buffered"))
		if got := a.Cluster.QueuedWrites(); strings.Contains(got, "(8)") || strings.Contains(got, "(13)") {
			t.Fatalf("submitted %s, so no write is buffered", got)
		}
		a.Cluster.Hold(false)
		if got := b.Text(b.OpenFile(&vfs.File{Ino: h.File.Ino}, unix.O_RDONLY)); got != "sent buffered" {
			t.Errorf("the other mount reads %q", got)
		}
	})
}

// U36: a change of a shared file returns only when the reader's kernel has been refreshed. sendfile(2)
// makes no request, and would otherwise send old pages or stop at the old size.
func TestChangeAwaitsReadersKernel(t *testing.T) {
	for name, change := range map[string]func(*vfstest.Mount, *vfs.Handle) error{
		"write":     func(fs *vfstest.Mount, h *vfs.Handle) error { return fs.WriteText(h, 0, "text") },
		"fallocate": func(fs *vfstest.Mount, h *vfs.Handle) error { return fs.Fallocate(fs.Caller(), h, 0, 0, 9) },
		"truncate": func(fs *vfstest.Mount, h *vfs.Handle) error {
			return <-vfstest.Then(fs.SetAttr(fs.Caller(), h.File, vfs.AttrChange{SetSize: true, Size: 9}), true)
		},
	} {
		twoMounts(t, func(t *testing.T, a, b *vfstest.Mount, kernel *recalledKernel) {
			const refreshTime = namespace.LeaseTerm / 4
			kernel.onRefresh = func() { time.Sleep(refreshTime) }
			h := a.CreateFile("f", unix.O_RDWR)
			b.OpenFile(&vfs.File{Ino: h.File.Ino}, unix.O_RDONLY)
			began := time.Now()
			must(t, change(a, h))
			if took := time.Since(began); took < refreshTime || took >= namespace.RevokeAfter {
				t.Errorf("%s returns after %v, and a refresh takes %v", name, took, refreshTime)
			}
		})
	}
}

// A mount answers lookups from its cache only until another mount changes the directory. It would
// otherwise deny that a file exists whose creation has returned.
func TestCreateRecallsListing(t *testing.T) {
	twoMounts(t, func(t *testing.T, a, b *vfstest.Mount, _ *recalledKernel) {
		a.Cluster.TakeLease(namespace.Claim{Dir: ids.RootIno, Parts: namespace.Listing})
		lookup := func() errs.Kind {
			_, _, err := a.Reads.ResolveName(a.Caller(), ids.RootIno, "d")
			return errs.KindOf(err)
		}
		lookup()
		synctest.Wait()
		before := a.Cluster.Requests()
		if kind := lookup(); kind != errs.NotFound || a.Cluster.Requests() != before {
			t.Fatalf("under the lease: %v, with %d requests", kind, a.Cluster.Requests()-before)
		}
		vfstest.Wait(b, b.Create(b.Caller(), namespace.Create{Parent: ids.RootIno, Name: "d", Mode: unix.S_IFDIR}))
		if kind := lookup(); kind != errs.OK {
			t.Errorf("after the other mount's mkdir: %v", kind)
		}
	})
}

// LE10: a mount that is cut off loses its rights. A laptop that is closed with a file open would
// otherwise block the writers of that file forever.
func TestSilentReaderDelaysWriterOnce(t *testing.T) {
	twoMounts(t, func(t *testing.T, a, b *vfstest.Mount, _ *recalledKernel) {
		h := b.CreateFile("f", unix.O_RDWR)
		reader := a.OpenFile(&vfs.File{Ino: h.File.Ino}, unix.O_RDONLY)
		a.Cluster.Cut(ids.Namespace)
		began := time.Now()
		must(t, b.WriteText(h, 0, "one"))
		if a.Reads.MayCache(reader.File) {
			t.Error("the write has returned while the reader trusts its cache")
		}
		must(t, b.WriteText(h, 3, "two"))
		if took := time.Since(began); took >= 2*namespace.RevokeAfter {
			t.Errorf("two writes take %v", took)
		}
	})
}

// oneProcess puts all threads into one process, so that their changes can form a burst.
type oneProcess struct{ vfstest.Threads }

func (oneProcess) Process(uint32) uint32 { return 1 }

// U32: the changes that a burst has queued are in the namespace when a sync returns, and when the mount
// has ended. An unpacked archive would otherwise lack its last files after sync(1) or umount(8).
func TestQueueIsDrained(t *testing.T) {
	for name, drain := range map[string]func(*vfstest.Mount) error{
		"sync":    func(fs *vfstest.Mount) error { return fs.Sync(fs.Caller()) },
		"unmount": func(fs *vfstest.Mount) error { return fs.FinalFlush() },
	} {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // as in twoMounts
			store := vfstest.New(t, vfstest.Config{WriteBack: true})
			store.StartClock()
			fs := vfstest.NewMountOn(t, store, func(cfg *vfs.Config) { cfg.Threads = oneProcess{} })
			var last ids.Ino
			for i := range 2 * vfs.BurstChanges {
				store.Hold(i == 2*vfs.BurstChanges-1) // the last call returns only if it is queued
				op := namespace.Create{Parent: ids.RootIno, Name: fmt.Sprint(i), Mode: unix.S_IFDIR}
				last = vfstest.Wait(fs, fs.Create(fs.Caller(), op)).Ino
			}
			time.AfterFunc(2*namespace.LeaseTerm, func() { store.Hold(false) })
			must(t, drain(fs))
			if _, err := namespace.Stat(store.Rows(ids.Namespace), last); err != nil {
				t.Errorf("the last directory after the %s: %v", name, err)
			}
		})
	}
}
