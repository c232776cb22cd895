package kcache

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/namespace"
)

// followedFile returns a file with three bytes that an application has open and has read.
func followedFile(t *testing.T) (*fakeKernel, *Inode) {
	k := newFakeKernel(t)
	k.pages.revalidator.start()
	n := k.fileWith("old")
	_, err := k.Read(index.NewScope(t.Context()), k.open(n, unix.O_RDONLY), 0, make([]byte, 4096), true)
	must(t, err)
	return k, n
}

func (k *fakeKernel) appendRemotely(n *Inode) {
	k.store.MustFrom(vfstest.Other, k.store.DataShard(n.Ino), contents.Append{Ino: n.Ino}.Encode(), []byte("+new"))
	k.pages.markStale(n.Ino)
}

// A thread that has not taken the reply to its chmod(2) yet would set the old size again.
func TestGrowthAfterSizeReplyIsRevalidated(t *testing.T) {
	k, n := followedFile(t)
	k.ExpectSizeReply(n)
	k.appendRemotely(n)
	k.extendSize = func(int64) { t.Error("the size grows without the inode's lock") }
	k.pages.invalidateIfStale(t.Context(), n)
	if !n.SizeMayBeStale() {
		t.Fatal("no revalidation is due")
	}

	r := &revalidation{n: n, done: make(chan struct{})}
	k.pages.revalidator.threads.Store(uint32(1), r)
	must(t, k.BeginRevalidation(k.store.Caller(t, 1)))
	r.end(true)
	k.appendRemotely(n)
	var size int64
	k.extendSize = func(to int64) { size = to }
	if k.pages.invalidateIfStale(t.Context(), n); size != 11 || n.SizeMayBeStale() {
		t.Errorf("after one revalidation the size grows to %d; another is due: %v", size, n.SizeMayBeStale())
	}
}

// An extension locks the last page, which a held READ may have. So a revalidation, for which that READ waits, leaves the
// extension to another thread.
func TestExtensionBesideHeldRead(t *testing.T) {
	k, n := followedFile(t)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	revalidation := unix.Gettid()
	extended := make(chan int, 1)
	k.extendSize = func(int64) { extended <- unix.Gettid() }
	n.mutableFile().remote.asked.Add(1)
	must(t, k.pages.extendSize(n, 7))
	if <-extended == revalidation {
		t.Error("the revalidation waits for the page itself")
	}
}

// While remote writes make the kernel ignore replies, a revalidation brings it a new mode.
func TestChangedInodeIsRevalidated(t *testing.T) {
	k, n := followedFile(t)
	revalidates := func(ctime int64) bool {
		n.file().remote.asked.Store(0)
		_, err := k.Attr(k.store.Caller(t, 0), n, &namespace.Inode{Mode: unix.S_IFREG, Ctime: ctime}, ForEntry)
		must(t, err)
		return n.SizeMayBeStale()
	}
	k.appendRemotely(n)
	revalidates(1)
	if revalidates(1) {
		t.Error("a write alone causes a revalidation")
	}
	if !revalidates(2) {
		t.Error("the kernel does not get the changed inode")
	}
}

// An append drops the last page if, and only if, the kernel has read pages since the previous one.
func TestAppendDropsPaddedPage(t *testing.T) {
	k, n := followedFile(t)
	h, drops := k.open(n, unix.O_WRONLY|unix.O_APPEND), 0
	k.invalidatePages = func(uint64, int64) { drops++ }
	for i := range int64(3) {
		must(t, k.Write(k.store.Caller(t, 0), h, vfs.Write{Off: 3 + i, Data: []byte("x"), Append: true}, false))
		if drops != 1 {
			t.Fatalf("%d invalidations after %d appends, want 1", drops, i+1)
		}
	}
}

// U41: before a live upgrade, the kernel may have read the last page again for an append that the successor serves.
func TestAppendAfterUpgradeDropsPaddedPage(t *testing.T) {
	k := newFakeKernel(t)
	n := k.fileWith("old")
	h := k.open(n, unix.O_WRONLY|unix.O_APPEND)
	k.RestoreHandle(h, n, h.Save())
	var dropped atomic.Bool
	k.invalidatePages = func(uint64, int64) { dropped.Store(true) }
	must(t, k.Write(k.store.Caller(t, 0), h, vfs.Write{Off: 3, Data: []byte("x"), Append: true}, false))
	if !dropped.Load() {
		t.Error("the append leaves the padded page")
	}
}

// U41: an append that drops a page may be waiting for a held READ. If the append counted as a slow write,
// the two would wait for each other until the deadline of the READ.
func TestAppendThatDropsPageIsNoSlowWrite(t *testing.T) {
	k, n := followedFile(t)
	h := k.open(n, unix.O_WRONLY|unix.O_APPEND)
	writing := int32(-1)
	k.invalidatePages = func(uint64, int64) { writing = n.file().writing.Load() }
	must(t, k.Write(k.store.Caller(t, 0), h, vfs.Write{Off: 3, Data: []byte("x"), Append: true}, false))
	if after := n.file().writing.Load(); writing != 0 || after != 0 {
		t.Errorf("%d writes count during the drop, and %d afterwards", writing, after)
	}
}

