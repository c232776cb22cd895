package fusefs

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/kernel"
	"dfs/internal/linux/mountpoint"
	"dfs/namespace"
	"dfs/tests/testenv"
)

func bigDirectoryEntries() int {
	if testing.Short() {
		return 10_000
	}
	return 100_000
}

// U3: listing a big directory returns each entry exactly once despite concurrent changes,
// and seeking to an earlier offset works.
func TestBigDirectory(t *testing.T) {
	m := mount(t)
	for i := range bigDirectoryEntries() {
		op := namespace.Create{Parent: ids.RootIno, Name: fmt.Sprintf("file-%06d", i), Mode: unix.S_IFREG | 0o644}
		m.store.SubmitFrom(vfstest.Self, ids.Namespace, op.Encode())
	}
	m.store.Drain()
	m.client(t, "^TestClientBigDirectory$")
}

// U3: a listing reflects the directory as of the first read or the last rewind, even if the rewind
// precedes the first read.
func TestRewind(t *testing.T) {
	m := mount(t)
	write(t, filepath.Join(m.dir, "a"), "")
	fd, err := unix.Open(m.dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	must(t, err)
	defer unix.Close(fd)
	for _, name := range []string{"b", "c"} {
		write(t, filepath.Join(m.dir, name), "")
		_, err := unix.Seek(fd, 0, 0)
		must(t, err)
		listed := map[string]bool{}
		for buf := make([]byte, 4096); ; {
			n, err := unix.Getdents(fd, buf)
			must(t, err)
			if n == 0 {
				break
			}
			for b := buf[:n]; len(b) > 0; {
				_, length, entry := dirent(b)
				listed[entry] = true
				b = b[length:]
			}
		}
		if !listed["a"] || !listed[name] {
			t.Errorf("U3: listing after rewind = %v, want it to include %q", listed, name)
		}
	}
}

// U3: no entry is skipped when a client reopens the directory for each batch and deletes the
// entries that it has read, as happens over NFS.
func TestDirectoryInParts(t *testing.T) {
	m := mount(t)
	const entries = 1000
	for i := range entries {
		m.store.Must(ids.Namespace, namespace.Create{
			Parent: ids.RootIno, Name: fmt.Sprintf("file-%06d", i), Mode: unix.S_IFREG | 0o644,
		}.Encode())
	}
	removed := 0
	for at, buf := int64(0), make([]byte, 4096); ; {
		fd, err := unix.Open(m.dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
		must(t, err)
		_, err = unix.Seek(fd, at, 0)
		must(t, err)
		n, err := unix.Getdents(fd, buf)
		must(t, err)
		must(t, unix.Close(fd))
		if n == 0 {
			break
		}
		for b := buf[:n]; len(b) > 0; {
			next, length, entry := dirent(b)
			if entry[0] == 'f' {
				must(t, unix.Unlink(filepath.Join(m.dir, entry)))
				removed++
			}
			at, b = next, b[length:]
		}
	}
	if removed != entries {
		t.Errorf("U3: listed %d of %d entries", removed, entries)
	}
}

func TestClientBigDirectory(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	entries := bigDirectoryEntries()
	fd, err := unix.Open(clientDir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	must(t, err)
	defer unix.Close(fd)
	positions := map[string]int64{} // directory offset of sampled names
	seen := map[string]bool{}
	before := int64(0)
	for buf := make([]byte, 32<<10); ; {
		n, err := unix.Getdents(fd, buf)
		must(t, err)
		if n == 0 {
			break
		}
		for b := buf[:n]; len(b) > 0; {
			off, length, name := dirent(b)
			if seen[name] {
				t.Fatalf("U3: %s is listed twice", name)
			}
			seen[name] = true
			if len(seen)%1000 == 1 {
				positions[name] = before
			}
			before = off
			b = b[length:]
		}
		if len(seen)%3 == 0 { // concurrent changes must not shift the remaining entries
			_ = os.Remove(filepath.Join(clientDir, fmt.Sprintf("file-%06d", len(seen)/2)))
			write(t, filepath.Join(clientDir, fmt.Sprintf("extra-%06d", len(seen))), "")
		}
	}
	if len(seen) != entries+2 {
		t.Errorf("U3: %d names, want %d", len(seen), entries+2)
	}
	for name, off := range positions {
		if off == 0 {
			continue // rewinding shows the directory as it is now
		}
		_, err := unix.Seek(fd, off, 0)
		must(t, err)
		buf := make([]byte, 4096)
		if n, err := unix.Getdents(fd, buf); err != nil || n == 0 {
			t.Errorf("nothing at %d: %v", off, err)
		} else if _, _, got := dirent(buf); got != name {
			t.Errorf("entry at %d = %s, want %s", off, got, name)
		}
	}
}

// dirent decodes one struct linux_dirent64.
func dirent(b []byte) (off int64, length int, name string) {
	for i := 7; i >= 0; i-- {
		off = off<<8 | int64(b[8+i])
	}
	length = int(b[16]) | int(b[17])<<8
	name = string(b[19:length])
	return off, length, name[:strings.IndexByte(name, 0)]
}

// U2: shared mappings work, and remote writes become visible in them.
func TestMmap(t *testing.T) {
	m := mount(t)
	write(t, filepath.Join(m.dir, "f"), strings.Repeat("-", 10000))
	cmd := exec.Command(os.Args[0], "-test.run", "^TestClientMmap$", "-test.v")
	cmd.Env = append(os.Environ(), "DFS_TEST_MOUNT="+m.dir)
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	lines := bufio.NewScanner(out)
	say := func(what string) { _, err := fmt.Fprintln(in, what); must(t, err) }
	expect := func(what string) {
		t.Helper()
		for lines.Scan() {
			if strings.HasPrefix(lines.Text(), what) {
				return
			}
		}
		t.Fatalf("client did not print %q: %v", what, lines.Err())
	}
	expect("mapped")
	ino := ids.Ino(stat(t, filepath.Join(m.dir, "f")).Ino)
	m.store.MustFrom(vfstest.Other, m.store.DataShard(ino),
		contents.Write{Ino: ino, Off: 5000}.Encode(), []byte("remote"))
	say("look")
	expect("seen")
	must(t, cmd.Wait())
	got := read(t, filepath.Join(m.dir, "f"))
	if !strings.HasPrefix(got, "local-") || got[5000:5006] != "remote" || got[9000:9006] != "second" ||
		len(got) != 10000 {
		t.Errorf("the file holds %q, %q, %q", got[:6], got[5000:5006], got[9000:9006])
	}
}

func TestClientMmap(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	f, err := os.OpenFile(filepath.Join(clientDir, "f"), os.O_RDWR, 0)
	must(t, err)
	page, err := unix.Mmap(int(f.Fd()), 0, 10000, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	if !bytes.Equal(page, bytes.Repeat([]byte("-"), 10000)) {
		t.Error("the mapping differs from the file")
	}
	copy(page, "local")
	must(t, unix.Msync(page, unix.MS_SYNC))
	fmt.Println("\nmapped")
	_, err = bufio.NewReader(os.Stdin).ReadString('\n')
	must(t, err)
	eventually(t, "the mapping shows the remote write (U2)", func() bool { return string(page[5000:5006]) == "remote" })
	fmt.Println("\nseen")
	copy(page[9000:], "second")
	must(t, unix.Munmap(page))
	must(t, f.Close())
	got, err := os.ReadFile(filepath.Join(clientDir, "f"))
	if err != nil || string(got[9000:9006]) != "second" {
		t.Errorf("written through the mapping: %q, %v", got[9000:9006], err)
	}
}

// U2: a read sees a remote write even if the old data is in the page cache.
func TestRemoteWritesAreSeen(t *testing.T) {
	m := mount(t)
	write(t, filepath.Join(m.dir, "f"), "local")
	f, err := os.Open(filepath.Join(m.dir, "f"))
	must(t, err)
	defer f.Close()
	ino := ids.Ino(cachedIno(t, f))
	buf := make([]byte, 100)
	for i := range 1000 {
		text := fmt.Sprintf("write %03d", i) // the size stays constant
		m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), contents.Write{Ino: ino}.Encode(), []byte(text))
		if n, _ := f.ReadAt(buf, 0); string(buf[:n]) != text {
			t.Fatalf("U2: read %q, want %q", buf[:n], text)
		}
	}
}

func TestCopyFileRange(t *testing.T) {
	m := remount(t, vfstest.New(t, vfstest.Config{Shards: 1}))
	text := strings.Repeat("0123456789", 100_000)
	write(t, filepath.Join(m.dir, "a"), text)
	before := m.store.StoredBytes.Load()
	a, err := os.Open(filepath.Join(m.dir, "a"))
	must(t, err)
	defer a.Close()
	b := m.openFile(t, "b", os.O_RDWR)
	if n, err := unix.CopyFileRange(int(a.Fd()), nil, int(b.Fd()), nil, len(text), 0); err != nil || n != len(text) {
		t.Fatalf("copied %d bytes, %v", n, err)
	}
	if read(t, b.Name()) != text || m.store.StoredBytes.Load() != before {
		t.Error("the copy differs from its source or does not share its data")
	}
	then := m.timestamp()
	m.sh(t, "cp --reflink=auto a@t="+then+" c; cmp a c")
}

func TestStatFS(t *testing.T) {
	m := mount(t)
	var st unix.Statfs_t
	must(t, unix.Statfs(m.dir, &st))
	if s := m.store.Space(); st.Blocks*uint64(st.Bsize) != s.TotalBytes || st.Bavail*uint64(st.Bsize) != s.FreeBytes ||
		st.Namelen != 255 || st.Ffree != s.FreeFiles || st.Files != s.Files {
		t.Errorf("%+v, want %+v", st, s)
	}
	mnt, ok := mountpoint.At(m.dir)
	if !ok || mnt.Type != mountpoint.Type || mnt.Source != "dfs:"+m.dir {
		t.Errorf("mount table entry = %+v", mnt)
	}
	bdi := "/sys/class/bdi/" + mnt.Device
	if _, isBlock := mnt.BlockDevice(); isBlock {
		bdi += "-fuseblk"
	}
	if kb := m.sh(t, "cat "+bdi+"/read_ahead_kb"); kb != "1024" {
		t.Errorf("read-ahead is %s KiB", kb)
	}
}

// Unmount does not wait for a copy of the mount in another mount namespace, which keeps working.
func TestUnmountWithContainerCopy(t *testing.T) {
	m := mount(t)
	container := exec.Command("unshare", "--mount", "--propagation", "private", "sh", "-c",
		`echo; read line; echo "$line" >"$0"`, filepath.Join(m.dir, "f"))
	in, err := container.StdinPipe()
	must(t, err)
	out, err := container.StdoutPipe()
	must(t, err)
	must(t, container.Start())
	_, err = out.Read(make([]byte, 1)) // the new namespace exists now
	must(t, err)
	if err := m.Unmount(false); errs.KindOf(err) != errs.Busy || m.Mounted() {
		t.Errorf("Unmount with a copy in a container: %v, still mounted: %v", err, m.Mounted())
	}
	_, err = io.WriteString(in, "hello\n")
	must(t, err)
	must(t, in.Close())
	must(t, container.Wait())
	must(t, m.Wait())
}

func TestUnmount(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	if err := m.Unmount(false); errs.KindOf(err) != errs.Busy || hint.Of(err) == "" {
		t.Errorf("unmounting a busy filesystem: %v", err)
	}
	cfg := m.cfg
	if _, err := Mount(cfg); errs.KindOf(err) != errs.Busy || hint.Of(err) == "" {
		t.Errorf("mounting twice: %v", err)
	}
	must(t, f.Close())
	m.unmount(t)
	if _, mounted := mountpoint.At(m.dir); mounted {
		t.Error("still mounted")
	}
	m.unmount(t)
	cfg.MountPoint = filepath.Join(m.dir, "none")
	if _, err := Mount(cfg); errs.KindOf(err) != errs.NotFound || !strings.Contains(hint.Of(err), "mkdir -p") {
		t.Errorf("mounting on a missing directory: %v", err)
	}
	cfg.MountPoint, cfg.Device = m.dir, filepath.Join(m.dir, "fuse")
	if _, err := Mount(cfg); errs.KindOf(err) != errs.Unavailable || hint.Of(err) == "" {
		t.Errorf("mounting without FUSE: %v", err)
	}
	if _, err := Mount(Config{Cache: -1, MountPoint: "x"}); errs.KindOf(err) != errs.Invalid ||
		strings.Count(err.Error(), "\n") != 2 {
		t.Errorf("got %v, want three validation errors", err)
	}
}

// An idmapped mount translates owners: UID 100000 on that mount is root in the filesystem.
func TestIdmappedMount(t *testing.T) {
	m := mount(t)
	const shift = idShift
	tree := idmappedTree(t, m)
	<-inBackground(func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		defer unix.Setfsuid(0) // unless it is the main thread
		defer unix.Setfsgid(0)
		err := errors.Join(unix.Setfsgid(shift+2), unix.Setfsuid(shift))
		fd, failed := unix.Openat(tree, "f", unix.O_CREAT|unix.O_WRONLY, 0o644)
		if err = errors.Join(err, failed, unix.Close(fd)); err != nil {
			t.Error(err)
		}
	})
	if st := stat(t, filepath.Join(m.dir, "f")); st.Uid != 0 || st.Gid != 2 {
		t.Errorf("the file belongs to %d:%d, want 0:2", st.Uid, st.Gid)
	}
	var st unix.Stat_t
	must(t, unix.Fstatat(tree, "f", &st, 0))
	if st.Uid != shift || st.Gid != shift+2 {
		t.Errorf("in the container the file belongs to %d:%d", st.Uid, st.Gid)
	}
}

const idShift = 100000

// idmappedTree returns a detached mount that adds idShift to the stored IDs.
func idmappedTree(t *testing.T, m *testMount) int {
	if !proc.SeesAllThreads() {
		testenv.Unavailable(t, "idmapped mounts need the initial PID namespace")
	}
	testenv.NeedKernel(t, kernel.ReadIdmap)
	users := exec.Command("cat")
	numbers := []syscall.SysProcIDMap{{HostID: idShift, Size: idShift}}
	users.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER, UidMappings: numbers, GidMappings: numbers}
	in, err := users.StdinPipe()
	must(t, errors.Join(err, users.Start()))
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/user", users.Process.Pid))
	must(t, errors.Join(err, in.Close(), users.Wait()))
	defer ns.Close()
	tree, err := unix.OpenTree(unix.AT_FDCWD, m.dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	must(t, err)
	t.Cleanup(func() { unix.Close(tree) })
	must(t, unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{
		Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(ns.Fd()),
	}))
	return tree
}

