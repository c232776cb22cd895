package fusefs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

func TestPosixRemote(t *testing.T) {
	m, _ := mountRemote(t)
	m.client(t, "^TestClientPosix$")
}

// cachedPage reports whether the kernel has the first page of a file. It sends no request.
func cachedPage(t testing.TB, f *os.File) bool { return cachedPageAt(t, f, 0) }

func cachedPageAt(t testing.TB, f *os.File, off int64) bool {
	t.Helper()
	page, err := unix.Mmap(int(f.Fd()), off, pageSize, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(page)
	var resident [1]byte
	_, _, errno := unix.Syscall(unix.SYS_MINCORE,
		uintptr(unsafe.Pointer(&page[0])), uintptr(pageSize), uintptr(unsafe.Pointer(&resident[0])))
	if errno != 0 {
		t.Fatal(errno)
	}
	return resident[0]&1 != 0
}

// cachePage writes a page of a file, and keeps the kernel from evicting it by itself until the test ends.
// An invalidation still removes it.
func cachePage(t testing.TB, f *os.File, off int64) {
	t.Helper()
	eventually(t, "a written page is cached", func() bool { // or mlock would read it through the mount
		_, err := f.WriteAt(make([]byte, pageSize), off)
		must(t, err)
		return cachedPageAt(t, f, off)
	})
	must(t, f.Sync()) // the first write to a new file may still be in a batch
	page, err := unix.Mmap(int(f.Fd()), off, pageSize, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	t.Cleanup(func() { unix.Munmap(page) })
	must(t, unix.Mlock(page))
}

// cacheFile creates a file with one page, which the kernel has. It does not read through the mount.
func (m *testMount) cacheFile(t testing.TB, name string) (f *os.File, overwrite func()) {
	t.Helper()
	f = m.openFile(t, name, os.O_RDWR)
	ino := ids.Ino(cachedIno(t, f))
	cachePage(t, f, 0)
	return f, func() {
		m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), contents.Write{Ino: ino}.Encode(), []byte("new"))
	}
}

// awaitInvalidation checks that the first page of a file is gone once the mount has nothing left to
// invalidate.
func (m *testMount) awaitInvalidation(t testing.TB, f *os.File) {
	t.Helper()
	n := m.f.nodes.findLive(ids.Ino(cachedIno(t, f)))
	eventually(t, "the mount has nothing to invalidate", func() bool { return !m.f.cache.Probe().IsStale(&n.cached) })
	if cachedPage(t, f) {
		t.Fatal("a stale page is cached")
	}
}

// U28: a remote write invalidates the pages of a file that this mount has only created and written.
func TestRemoteWriteToNewFile(t *testing.T) {
	m, s := mountRemote(t)
	f := m.openFile(t, "f", os.O_RDWR)
	ino := ids.Ino(cachedIno(t, f))
	cachePage(t, f, 0)
	m.store.MustFrom(vfstest.Other, s.DataShard(ino), contents.Write{Ino: ino}.Encode(), []byte("new"))
	s.ReportAll()
	m.awaitInvalidation(t, f)
}

// U24: a lock gives the kernel the size of a new file that only another node has written, or a mapping would end early.
func TestLockRevalidatesNewFile(t *testing.T) {
	m, s := mountRemote(t)
	fd, err := unix.Open(filepath.Join(m.dir, "f"), unix.O_RDWR|unix.O_CREAT, 0o644)
	must(t, err)
	defer unix.Close(fd)
	ino := m.store.InoAt(t, "f")
	m.store.MustFrom(vfstest.Other, s.DataShard(ino), contents.Write{Ino: ino}.Encode(), []byte("new"))
	page, err := unix.Mmap(fd, 0, pageSize, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(page)
	must(t, unix.Flock(fd, unix.LOCK_EX))
	copied := filepath.Join(t.TempDir(), "copy")
	must(t, os.WriteFile(copied, page[:3], 0o600)) // EFAULT instead of SIGBUS
	if got := read(t, copied); got != "new" {
		t.Errorf("the mapping shows %q", got)
	}
}

// U28: a mount that loses its rights gives the kernel the size of a new file that it has never read.
func TestLostRightsRevalidateNewFile(t *testing.T) {
	m, s := mountRemote(t)
	fd, err := unix.Open(filepath.Join(m.dir, "f"), unix.O_RDWR|unix.O_CREAT, 0o644)
	must(t, err)
	defer unix.Close(fd)
	ino := m.store.InoAt(t, "f")
	m.store.MustFrom(vfstest.Other, s.DataShard(ino), contents.Write{Ino: ino}.Encode(), []byte("new"))
	m.f.cache.DropPages(ino)
	eventually(t, "the kernel has the size", func() bool {
		var st unix.Statx_t
		must(t, unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &st))
		return st.Size == 3
	})
}

