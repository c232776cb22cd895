package fusefs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// Locks, renames and writes under a quota work while the group of another open file is down.
func TestOutageSparesOtherFiles(t *testing.T) {
	m, s := mountRemote(t)
	m.store.Must(ids.Namespace, namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: 8000}}.Encode())
	cached := m.openFile(t, "down", os.O_RDWR)
	m.openFile(t, "down", os.O_RDWR)
	cachePage(t, cached, 0)                    // after the second open, which would drop it
	other := m.openFile(t, "other", os.O_RDWR) // in another shard
	s.TakeDown(t, "down")
	m.f.fs.ReportClosed(m.store.InoAt(t, "down"))

	must(t, unix.Flock(int(other.Fd()), unix.LOCK_EX))
	if cachedPage(t, cached) {
		t.Error("the lock was granted while a page was cached that may be stale")
	}
	_, err := other.Write(make([]byte, 100))
	must(t, err)
	must(t, other.Sync())
	must(t, unix.Flock(int(other.Fd()), unix.LOCK_UN))
	must(t, os.Rename(other.Name(), other.Name()+"2"))
	must(t, unix.Statfs(m.dir, new(unix.Statfs_t)))
}

// A caller that waits for a file does not hold the lock of its directory, and gets the right size.
func TestOutageLeavesDirectoryUnlocked(t *testing.T) {
	m, s := mountRemote(t)
	name := filepath.Join(m.dir, "down")
	must(t, os.WriteFile(name, []byte("data"), 0o644))
	eventually(t, "the file is released", func() bool { return len(m.f.handles.OpenFiles()) == 0 })
	accesses := &s.Accesses[s.TakeDown(t, "down")]
	before, size := accesses.Load(), make(chan int64)
	go func() {
		var st unix.Stat_t
		if f, err := unix.Open(name, unix.O_RDWR|unix.O_CREAT, 0); err == nil { // locks the directory
			_ = unix.Fstat(f, &st)
			unix.Close(f)
		}
		size <- st.Size
	}()
	eventually(t, "the open waits", func() bool { return accesses.Load() > before })
	must(t, os.Mkdir(filepath.Join(m.dir, "new"), 0o755))
	s.Heal()
	if got := <-size; got != 4 {
		t.Errorf("size %d after the outage, want 4", got)
	}
}

// The same holds for a file that is open, and the kernel keeps its size and its pages.
func TestOutageOfOpenFileLeavesDirectoryUnlocked(t *testing.T) {
	m, s := mountRemote(t)
	cached, _ := m.cacheFile(t, "down")
	s.TakeDown(t, "down")
	fd, err := openInTime(t, cached.Name(), unix.O_PATH) // only a LOOKUP
	must(t, err)
	defer unix.Close(fd)
	var st unix.Statx_t
	must(t, unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &st))
	if st.Size != uint64(pageSize) || !cachedPage(t, cached) {
		t.Errorf("the kernel has the size %d, or has dropped the page", st.Size)
	}
}

// openInTime is open(2), and fails the test if that blocks.
func openInTime(t *testing.T, name string, flags int) (fd int, err error) {
	var returned atomic.Bool
	go func() { fd, err = unix.Open(name, flags|unix.O_CLOEXEC, 0); returned.Store(true) }()
	eventually(t, "open returns", returned.Load)
	return fd, err
}