// A forced unmount fails blocked system calls.
func TestUnmountWhileWaiting(t *testing.T) {
	pending := func(m *testMount) bool { return m.store.Undelivered() > 0 }
	syncing := func(m *testMount) bool { return m.store.Syncs.Load() > 0 }
	reading := func(m *testMount) bool { return m.store.BlockedReads.Load() > 0 }
	for name, c := range map[string]struct {
		call  func(m *testMount, path string, fd int) error
		waits func(m *testMount) bool
	}{
		"mkdir":  {func(_ *testMount, path string, _ int) error { return unix.Mkdir(path+"d", 0o755) }, pending},
		"unlink": {func(_ *testMount, path string, _ int) error { return unix.Unlink(path) }, pending},
		"read":   {func(_ *testMount, path string, _ int) error { return readDirect(path) }, reading},
		"close": {func(_ *testMount, _ string, fd int) error {
			return errors.Join(writeByte(fd), unix.Close(fd))
		}, pending},
		"fsync": {func(m *testMount, _ string, fd int) error {
			// After a write of its own, fsync might wait for that instead of the sync.
			m.store.SubmitFrom(vfstest.Other, ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "g"}.Encode())
			return unix.Fsync(fd)
		}, syncing},
	} {
		t.Run(name, func(t *testing.T) {
			m := mount(t)
			path := filepath.Join(m.dir, "f")
			fd, err := unix.Open(path, unix.O_RDWR|unix.O_CREAT, 0o644)
			must(t, errors.Join(err, writeByte(fd))) // triggers the one-time privilege check
			m.store.Drain()
			m.store.Hold(true)
			m.store.ReplicasDown.Store(true)
			done := inBackground(func() { err = c.call(m, path, fd) })
			eventually(t, "the call blocks", func() bool { return c.waits(m) })
			must(t, unix.Unmount(m.dir, unix.MNT_FORCE|unix.MNT_DETACH))
			<-done
			if !errors.Is(err, unix.ECONNABORTED) && !errors.Is(err, unix.ENOTCONN) && !errors.Is(err, unix.EINTR) {
				t.Error(err)
			}
			if name != "close" {
				_ = unix.Close(fd)
			}
			must(t, m.Wait())
		})
	}
}