// U41: an append that waits for its group holds no page, so a held READ must not give way to it.
func TestSubmittedAppendIsSlowWrite(t *testing.T) {
	k, n := followedFile(t)
	writing := &n.mutableFile().writing
	writing.Add(1) // as Cache.Write does
	must(t, k.pages.append(t.Context(), n, &vfs.Write{Off: 3, Data: []byte("x")}, func() error {
		if count := writing.Load(); count != 1 {
			t.Errorf("%d writes count during the submission, want 1", count)
		}
		return nil
	}))
}

// A slowGrantor is a store whose mount must ask for every right. onRequest runs while the mount waits.
type slowGrantor struct {
	*vfstest.Store
	onRequest func()
}

func (s *slowGrantor) Rights() vfs.Rights { return slowRights{s.Store.Rights(), s} }

type slowRights struct {
	vfs.Rights
	grantor *slowGrantor
}

func (slowRights) Remaining(namespace.FileRef, namespace.Rights) time.Duration { return 0 }

func (r slowRights) Cache(index.Scope, namespace.FileRef) error {
	r.grantor.onRequest()
	return nil
}

// U41: a READ that began before an append does not know the size that the append will bring. So the append
// drops the READ's page, even if the READ is still waiting for the right to cache the file.
func TestAppendDropsPageOfWaitingRead(t *testing.T) {
	grantor := &slowGrantor{onRequest: func() {}}
	k := newFakeKernel(t, func(cfg *Config) {
		grantor.Store = cfg.Store.(*vfstest.Store)
		cfg.FS = vfstest.NewFS(t, vfs.Config{Store: grantor})
	})
	n := k.fileWith("old")
	h := k.open(n, unix.O_RDONLY)
	var dropped atomic.Bool
	grantor.onRequest = sync.OnceFunc(func() {
		k.invalidatePages = func(uint64, int64) { dropped.Store(true) }
		must(t, k.pages.append(t.Context(), n, &vfs.Write{Off: 3, Data: []byte("x")}, func() error { return nil }))
	})
	_, err := k.Read(index.NewScope(t.Context()), h, 0, make([]byte, 4096), true)
	must(t, err)
	if !dropped.Load() {
		t.Error("the append leaves the padded page")
	}
}

// A read that has waited for a revalidation does not find the pages that others have read meanwhile.
func TestRefreshDropsEarlierState(t *testing.T) {
	k, n := followedFile(t)
	at := k.store.MustFrom(vfstest.Other, k.store.DataShard(n.Ino), contents.Truncate{Ino: n.Ino}.Encode()).Timestamp
	k.pages.recordRemoteChange(n, at, true)
	go func() {
		r := <-k.pages.revalidator.requests
		k.pages.preTruncateState(index.NewScope(t.Context()), n)
		r.end(r.lock(t.Context()) == nil)
	}()
	for n.SizeMayBeStale() { // refresh gives up after revalidateTimeout
		k.pages.refresh(t.Context(), n)
	}
	if k.pages.isStale(n) {
		t.Error("pages from before the truncation are left")
	}
}

// A live upgrade revalidates the sizes of open files, but does not count as a truncation, which could
// interrupt a read.
func TestUpgradeIsNoTruncation(t *testing.T) {
	k, n := followedFile(t)
	k.RestoreHandle(k.open(n, unix.O_RDONLY), n, SavedHandle{})
	if c := &n.file().remote; c.isTruncated() || !c.sizeMayBeStale() {
		t.Errorf("truncated: %v, stale: %v", c.isTruncated(), c.sizeMayBeStale())
	}
}

// The size grows only once the threads that may have found the padded page have had a processor.
func TestGrowthWaitsForReaders(t *testing.T) {
	k, n := followedFile(t)
	h := k.open(n, unix.O_RDONLY)
	read := func(thread uint32) {
		_, err := k.Read(k.store.Caller(t, thread), h, 0, make([]byte, 4096), true)
		must(t, err)
	}
	var order []any
	k.pages.awaitProgress = func(thread uint32, _ time.Time) { order = append(order, thread) }
	k.extendSize = func(int64) { order = append(order, "grow") }
	_, err := k.Attr(k.store.Caller(t, 1), n, &namespace.Inode{Mode: unix.S_IFREG}, ForStat)
	must(t, err)
	k.invalidatePages = func(uint64, int64) { read(2) }
	for range 3 {
		k.appendRemotely(n)
		k.pages.invalidateIfStale(t.Context(), n)
		k.invalidatePages = func(uint64, int64) {}
	}
	if got, want := fmt.Sprint(order), "[1 2 grow 2 grow grow]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// The kernel has dropped the pages and has the size before it gets a reply that it cannot ignore. That holds
// even before the first READ, which may be in its queue.
func TestSizeForReply(t *testing.T) {
	k := newFakeKernel(t)
	n := k.fileWith("old")
	k.open(n, unix.O_RDONLY)
	if n.SizeReplyMayWait() {
		t.Error("the reply waits for a file that nobody has read or changed")
	}
	var order []any
	k.invalidatePages = func(uint64, int64) { order = append(order, "drop") }
	k.extendSize = func(size int64) { order = append(order, size) }
	k.pages.recordRemoteChange(n, 1, false)
	k.appendRemotely(n)
	if size := k.SizeForReply(k.store.Caller(t, 0), n, 3); size != 7 || fmt.Sprint(order) != "[drop 7]" {
		t.Errorf("the reply has the size %d, after %v", size, order)
	}
}