// U24: a lock drops the pages behind one that waits for the group.
func TestLockDropsPagesAroundBlockedOne(t *testing.T) {
	for name, block := range map[string]func(fd int){
		"read":  func(fd int) { _ = unix.Fadvise(fd, 0, int64(pageSize), unix.FADV_WILLNEED) },
		"write": func(fd int) { _, _ = unix.Pwrite(fd, []byte("x"), 1) },
	} {
		t.Run(name, func(t *testing.T) {
			m, s := mountRemote(t)
			f := m.openFile(t, "down", os.O_RDWR)
			other := m.openFile(t, "other", os.O_RDWR)
			_, err := f.WriteAt(make([]byte, pageSize), 0)
			must(t, err)
			cachePage(t, f, int64(pageSize))
			must(t, f.Sync())
			must(t, unix.Fadvise(int(f.Fd()), 0, int64(pageSize), unix.FADV_DONTNEED))
			n := m.f.nodes.findLive(m.store.InoAt(t, "down"))
			s.TakeDown(t, "down")
			go block(int(f.Fd()))
			eventually(t, "the first page waits", func() bool { return m.f.cache.Probe().HasLockedPages(&n.cached) })
			if !cachedPageAt(t, f, int64(pageSize)) {
				t.Fatal("the second page is not cached")
			}
			must(t, unix.Flock(int(other.Fd()), unix.LOCK_EX))
			if cachedPageAt(t, f, int64(pageSize)) {
				t.Error("the lock was granted while a page was cached that may be stale")
			}
			must(t, unix.Flock(int(other.Fd()), unix.LOCK_UN))
		})
	}
}

// failingStore takes a subgroup down when it is about to be read through Archive.
type failingStore struct {
	*vfstest.Store
	fails  atomic.Int32  // 1 + the subgroup, or 0
	failed chan struct{} // is poked when that happens
}

func (s *failingStore) History(
	ctx index.Scope, sub ids.Subgroup, key []byte, fn func(hlc.Timestamp, []byte, bool) bool,
) {
	if s.fails.CompareAndSwap(int32(sub)+1, 0) {
		s.Cut(sub)
		tasks.Poke(s.failed)
	}
	s.Store.History(ctx, sub, key, fn)
}

// Requests and calls that are reading history when a group fails obey the Store's timeout, and end when
// their caller is killed. They leave nothing open.
func TestOutageEndsReadsOfHistory(t *testing.T) {
	var s *failingStore
	m, _ := mountRemote(t, func(cfg *Config) {
		s = &failingStore{Store: cfg.Store.(*vfstest.Store), failed: make(chan struct{}, 1)}
		cfg.Store = s
	})
	m.sh(t, "echo text >f")
	defer s.Heal()
	for _, sub := range []ids.Subgroup{ids.Namespace, s.DataShard(s.InoAt(t, "f"))} {
		for name, run := range map[string]func() bool{
			"kill": func() bool {
				s.Soft.Store(false)
				ls := exec.Command("ls", m.dir+"/@history/f")
				if ls.Start() != nil {
					return false
				}
				<-s.failed
				return ls.Process.Kill() == nil && ls.Wait() != nil
			},
			"soft": func() bool {
				_, err := os.ReadDir(m.dir + "/@history/f")
				return errors.Is(err, unix.EIO)
			},
			"soft call": func() bool {
				_, err := mountcall.Log.Do(t.Context(), mountcall.Mount{Dir: m.dir}, mountcall.LogRequest{Path: "f"})
				return errs.KindOf(err) == errs.IO
			},
		} {
			s.Soft.Store(true)
			select {
			case <-s.failed: // from the previous case
			default:
			}
			s.fails.Store(int32(sub) + 1)
			var failed atomic.Bool
			go func() { failed.Store(run()) }()
			eventually(t, fmt.Sprintf("%s ends the wait for subgroup %d", name, sub), failed.Load)
			s.Heal()
			eventually(t, "the handlers return", func() bool {
				return m.f.handles.count() == 0 && m.f.fs.Tasks.Wait(t.Context()) == nil
			})
		}
	}
}

// A read that is under way when its group fails ends once the Store gives up on the group.
func TestOutageEndsReads(t *testing.T) {
	m, s := mountRemote(t)
	root := m.f.nodes.findLive(ids.RootIno)
	ctx := m.f.caller(nil, &fuse.InHeader{})
	r, err := m.f.reads.Latest(ctx, ids.Namespace)
	must(t, err)
	s.Soft.Store(true)
	s.Cut(ids.Namespace)
	defer s.Heal()
	_, _, lookup := m.f.reads.ResolveName(ctx, root.Ino, "name")
	_, stat := namespace.Stat(r, 99)
	_, readdir := m.f.listStored(ctx, root, 0)
	for call, err := range map[string]error{"lookup": lookup, "stat": stat, "readdir": readdir} {
		if m.f.toStatus(call, err) != fuse.EIO {
			t.Errorf("%s: %v, want EIO", call, err)
		}
	}
}