// readDirect reads a file with O_DIRECT, bypassing the page cache.
func readDirect(path string) error {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECT, 0)
	if err == nil {
		_, err = unix.Read(fd, make([]byte, 10))
		unix.Close(fd)
	}
	return err
}

func writeByte(fd int) error {
	_, err := unix.Write(fd, []byte("x"))
	return err
}

// U6: if quorum is lost just after requests were judged safe to serve inline, all blocked readers
// are replaced.
func TestStalledReadersAreReplaced(t *testing.T) {
	m := mount(t)
	waits := make([]*exec.Cmd, m.Stats().Readers)
	for i := range waits {
		path := filepath.Join(m.dir, fmt.Sprint("f", i))
		write(t, path, "")
		waits[i] = exec.Command("stat", path)
	}
	m.store.AlwaysReady.Store(true)
	m.store.Hold(true)
	defer m.store.Hold(false)
	m.store.SubmitFrom(vfstest.Other, ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "g"}.Encode())
	for _, w := range waits {
		must(t, w.Start())
	}
	eventually(t, "all blocked requests are detached", func() bool {
		return m.Stats().Waiting == len(waits)
	})
	must(t, exec.Command("timeout", "5", "stat", "-f", m.dir).Run())
	for _, w := range waits {
		must(t, w.Process.Kill())
		if err := w.Wait(); err == nil {
			t.Error("stat did not block")
		}
	}
}

