package fusefs

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// takeDown makes the group of a file unavailable until the test ends.
func (s *remoteStore) takeDown(t *testing.T, name string) {
	s.down.Store(int32(s.DataShard(s.inoAt(t, name))) + 1)
	t.Cleanup(func() { s.down.Store(0) })
}

// Locks, renames and writes under a quota work while the group of another open file is down.
func TestOutageSparesOtherFiles(t *testing.T) {
	m, s := mountRemote(t)
	m.store.must(ids.Namespace, namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: 8000}}.Encode())
	cached, _ := m.cacheFile(t, "down")
	m.openFile(t, "down", os.O_RDWR)
	other := m.openFile(t, "other", os.O_RDWR) // in the next shard
	s.takeDown(t, "down")
	m.f.closes.add(m.store.inoAt(t, "down"))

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
	eventually(t, "the file is released", func() bool { return len(m.f.handles.liveFiles()) == 0 })
	s.takeDown(t, "down")
	accesses := &s.accesses[s.down.Load()-1]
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
	s.down.Store(0)
	if got := <-size; got != 4 {
		t.Errorf("size %d after the outage, want 4", got)
	}
}

// A read that is under way when its group fails ends once the Store gives up on the group.
func TestOutageEndsReads(t *testing.T) {
	m, s := mountRemote(t)
	root := m.f.nodes.findLive(ids.RootIno)
	ctx := m.f.caller(nil, &fuse.InHeader{})
	r, err := m.f.reads.latest(ctx, ids.Namespace)
	must(t, err)
	list := m.f.newStream(root, 0, [2]uint64{})
	must(t, list.rewind(ctx))
	s.soft.Store(true)
	s.down.Store(1)
	defer s.down.Store(0)
	_, _, lookup := m.f.reads.resolveName(ctx, r, root, "name")
	_, stat := m.f.reads.stat(ctx, r, 99)
	_, readdir := list.fill(ctx)
	for call, err := range map[string]error{"lookup": lookup, "stat": stat, "readdir": readdir} {
		if m.f.toStatus(call, err) != fuse.EIO {
			t.Errorf("%s: %v, want EIO", call, err)
		}
	}
}

// An absent mount keeps the files that it has unlinked itself, and no others.
func TestAbsentMountKeepsItsOrphans(t *testing.T) {
	m, _ := mountRemote(t, func(cfg *Config) { cfg.Store.(*remoteStore).absent = []ids.NodeID{fakeOther} })
	m.store.must(ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "own", Mode: 0o100644}.Encode())
	own, unlink := m.store.inoAt(t, "own"), namespace.Unlink{Parent: ids.RootIno, Name: "own"}
	m.store.mustFrom(fakeOther, m.store.DataShard(own), objects.Append{Ino: own}.Encode(), []byte("data"))
	m.store.mustFrom(fakeOther, ids.Namespace, namespace.WithAuthor(unlink.Encode(), ids.Author{Node: fakeOther}))
	for _, name := range []string{"a", "b"} { // two rounds of the reaper
		other := m.store.orphan(t, name)
		eventually(t, "another orphan is dropped", func() bool { return !m.store.hasContents(other) })
	}
	if !m.store.hasContents(own) {
		t.Fatal("the file of the absent mount was dropped")
	}
}

// A file that was deleted during an absence of this mount does not read as empty.
func TestReadOfDroppedFile(t *testing.T) {
	m := mount(t)
	must(t, os.WriteFile(filepath.Join(m.dir, "f"), []byte("data"), 0o644))
	ino := m.store.inoAt(t, "f")
	m.openFile(t, "f", os.O_RDONLY)
	others := []ids.NodeID{fakeOther}
	m.store.mustFrom(fakeOther, ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "f"}.Encode())
	m.store.mustFrom(fakeOther, ids.Namespace,
		namespace.Release{Node: fakeOther, Members: others, Inos: []ids.Ino{ino}}.Encode())
	m.store.mustFrom(fakeOther, m.store.DataShard(ino), objects.Drop{Inos: []ids.Ino{ino}}.Encode())
	fh := m.f.handles.add(&handle{n: m.f.nodes.findLive(ino)})
	defer m.f.handles.remove(fh)
	if _, status := m.f.Read(nil, &fuse.ReadIn{Fh: fh}, make([]byte, 4)); status != fuse.Status(unix.ESTALE) {
		t.Errorf("read: %v, want ESTALE", status)
	}
}