// A request ends once the Store gives up on a group, at whichever of its reads the group fails.
func TestOutageAtEveryRead(t *testing.T) {
	m, s := mountRemote(t)
	m.store.Must(ids.Namespace, namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: 8000}}.Encode())
	m.sh(t, "mkdir d; echo text >f")
	m.openFile(t, "f", os.O_RDWR)
	d, err := os.Open(m.dir + "/d")
	must(t, err)
	defer d.Close()
	n, dir := m.f.nodes.findLive(m.store.InoAt(t, "f")), m.f.nodes.findLive(m.store.InoAt(t, "d"))
	fh, header := openNode(t, m.f, n, unix.O_RDWR), fuse.InHeader{NodeId: uint64(n.id)}
	defer m.f.Release(nil, &fuse.ReleaseIn{Fh: fh})
	defer s.Heal()
	s.Soft.Store(true)
	for name, request := range map[string]func(){
		"lseek": func() {
			m.f.Lseek(nil, &fuse.LseekIn{InHeader: header, Fh: fh, Whence: unix.SEEK_DATA}, new(fuse.LseekOut))
		},
		"truncate": func() {
			in := fuse.SetAttrInCommon{InHeader: header, Valid: fuse.FATTR_SIZE | fuse.FATTR_KILL_SUIDGID, Size: 2}
			m.f.SetAttr(nil, &fuse.SetAttrIn{SetAttrInCommon: in}, new(fuse.AttrOut))
		},
		"write": func() {
			m.f.fs.OnApply(ids.Namespace, 0, 0, nil) // the handle checks its rules again
			in := fuse.WriteIn{InHeader: header, Fh: fh, Size: 1, WriteFlags: fuse.WRITE_KILL_SUIDGID}
			m.f.Write(nil, &in, []byte("x"))
		},
		"open": func() {
			var out fuse.OpenOut
			if m.f.Open(nil, &fuse.OpenIn{InHeader: header, Flags: unix.O_RDWR}, &out) == fuse.OK {
				go m.f.Release(nil, &fuse.ReleaseIn{InHeader: header, Fh: out.Fh})
			}
		},
		"write beyond the quota": func() {
			m.f.Write(nil, &fuse.WriteIn{InHeader: header, Fh: fh, Size: 9000}, make([]byte, 9000))
		},
		"copy": func() {
			m.f.CopyFileRange(nil, &fuse.CopyFileRangeIn{FhIn: fh, FhOut: fh, OffOut: 1, Len: 1})
		},
		"fallocate":         func() { m.f.Fallocate(nil, &fuse.FallocateIn{InHeader: header, Fh: fh, Length: 1}) },
		"getxattr":          func() { m.f.GetXAttr(nil, &header, "user.a", nil) },
		"remove a snapshot": func() { _ = m.f.snapshots.remove(m.f.caller(nil, &header), ids.RootIno, "none") },
		"rename a snapshot": func() {
			_ = m.f.snapshots.rename(m.f.caller(nil, &header), ids.RootIno, new(fuse.RenameIn), "none", "other")
		},
		"listxattr": func() { m.f.ListXAttr(nil, &header, nil) },
		"lookup .":  func() { m.f.Lookup(nil, &header, ".", new(fuse.EntryOut)) },
		"lookup ..": func() {
			m.f.Lookup(nil, &fuse.InHeader{NodeId: uint64(dir.id)}, "..", new(fuse.EntryOut))
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, sub := range []ids.Subgroup{ids.Namespace, s.DataShard(n.Ino)} {
				for read, failed := int32(1), true; failed; read++ {
					s.Heal()
					s.FailIn[sub].Store(read)
					done := inBackground(request)
					eventually(t, fmt.Sprintf("it ends when read %d of subgroup %d fails", read, sub),
						func() bool { return isDone(done) })
					failed = s.FailIn[sub].Swap(0) <= 0
				}
			}
		})
	}
}