// U6: a small read from a slow disk does not block other requests.
func TestSlowDiskReadIsDetached(t *testing.T) {
	m := mount(t)
	path := filepath.Join(m.dir, "f")
	write(t, path, "text")
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0) // bypass the page cache
	must(t, err)
	defer f.Close()
	isReadDetached := func() bool {
		var reads, detached atomic.Int32
		look := func() {
			reads.Add(1)
			stats := m.Stats()
			detached.Store(int32(stats.Waiting))
			if stats.Readers == 0 {
				t.Error("U6: the mount has no reader during a read")
			}
		}
		m.store.OnRead.Store(&look)
		b := make([]byte, 100)
		if n, err := f.ReadAt(b, 0); string(b[:n]) != "text" || reads.Load() != 1 {
			t.Fatalf("read %q, %v, with %d disk reads", b[:n], err, reads.Load())
		}
		return detached.Load() > 0
	}
	m.conn.AssumeSlowDisk(false)
	eventually(t, "a fast read is served inline", func() bool { return !isReadDetached() }) // unless it stalls
	m.conn.AssumeSlowDisk(true)
	if !isReadDetached() {
		t.Error("U6: a read from a slow disk keeps its reader from serving other requests")
	}
}

// U6: new requests are served however many are blocked.
func TestManyWaiting(t *testing.T) {
	m := mount(t)
	m.store.Hold(true)
	const count = 12
	var waiting []<-chan struct{}
	for k := range count {
		waiting = append(waiting, inBackground(func() {
			_ = os.Mkdir(filepath.Join(m.dir, fmt.Sprint("d", k)), 0o755)
		}))
	}
	// mkdir holds the kernel's directory lock, so only one of the calls reaches the store.
	eventually(t, "a mkdir blocks", func() bool { return m.store.Undelivered() > 0 })
	for range 100 {
		var s unix.Statfs_t
		must(t, unix.Statfs(m.dir, &s))
	}
	m.store.Hold(false)
	for _, w := range waiting {
		<-w
	}
}

// A mount whose store has failed stays in place, so that no program reaches the directory below it.
func TestFailedMountCoversMountPoint(t *testing.T) {
	m := mount(t)
	m.Shutdown(true)
	if err := os.Mkdir(filepath.Join(m.dir, "d"), 0o700); !errors.Is(err, unix.ENOTCONN) {
		t.Errorf("mkdir after the failure: %v", err)
	}
	must(t, mountpoint.DetachStale(m.dir, m.cfg.Source))
}