// U28: after a failover the mount invalidates open files, and learns of later changes again.
func TestFailoverInvalidatesPages(t *testing.T) {
	m, s := mountRemote(t)
	f, overwrite := m.cacheFile(t, "f")
	n := m.f.nodes.findLive(ids.Ino(cachedIno(t, f)))
	s.FailOver(func() {
		m.store.MustFrom(vfstest.Other, m.store.DataShard(n.Ino), contents.Truncate{Ino: n.Ino, Size: 5}.Encode())
	})
	m.awaitInvalidation(t, f)
	if size, err := f.Seek(0, unix.SEEK_END); size != 5 {
		t.Errorf("the size is %d, %v", size, err)
	}
	cachePage(t, f, 0)
	overwrite()
	s.ReportAll()
	m.awaitInvalidation(t, f)
}

// U24: a new lock holder sees the writes to other files, although their shards report them late.
func TestLockRevalidatesRemoteFiles(t *testing.T) {
	m, _ := mountRemote(t)
	f, overwrite := m.cacheFile(t, "data")
	lock := m.openFile(t, "lock", os.O_RDWR)          // in another shard
	must(t, unix.Flock(int(lock.Fd()), unix.LOCK_EX)) // the first lock refreshes the new files in any case
	must(t, unix.Flock(int(lock.Fd()), unix.LOCK_UN))
	cachePage(t, f, 0)
	overwrite()
	must(t, unix.Flock(int(lock.Fd()), unix.LOCK_EX))
	if cachedPage(t, f) {
		t.Error("the lock was granted while a stale page was cached")
	}
}

// lockReadStore notes when the mount has read a record of locks from the applied state.
type lockReadStore struct {
	*vfstest.Store
	read atomic.Bool
}

func (s *lockReadStore) Applied(ctx index.Scope, sub ids.Subgroup) index.Reader {
	if sub != ids.Namespace {
		return s.Store.Applied(ctx, sub)
	}
	return lockReader{s.Store.Applied(ctx, sub), &s.read}
}

type lockReader struct {
	index.Reader
	read *atomic.Bool
}

func (r lockReader) Get(key []byte) ([]byte, bool) {
	value, ok := r.Reader.Get(key)
	if ok && key[0] == 'y' { // the table of locks
		r.read.Store(true)
	}
	return value, ok
}

// U28: a waiter learns that it has the lock, also if the report is lost in a failover.
func TestRemoteLockWaiter(t *testing.T) {
	for _, failover := range []bool{false, true} {
		s := vfstest.New(t, vfstest.Config{Remote: true})
		watched := &lockReadStore{Store: s}
		m := remount(t, s, func(cfg *Config) { cfg.Store = watched })
		f := m.openFile(t, "f", os.O_RDWR)
		ino, other := ids.Ino(cachedIno(t, f)), locks.Owner{Node: vfstest.Other, Incarnation: 1}
		held := locks.Lock{Owner: other, Flock: true, Exclusive: true, End: locks.MaxEnd}
		m.store.MustFrom(vfstest.Other, ids.Namespace, locks.SetLock{Ino: ino, Lock: held}.Encode())
		fd := int(f.Fd())
		granted := inBackground(func() {
			for unix.Flock(fd, unix.LOCK_EX) == unix.EINTR {
			}
		})
		eventually(t, "the waiter has read the lock record", watched.read.Load)
		unlock := func() {
			op := locks.Unlock{Ino: ino, Owner: other, Flock: true, End: locks.MaxEnd}
			m.store.MustFrom(vfstest.Other, ids.Namespace, op.Encode())
		}
		if failover {
			s.FailOver(unlock)
		} else {
			unlock()
			s.ReportAll()
		}
		<-granted
	}
}