// The same holds for requests in history.
func TestOutageAtEveryReadOfHistory(t *testing.T) {
	m, s := mountRemote(t)
	m.sh(t, "touch f; mkdir @snapshots/s")
	old, err := unix.Open(m.dir+"/@snapshots/s/f", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(old)
	defer s.Heal()
	s.Soft.Store(true)
	for name, request := range map[string]func(read int32){
		"mkdir":  func(read int32) { _ = unix.Mkdir(fmt.Sprint(m.dir, "/@snapshots/s", read), 0o755) },
		"lsattr": func(int32) { _, _ = unix.IoctlGetUint32(old, iocGetFlags) },
	} {
		for read, failed := int32(1), true; failed; read++ {
			s.FailIn[ids.Namespace].Store(read)
			done := inBackground(func() { request(read) })
			eventually(t, fmt.Sprintf("%s ends when read %d fails", name, read), func() bool { return isDone(done) })
			failed = s.FailIn[ids.Namespace].Swap(0) <= 0
			s.Heal()
		}
	}
}

// A killed caller does not wait for the reads that follow the creation of its file.
func TestOutageEndsKilledCreate(t *testing.T) {
	m, s := mountRemote(t)
	signal := make(chan struct{})
	close(signal)
	const gone = 1 << 30 // no such thread
	in := fuse.CreateIn{InHeader: fuse.InHeader{NodeId: uint64(rootID), Caller: fuse.Caller{Pid: gone}}}
	var out fuse.CreateOut
	c := &creation{f: m.f, in: in, name: "f"}
	p := c.start(m.f.caller(nil, &in.InHeader))
	made, err := p.Wait(t.Context())
	must(t, err)
	s.Cut(ids.Namespace) // no row is cached
	defer s.Heal()
	done := inBackground(func() { _ = c.fill(m.f.caller(signal, &in.InHeader), made, nil, &out) })
	eventually(t, "the request ends", func() bool { return isDone(done) })
	s.Heal()
	m.f.Release(nil, &fuse.ReleaseIn{Fh: out.Fh})
}

// An absent mount keeps the files that it has unlinked itself, and no others.
func TestAbsentMountKeepsItsOrphans(t *testing.T) {
	m := remount(t, vfstest.New(t, vfstest.Config{Remote: true, Absent: []ids.NodeID{vfstest.Other}}))
	m.store.Must(ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "own", Mode: 0o100644}.Encode())
	own, unlink := m.store.InoAt(t, "own"), namespace.Unlink{Parent: ids.RootIno, Name: "own"}
	m.store.MustFrom(vfstest.Other, m.store.DataShard(own), contents.Append{Ino: own}.Encode(), []byte("data"))
	m.store.MustFrom(vfstest.Other, ids.Namespace,
		namespace.WithAuthor(unlink.Encode(), ids.Author{Node: vfstest.Other}))
	for _, name := range []string{"a", "b"} { // two rounds of the reaper
		other := m.store.Orphan(t, name)
		eventually(t, "another orphan is dropped", func() bool { return !m.store.HasContents(other) })
	}
	if !m.store.HasContents(own) {
		t.Fatal("the file of the absent mount was dropped")
	}
}

// A file that was deleted during an absence of this mount does not read as empty.
func TestReadOfDroppedFile(t *testing.T) {
	m := mount(t)
	must(t, os.WriteFile(filepath.Join(m.dir, "f"), []byte("data"), 0o644))
	ino := m.store.InoAt(t, "f")
	m.openFile(t, "f", os.O_RDONLY)
	fh := openNode(t, m.f, m.f.nodes.findLive(ino), unix.O_RDONLY)
	defer m.f.Release(nil, &fuse.ReleaseIn{Fh: fh})
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "f"}.Encode())
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Reap{Inos: []ids.Ino{ino}}.Encode())
	m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), contents.Drop{Inos: []ids.Ino{ino}}.Encode())
	if _, status := m.f.Read(nil, &fuse.ReadIn{Fh: fh}, make([]byte, 4)); status != fuse.Status(unix.ESTALE) {
		t.Errorf("read: %v, want ESTALE", status)
	}
}

// unsyncedStore cannot make a data shard durable until it is told to.
type unsyncedStore struct {
	*vfstest.Store
	refusals atomic.Int32
	durable  atomic.Bool
}

