package backup

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	gofs "github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/backup/archive"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/tests/loopdisk"
	"dfs/tests/testenv"
)

// makeInode creates an inode that the model does not know.
func (m *model) makeInode(dir ids.Ino, name string, mode uint32) ids.Ino {
	r, err := namespace.DecodeCreateResult(m.do(namespace.Create{Parent: dir, Name: name, Mode: mode}).Body)
	m.must(err)
	return r.Ino
}

// extractAll backs the cluster up, and extracts its root.
func (m *model) extractAll(to string) *archive.Result {
	m.Helper()
	m.startBackup(settings)
	return m.extractLatest(to)
}

// extractLatest is extractAll for a cluster that has a backup.
func (m *model) extractLatest(to string) *archive.Result {
	m.Helper()
	m.sync(false)
	im, err := open(m.store).Load(m.Context(), 0)
	m.must(err)
	defer im.Close()
	result, err := im.Extract(m.Context(), "/", to)
	m.must(err)
	return result
}

// mountTemp returns a directory on a new filesystem in memory.
func mountTemp(t *testing.T, fsType, options string) string {
	dir := t.TempDir()
	if err := unix.Mount("test", dir, fsType, 0, options); err != nil {
		testenv.Unavailable(t, "cannot mount %s: %v", fsType, err)
	}
	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

// aclFor returns an ACL, encoded as in linux/posix_acl_xattr.h, that lets the owner and one other user read and write.
func aclFor(uid uint32) []byte {
	const owner, user, group, mask, other = 0x01, 0x02, 0x04, 0x10, 0x20
	const readWrite, noID = 6 << 16, 1<<32 - 1
	acl, _ := binary.Append(nil, binary.LittleEndian, []uint32{
		2, owner | readWrite | 1<<16, noID, user | readWrite, uid, group, noID, mask | readWrite, noID, other, noID,
	})
	return acl
}

// BA4: nothing inherits the default ACL of the destination.
func TestExtractIgnoresDefaultACL(t *testing.T) {
	to := mountTemp(t, "tmpfs", "")
	simulate(t, func(t *testing.T, m *model) {
		m.must(unix.Setxattr(to, namespace.ACLDefault, aclFor(1002), 0))
		m.makeInode(m.makeInode(ids.RootIno, "dir", unix.S_IFDIR|0o750), "file", unix.S_IFREG|0o640)
		m.makeInode(ids.RootIno, "fifo", unix.S_IFIFO|0o660)
		m.extractAll(to)
		for _, name := range []string{"dir", "dir/file", "fifo"} {
			for _, acl := range []string{namespace.ACLAccess, namespace.ACLDefault} {
				if _, err := unix.Getxattr(filepath.Join(to, name), acl, nil); err != unix.ENODATA {
					t.Errorf("%s has %s: %v", name, acl, err)
				}
			}
		}
	})
}

// BA4: where a file cannot have its ACL, the mask must not become the permission of its group.
func TestExtractWithoutACLs(t *testing.T) {
	to := mountTemp(t, "ramfs", "")
	simulate(t, func(t *testing.T, m *model) {
		ino := m.makeInode(ids.RootIno, "file", unix.S_IFREG|0o760)
		m.do(namespace.SetXattr{Ino: ino, Name: namespace.ACLAccess, Value: aclFor(1002)})
		result := m.extractAll(to)
		info, err := os.Stat(filepath.Join(to, "file"))
		m.must(err)
		if info.Mode() != 0o700 || len(result.Failed) != 1 || !result.Failed[0].Written {
			t.Errorf("the mode is %v, and the result %+v", info.Mode(), result)
		}
	})
}

// BA2: a file that the destination has no room for costs no other file. A path may be longer than PATH_MAX, and a
// directory longer than a page of its listing.
func TestExtractOddFiles(t *testing.T) {
	const depth, links = 30, 300
	to := mountTemp(t, "tmpfs", "size=128k")
	simulate(t, func(t *testing.T, m *model) {
		small := m.fill(3, 100)
		large := m.create()
		for i := range 4 {
			m.write(large, i*50_000, m.random(50_000))
		}
		small = append(small, m.fill(3, 100)...)
		m.do(namespace.Link{Ino: m.files()[large].ino, Parent: ids.RootIno, Name: "link"})
		dir := ids.RootIno
		for range depth {
			dir = m.makeInode(dir, strings.Repeat("d", 200), unix.S_IFDIR|0o555)
		}
		for i := range links {
			m.do(namespace.Link{Ino: m.files()[small[0]].ino, Parent: dir, Name: fmt.Sprint(i)})
		}

		result := m.extractAll(to)
		full := "write: " + unix.ENOSPC.Error()
		if want := []archive.Failure{{Path: "/" + large, Error: full}, {Path: "/link", Error: full}}; !slices.Equal(result.Failed, want) {
			t.Errorf("the failures are %v, want %v", result.Failed, want)
		}
		for _, name := range small {
			if got, err := os.ReadFile(filepath.Join(to, name)); !slices.Equal(got, m.files()[name].data) {
				t.Errorf("%s has %d bytes: %v", name, len(got), err)
			}
		}
		if result.Bytes != 600 {
			t.Errorf("the result counts %d bytes", result.Bytes)
		}
		var st unix.Stat_t
		m.must(unix.Stat(filepath.Join(to, small[0]), &st))
		entries, _ := os.ReadDir(to)
		if st.Nlink != 1+links || len(entries) != len(small)+1 || int(result.Files) != len(small)+depth+links {
			t.Errorf("a file has %d names, the directory has %v, and the result is %+v", st.Nlink, entries, result)
		}
	})
}

// BA2: a large file takes the last byte of the destination, and the next pack has small files.
func TestExtractGivesUpTheLargestFile(t *testing.T) {
	const room = 128 << 10
	to := mountTemp(t, "tmpfs", fmt.Sprint("size=", room))
	simulate(t, func(t *testing.T, m *model) {
		large := m.fill(1, room)[0]
		m.startBackup(settings)
		m.sync(false)
		small := m.fill(5, 100)
		m.sync(false)
		m.write(large, room, m.random(room))
		result := m.extractLatest(to)
		if len(result.Failed) != 1 || result.Failed[0].Path != "/"+large {
			t.Errorf("the failures are %v", result.Failed)
		}
		for _, name := range small {
			if got, err := os.ReadFile(filepath.Join(to, name)); !slices.Equal(got, m.files()[name].data) {
				t.Errorf("%s has %d bytes: %v", name, len(got), err)
			}
		}
	})
}

// thinVolume returns a disk of 18 MiB that accepts writes to its second half, and then fails to
// store them. About 5 MiB of files fit into the first half.
//
// A loop device reports no error for the one request that crosses the middle; see
// findings/loop-hides-short-write.sh. A request has up to 4 MiB, so a test must write more than
// that beyond the middle.
func thinVolume(t *testing.T) *loopdisk.Disk {
	const size, stored = 18 << 20, 9 << 20
	pool := mountTemp(t, "tmpfs", fmt.Sprint("size=", stored))
	disk, err := loopdisk.New(filepath.Join(pool, "volume"), size)
	if err != nil {
		testenv.Unavailable(t, "cannot make a disk: %v", err)
	}
	t.Cleanup(func() { disk.Detach() })
	const inodes = "-N128" // loopdisk makes too few
	format := exec.Command("mkfs.ext4", "-qF", "-m0", "-Jsize=4", "-b4096", inodes, disk.Path+".img")
	if err := errors.Join(disk.Unmount(), format.Run(), disk.Mount()); err != nil {
		t.Fatal(err)
	}
	image, err := os.OpenFile(disk.Path+".img", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer image.Close()
	const punchHole = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
	if err := unix.Fallocate(int(image.Fd()), punchHole, stored, size); err != nil {
		t.Fatal(err)
	}
	if err := unix.Fallocate(int(image.Fd()), 0, 0, stored); err != nil {
		t.Fatal(err)
	}
	return disk
}

// BA1, BA2: the destination loses some writes after it has accepted them. That costs only the files
// that they belong to.
func TestExtractToThinVolume(t *testing.T) {
	disk := thinVolume(t)
	simulate(t, func(t *testing.T, m *model) {
		names := m.fill(76, 128<<10)
		result := m.extractAll(disk.Path)
		m.must(disk.Unmount()) // so that nothing comes from the cache
		m.must(disk.Mount())
		if len(result.Failed) == 0 || len(result.Failed) == len(names) {
			t.Fatalf("%d of %d files have failed", len(result.Failed), len(names))
		}
		for _, f := range result.Failed {
			if strings.HasPrefix(f.Error, "open:") || strings.HasPrefix(f.Error, "write:") {
				t.Errorf("%s has failed before the sync: %s", f.Path, f.Error)
			}
		}
		files := m.files()
		for _, name := range names {
			listed := slices.ContainsFunc(result.Failed, func(f archive.Failure) bool { return f.Path == "/"+name })
			got, err := os.ReadFile(filepath.Join(disk.Path, name))
			if listed && !os.IsNotExist(err) || !listed && !slices.Equal(got, files[name].data) {
				t.Errorf("%s has %d bytes (%v), and is listed as failed: %v", name, len(got), err, listed)
			}
		}
	})
}

// A syncRecorder is a FUSE filesystem that passes all requests on to a directory, and records the
// calls of fsync(2). Linux passes it no syncfs(2).
type syncRecorder struct {
	fuse.RawFileSystem
	dirStatus  fuse.Status // if it is not OK, the result of each fsync of a directory
	fileStatus fuse.Status // the same for files

	// The writes are numbered from 1. The write lost stores nothing, and nobody is told. The write
	// doubted is stored, but the next fsync of its file fails.
	lost, doubted int32
	writes        atomic.Int32
	failing       atomic.Uint64 // the inode number of that file

	mu     sync.Mutex
	synced map[uint64]bool // by inode number; false if the inode has got an entry since its last fsync
}

func (r *syncRecorder) inode(cancel <-chan struct{}, node uint64) uint64 {
	var out fuse.AttrOut
	r.GetAttr(cancel, &fuse.GetAttrIn{InHeader: fuse.InHeader{NodeId: node}}, &out)
	return out.Ino
}

func (r *syncRecorder) sync(ino uint64, status fuse.Status) fuse.Status {
	if ino != 0 && r.failing.CompareAndSwap(ino, 0) { // go-fuse gives its root the number 0
		return fuse.EIO
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.synced[ino] = status.Ok()
	return status
}

func (r *syncRecorder) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	return r.sync(r.inode(cancel, in.NodeId), r.fileStatus)
}

func (r *syncRecorder) FsyncDir(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	return r.sync(r.inode(cancel, in.NodeId), r.dirStatus)
}

func (r *syncRecorder) Writev(cancel <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	switch r.writes.Add(1) {
	case r.lost:
		return in.Size, fuse.OK
	case r.doubted:
		r.failing.Store(r.inode(cancel, in.NodeId))
	}
	return r.RawFileSystem.Writev(cancel, in, data)
}

func (r *syncRecorder) Rename(cancel <-chan struct{}, in *fuse.RenameIn, from, to string) fuse.Status {
	ino := r.inode(cancel, in.Newdir)
	r.mu.Lock()
	if r.synced[ino] {
		r.synced[ino] = false
	}
	r.mu.Unlock()
	return r.RawFileSystem.Rename(cancel, in, from, to)
}

func (r *syncRecorder) isSynced(info os.FileInfo) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.synced[info.Sys().(*syscall.Stat_t).Ino]
}

// mount returns the mount point.
func (r *syncRecorder) mount(t *testing.T) string {
	root, err := gofs.NewLoopbackRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	r.RawFileSystem = gofs.NewNodeFS(root, &gofs.Options{})
	r.synced = map[uint64]bool{}
	top := t.TempDir()
	options := &fuse.MountOptions{DirectMount: true, DisabledCapabilities: fuse.CAP_PASSTHROUGH}
	server, err := fuse.NewServer(r, top, options)
	if err != nil {
		testenv.Unavailable(t, "cannot mount: %v", err)
	}
	go server.Serve()
	t.Cleanup(func() { server.Unmount() })
	if err := server.WaitMount(); err != nil {
		t.Fatal(err)
	}
	return top
}

// fillSmallTree makes six files: three with data, an empty one and two directories.
func (m *model) fillSmallTree() {
	m.fill(3, 100)
	dir := m.makeInode(ids.RootIno, "dir", unix.S_IFDIR|0o755)
	m.makeInode(m.makeInode(dir, "subdir", unix.S_IFDIR|0o700), "empty", unix.S_IFREG|0o600)
}

// An extraction syncs each file and each directory on a destination for which syncfs(2) does
// nothing.
func TestExtractToFUSE(t *testing.T) {
	recorder := new(syncRecorder)
	top := recorder.mount(t)
	simulate(t, func(t *testing.T, m *model) {
		m.fillSmallTree()
		if result := m.extractAll(filepath.Join(top, "new/new")); result.Files != 6 {
			t.Fatalf("the result is %+v", result)
		}
		m.must(filepath.Walk(top, func(path string, info os.FileInfo, err error) error {
			if err == nil && !recorder.isSynced(info) {
				t.Errorf("%s was not synced", path)
			}
			return err
		}))
	})
}

// BA1, BA2: failed syncs cost the files that may have lost data, and no others.
func TestExtractToFailingDestination(t *testing.T) {
	tests := []struct {
		name        string
		destination *syncRecorder
		wantFailed  int
		wantErr     errs.Kind
	}{
		{"no fsync", &syncRecorder{dirStatus: fuse.ENOTSUP, fileStatus: fuse.ENOTSUP}, 0, errs.OK},
		{"directories fail", &syncRecorder{dirStatus: fuse.EIO}, 0, errs.IO},
		{"directories fail and a write is lost", &syncRecorder{dirStatus: fuse.EIO, lost: 1}, 1, errs.IO},
		{"a file fails and reads back intact", &syncRecorder{doubted: 3}, 1, errs.OK},
		{"a file fails and another has lost a write", &syncRecorder{lost: 1, doubted: 3}, 2, errs.OK},
	}
	var mounts []string // their servers must run in real time
	for _, test := range tests {
		mounts = append(mounts, test.destination.mount(t))
	}
	simulate(t, func(t *testing.T, m *model) {
		m.fillSmallTree()
		m.startBackup(settings)
		m.sync(false)
		im, err := open(m.store).Load(m.Context(), 0)
		m.must(err)
		defer im.Close()
		for i, test := range tests {
			result, err := im.Extract(m.Context(), "/", mounts[i])
			if result == nil || errs.KindOf(err) != test.wantErr {
				t.Fatalf("%s: %v", test.name, err)
			}
			if len(result.Failed) != test.wantFailed || int(result.Files) != 6-test.wantFailed {
				t.Errorf("%s: the result is %+v", test.name, result)
			}
			if _, err := os.Stat(filepath.Join(mounts[i], "dir/subdir/empty")); err != nil {
				t.Errorf("%s: %v", test.name, err)
			}
		}
	})
}

// forbidChown takes CAP_CHOWN from the calling goroutine for the rest of its life.
func forbidChown() error {
	runtime.LockOSThread() // so the thread ends with the goroutine
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return err
	}
	sets[0].Effective &^= 1 << unix.CAP_CHOWN
	return unix.Capset(&header, &sets[0])
}