// U28: flags and writes from another node reach the handle of a new file, although no request has
// read the file.
func TestRemoteChangesToNewFile(t *testing.T) {
	s := vfstest.New(t, vfstest.Config{Remote: true})
	w := newWireOn(t, s)
	s.OnApply(w.f.onApply)
	var out fuse.CreateOut
	in := fuse.CreateIn{InHeader: fuse.InHeader{NodeId: uint64(rootID)}, Flags: unix.O_RDWR, Mode: 0o644}
	if status := w.f.Create(nil, &in, "f", &out); !status.Ok() {
		t.Fatal(status)
	}
	h := w.f.handles.get(out.Fh)
	write := func() fuse.Status {
		_, status := w.f.Write(nil, &fuse.WriteIn{Fh: out.Fh, Size: 1}, []byte("x"))
		return status
	}
	if status := write(); !status.Ok() {
		t.Fatal(status)
	}
	ino := h.n.Ino
	w.store.MustFrom(vfstest.Other, ids.Namespace, namespace.SetFlags{Ino: ino, Flags: namespace.Immutable}.Encode())
	w.store.MustFrom(vfstest.Other, s.DataShard(ino), contents.Write{Ino: ino}.Encode(), []byte("new"))
	s.ReportAll()
	var workers sync.WaitGroup
	t.Cleanup(workers.Wait)
	w.f.cache.Start(t.Context(), &workers)
	eventually(t, "writes are refused and the pages are invalidated", func() bool {
		return w.conn.pageInvalidations.Load() > 0 && write() == fuse.EPERM
	})
}

// U26, U28: the kernel moves a directory whose rename was lost in a failover.
func TestFailoverFollowsRenames(t *testing.T) {
	s := vfstest.New(t, vfstest.Config{Remote: true, NoLeases: true}) // a lease would stop the rename
	m := remount(t, s)
	m.sh(t, "mkdir -p a/d b")
	d, err := os.Open(filepath.Join(m.dir, "a/d"))
	must(t, err)
	defer d.Close()
	s.FailOver(func() {
		m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Rename{
			OldParent: m.store.InoAt(t, "a"), OldName: "d", NewParent: m.store.InoAt(t, "b"), NewName: "e",
		}.Encode())
	})
	eventually(t, "the directory has moved", func() bool {
		path, _ := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", d.Fd()))
		return strings.HasSuffix(path, "/b/e")
	})
}

// U9, U28: the reaper finds unreported orphans, and an unavailable group delays only its own.
func TestRemoteReaper(t *testing.T) {
	m, s := mountRemote(t, func(cfg *Config) { cfg.groupTimeout = 5 * time.Millisecond })
	s.Cut(s.DataShard(ids.RootIno + 2)) // the shard of the second file, and of no other
	var all []ids.Ino
	for i := range s.DataShards() {
		all = append(all, m.store.Orphan(t, fmt.Sprint(i)))
	}
	m.awaitOrphans(t, 1)
	s.Heal()
	m.awaitOrphans(t, 0)
	if slices.ContainsFunc(all, m.store.HasContents) {
		t.Error("contents were not dropped")
	}
}