func (s *unsyncedStore) SyncOwner(_ context.Context, _ ids.Subgroup, v ids.Version) error {
	if s.durable.Load() && v != 0 {
		return nil
	}
	s.refusals.Add(1)
	return errs.Unavailable
}

// U9: the namespace remembers a removed file until the deletion of its contents is durable.
func TestReaperAwaitsDurableDrop(t *testing.T) {
	var s *unsyncedStore
	m, _ := mountRemote(t, func(cfg *Config) {
		s = &unsyncedStore{Store: cfg.Store.(*vfstest.Store)}
		cfg.Store = s
	})
	m.store.Orphan(t, "f")
	eventually(t, "the reaper tries", func() bool { return s.refusals.Load() > 0 })
	eventually(t, "the reaper tries again", func() bool { return s.refusals.Load() > 1 })
	s.durable.Store(true)
	eventually(t, "the file is forgotten", func() bool { return len(m.store.Orphans()) == 0 })
}

// A write that cannot clear the set-user-ID bit fails, although the group of its file is up.
func TestOutageKeepsPrivilegedFileUnwritten(t *testing.T) {
	m, s := mountRemote(t)
	m.sh(t, "echo old >f; chmod 4777 f")
	m.openFile(t, "f", os.O_RDONLY)
	// The open checks the rules, so nothing else needs the namespace.
	fh := openNode(t, m.f, m.f.nodes.findLive(m.store.InoAt(t, "f")), unix.O_WRONLY)
	defer m.f.Release(nil, &fuse.ReleaseIn{Fh: fh})
	s.Soft.Store(true)
	s.Cut(ids.Namespace)
	defer s.Heal()
	in := fuse.WriteIn{Fh: fh, Size: 1, WriteFlags: fuse.WRITE_KILL_SUIDGID}
	if _, status := m.f.Write(nil, &in, []byte("x")); status != fuse.EIO {
		t.Errorf("write: %v, want EIO", status)
	}
	punch := fuse.FallocateIn{Fh: fh, Length: 1, Mode: unix.FALLOC_FL_PUNCH_HOLE}
	punch.Uid = 1000
	if status := m.f.Fallocate(nil, &punch); status != fuse.EIO {
		t.Errorf("fallocate: %v, want EIO", status)
	}
}

// Whichever read fails, an application gets the right answer or EIO, and the next one gets the right answer.
func TestFailedReadIsNeverAnAnswer(t *testing.T) {
	m, _ := mountRemote(t)
	m.sh(t, "mkdir d; echo text >d/f; touch d/g; mkdir @snapshots/s; rm d/g")
	list := func(path string) (any, error) { return os.ReadDir(path) }
	cat := func(path string) (any, error) { return os.ReadFile(path) }
	for path, call := range map[string]func(string) (any, error){
		"d": list, "@snapshots": list, "@snapshots/s/d": list, "d/@history": list, "d/f": cat, "d/f@t=s": cat,
		"d/@history/g": list,
	} {
		want, err := call(m.dir + "/" + path)
		must(t, err)
		for n, trial := range vfstest.EachRead(t) {
			var got any
			failed := trial(&m.store.Faults, func() { got, err = call(m.dir + "/" + path) })
			if failed && errors.Is(err, unix.EIO) {
				got, err = call(m.dir + "/" + path)
			}
			if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
				t.Errorf("%s, read %d: %v, %v; want %v", path, n, got, err, want)
			}
		}
	}
	// The kernel repeats the lookup of a cached name after ENOENT, which would hide a wrong answer.
	var dir fuse.EntryOut
	m.f.Lookup(nil, &fuse.InHeader{NodeId: uint64(rootID)}, "@history", &dir)
	for n, trial := range vfstest.EachRead(t) {
		trial(&m.store.Faults, func() {
			got := m.f.Lookup(nil, &fuse.InHeader{NodeId: dir.NodeId}, "d", new(fuse.EntryOut))
			if got != fuse.OK && got != fuse.EIO {
				t.Errorf("lookup in @history, read %d: %v", n, got)
			}
		})
	}
	eventually(t, "all handles are released", func() bool { return m.f.handles.count() == 0 })
}