// BA4: a file that cannot keep its owner and its group does not pass their rights on to those of the caller.
func TestExtractWithoutOwners(t *testing.T) {
	to := mountTemp(t, "tmpfs", "")
	simulate(t, func(t *testing.T, m *model) {
		create := func(name string, mode uint32) ids.Ino {
			op := namespace.Create{Parent: ids.RootIno, Name: name, Mode: unix.S_IFREG | mode, UID: 1001, GID: 1001}
			r, err := namespace.DecodeCreateResult(m.do(op).Body)
			m.must(err)
			return r.Ino
		}
		create("program", 0o6755)
		create("for-group", 0o664)
		create("not-for-group", 0o604)
		m.do(namespace.SetXattr{Ino: create("with-acl", 0o760), Name: namespace.ACLAccess, Value: aclFor(1002)})
		m.must(forbidChown())
		result := m.extractAll(to)
		want := map[string]os.FileMode{"program": 0o755, "for-group": 0o644, "not-for-group": 0o600, "with-acl": 0o700}
		for name, mode := range want {
			info, err := os.Stat(filepath.Join(to, name))
			m.must(err)
			_, err = unix.Getxattr(filepath.Join(to, name), namespace.ACLAccess, nil)
			if info.Mode() != mode || err != unix.ENODATA {
				t.Errorf("%s has the mode %v, want %v and no ACL (%v)", name, info.Mode(), mode, err)
			}
		}
		if len(result.Failed) != len(want) {
			t.Errorf("the failures are %v", result.Failed)
		}
	})
}