// A mount that is not the first member waives orphans without touching a data shard. Its blocked
// background reads do not delay unmounting (U28).
func TestIdleClientUsesNoDataShard(t *testing.T) {
	s := vfstest.New(t, vfstest.Config{Remote: true, Members: []ids.NodeID{0, vfstest.Self}})
	m := remount(t, s)
	for _, name := range []string{"f", "g"} { // the mount has cached the first announcement when the second comes
		m.store.Orphan(t, name)
		announced := m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Announce{}.Encode()).Timestamp
		eventually(t, "the orphan is waived", func() bool {
			return namespace.WaiverTime(m.store.Rows(ids.Namespace), vfstest.Self) == announced
		})
	}
	s.FailIn[ids.Namespace].Store(1)
	eventually(t, "the reaper is blocked", func() bool { return state.IsDown(s, ids.Namespace) })
	m.unmount(t)
	if !isDone(m.Done()) {
		t.Error("the mount's goroutines are still running")
	}
	for sub := 1; sub <= s.DataShards(); sub++ {
		if s.Accesses[sub].Load() != 0 {
			t.Errorf("shard %d was used", sub)
		}
	}
}

// A quota counts the writes to remote shards, which are reported late, of this and other mounts.
func TestRemoteQuota(t *testing.T) {
	m, _ := mountRemote(t)
	m.store.Must(ids.Namespace, namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: 350}}.Encode())
	write := func(name string, size int) error {
		return os.WriteFile(filepath.Join(m.dir, name), make([]byte, size), 0o644)
	}
	must(t, write("a", 100))
	must(t, write("b", 10))
	ino := m.store.InoAt(t, "a")
	inode, err := namespace.Stat(m.store.Rows(ids.Namespace), ino)
	must(t, err)
	op := contents.Append{Ino: ino, Quota: inode.Quota}
	m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), op.Encode(), make([]byte, 200))
	if err := write("c", 41); !errors.Is(err, unix.EDQUOT) {
		t.Errorf("a write beyond the limit: %v", err)
	}
	must(t, write("d", 40))
}

// U3: without pins, an open historical file fails as soon as its timestamp is discarded.
func TestRemoteHistoryIsPinned(t *testing.T) {
	m, _ := mountRemote(t)
	m.sh(t, "echo old >f")
	at := history.VersionName(hlc.FromTime(time.Now()))
	m.sh(t, "echo new >f")
	fd, err := unix.Open(filepath.Join(m.dir, "f@t="+at), unix.O_RDONLY|unix.O_DIRECT, 0)
	must(t, err)
	defer unix.Close(fd)
	buf := make([]byte, pageSize)
	if n, err := unix.Pread(fd, buf, 0); err != nil || string(buf[:n]) != "old\n" {
		t.Fatalf("read %d bytes, %v", n, err)
	}
	m.store.ExpireHistory()
	m.store.GC()
	if n, err := unix.Pread(fd, buf, 0); err != nil || string(buf[:n]) != "old\n" {
		t.Errorf("read %q at a discarded timestamp, %v", buf[:n], err)
	}
}

// U2: without a lease, the read of one system call does not serve the next.
func TestPathWalkSeesRemoteChanges(t *testing.T) {
	m := remount(t, vfstest.New(t, vfstest.Config{Remote: true, NoLeases: true}))
	m.sh(t, "mkdir d")
	dir, err := os.Open(filepath.Join(m.dir, "d"))
	must(t, err)
	defer dir.Close()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for i := range 20 {
		var st unix.Stat_t
		must(t, unix.Fstat(int(dir.Fd()), &st))
		op := namespace.Create{Parent: ids.Ino(st.Ino), Name: fmt.Sprint(i), Mode: unix.S_IFREG | 0o644}
		m.store.MustFrom(vfstest.Other, ids.Namespace, op.Encode())
		must(t, unix.Fstatat(int(dir.Fd()), op.Name, &st, 0))
	}
}

// mountRemote mounts a Store without replicas for the duration of the test.
func mountRemote(t testing.TB, change ...func(*Config)) (m *testMount, s *vfstest.Store) {
	t.Helper()
	s = vfstest.New(t, vfstest.Config{Remote: true})
	return remount(t, s, change...), s
}
