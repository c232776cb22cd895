package mountpoint

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/tests/testenv"

	"golang.org/x/sys/unix"
)

const sample = `22 28 0:20 / /proc rw,nosuid shared:12 - proc proc rw
90 28 0:52 / /mnt/with\040space rw,nosuid,nodev - fuse.dfs /var/lib/dfs\0111 rw,user_id=0
91 28 8:1 /sub /data ro,idmapped master:1 propagate_from:2 - ext4 /dev/sda1 rw
` + "92 28 0:53 / /mnt/no\u00a0break rw - fuse.dfs /data rw\n"

func TestParse(t *testing.T) {
	want := []Mount{
		{"/proc", "proc", "proc", "22", "/", "0:20", false, false, nil},
		{"/mnt/with space", Type, "/var/lib/dfs\t1", "90", "/", "0:52", false, false, nil},
		{"/data", "ext4", "/dev/sda1", "91", "/sub", "8:1", true, true, nil},
		{"/mnt/no\u00a0break", Type, "/data", "92", "/", "0:53", false, false, nil},
	}
	if got, err := parse(strings.NewReader(sample)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
	if _, err := parse(strings.NewReader("broken line\n")); err == nil {
		t.Error("malformed line was accepted")
	}
}

// Every error from Check has the right kind and a hint.
func TestCheck(t *testing.T) {
	dir := t.TempDir()
	file, full, free := filepath.Join(dir, "file"), filepath.Join(dir, "full"), filepath.Join(dir, "free")
	if os.WriteFile(file, nil, 0o600) != nil || os.MkdirAll(full+"/x", 0o700) != nil || os.Mkdir(free, 0o700) != nil {
		t.Fatal("set-up failed")
	}
	cases := []struct {
		path string
		kind errs.Kind
		hint string
	}{
		{free, errs.OK, ""},
		{filepath.Join(dir, "not there"), errs.NotFound, "mkdir -p '" + dir + "/not there'"},
		{file, errs.NotDirectory, "choose an empty directory"},
		{full, errs.NotEmpty, "choose an empty directory, for example: mkdir -p " + full + "-dfs"},
		{"/proc", errs.NotEmpty, "choose an empty directory, for example: mkdir -p /proc-dfs"},
		{file + "/below", errs.IO, "ls -ld " + file + "/below"},
	}
	for _, c := range cases {
		err := CheckEmpty(c.path, "test")
		if errs.KindOf(err) != c.kind || hint.Of(err) != c.hint {
			t.Errorf("Check(%s) = %v (%v), hint %q; want %v, hint %q",
				c.path, err, errs.KindOf(err), hint.Of(err), c.kind, c.hint)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 3 {
		t.Errorf("Check left %d entries, want 3", len(left))
	}
}

// Check rejects a directory that an unprivileged user cannot write to.
func TestCheckUnprivileged(t *testing.T) {
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // Never unlocked: only this thread changes its user, and it exits with the goroutine.
		const unprivileged = 65534
		if os.Geteuid() == 0 {
			unix.RawSyscall(unix.SYS_SETRESUID, unprivileged, unprivileged, unprivileged)
		}
		result <- Check("/usr", "test")
	}()
	if err := <-result; errs.KindOf(err) != errs.AccessDenied || hint.Of(err) == "" {
		t.Errorf("%v, hint %q", err, hint.Of(err))
	}
}

func TestCheckFUSE(t *testing.T) {
	dir := t.TempDir()
	err := CheckFUSE(filepath.Join(dir, "fuse"))
	if errs.KindOf(err) != errs.Unavailable || !strings.HasPrefix(hint.Of(err), "modprobe fuse") {
		t.Errorf("missing device: %v, hint %q", err, hint.Of(err))
	}
	if err := CheckFUSE(dir); errs.KindOf(err) != errs.IO || hint.Of(err) == "" {
		t.Errorf("a directory: %v, hint %q", err, hint.Of(err))
	}
}

func TestCheckDisjoint(t *testing.T) {
	for _, c := range []struct {
		mount, data string
		ok          bool
	}{
		{"/mnt/a", "/mnt/b", true}, {"/mnt/a", "/mnt/ab", true}, {"/mnt/a", "/mnt/..a", true},
		{"/mnt/a", "/mnt/a", false}, {"/mnt/a", "/mnt/a/data", false},
		{"/data/mnt", "/data", false}, {"/", "/data", false},
	} {
		err := CheckDisjoint(c.mount, c.data)
		if (err == nil) != c.ok || (err != nil && hint.Of(err) == "") {
			t.Errorf("CheckApart(%s, %s) = %v, hint %q", c.mount, c.data, err, hint.Of(err))
		}
	}
}

// mountUnresponsive creates dir and mounts a dfs filesystem on it that never responds. Closing the
// returned descriptor makes the mount stale.
func mountUnresponsive(t *testing.T, dir string) (device int) {
	t.Helper()
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "needs root to mount")
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", device)
	if err := unix.Mount("test", dir, Type, 0, options); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }) // usually unmounted already
	return device
}

// A stale mount is detected and detached, even if its path has unusual white space or a symbolic
// link.
func TestStale(t *testing.T) {
	top := t.TempDir()
	if err := os.Symlink(top, filepath.Join(top, "link")); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"plain", "no\u00a0break", "link/below"} {
		dir := filepath.Join(top, name)
		unix.Close(mountUnresponsive(t, dir))
		err := Check(dir, "other")
		if StateOf(dir) != Stale || errs.KindOf(err) != errs.Busy || hint.Of(err) != detachCommand(dir) {
			t.Errorf("%s: state %d, %v, hint %q", dir, StateOf(dir), err, hint.Of(err))
		}
		if err := Detach(dir); err != nil || StateOf(dir) != Free || Check(dir, "test") != nil {
			t.Errorf("%s, detached: %v, state %d, %v", dir, err, StateOf(dir), Check(dir, "test"))
		}
	}
}

// newDetachedMount returns the descriptor of a stale dfs mount that is not attached to any path.
func newDetachedMount(t *testing.T) int {
	t.Helper()
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(device)
	fs, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fs)
	for _, option := range [][2]string{
		{"source", "test"}, {"subtype", "dfs"}, {"fd", fmt.Sprint(device)},
		{"rootmode", "40000"}, {"user_id", "0"}, {"group_id", "0"},
	} {
		if err := unix.FsconfigSetString(fs, option[0], option[1]); err != nil {
			t.Fatalf("%s: %v", option[0], err)
		}
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		t.Fatal(err)
	}
	tree, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	return tree
}

// While mounts replace each other, a concurrent writer never reaches the underlying directory.
func TestAttach(t *testing.T) {
	const unknown = 1 << 20 // an invalid flag, as moveMountBeneath is before Linux 6.5
	for _, flags := range []int{moveMountBeneath, unknown} {
		dir := filepath.Join(t.TempDir(), "mnt")
		unix.Close(mountUnresponsive(t, dir))
		stop, done := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(done)
			for {
				select {
				case <-stop:
					return
				default:
					_ = os.Mkdir(filepath.Join(dir, "below"), 0o755)
				}
			}
		}()
		for range 20 {
			if err := Check(dir, "test"); err != nil {
				t.Fatalf("Check rejected a stale mount of the same source: %v", err)
			}
			tree := newDetachedMount(t)
			if err := attach(tree, dir, "test", flags); err != nil {
				t.Fatal(err)
			}
			unix.Close(tree)
		}
		close(stop)
		<-done
		if n := countMounts(dir); n > 2 {
			t.Errorf("%d stacked mounts, want at most 2", n)
		}
		if err := Detach(dir); err != nil {
			t.Fatal(err)
		}
		if found, err := os.ReadDir(dir); err != nil || len(found) != 0 {
			t.Errorf("a write reached the underlying directory: %v, %v", found, err)
		}
	}
}

// Check times out on a directory in an unresponsive filesystem.
func TestCheckTimesOut(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "hung")
	device := mountUnresponsive(t, dir)
	refused := make(chan error, 1)
	go func() { refused <- Check(filepath.Join(dir, "below"), "test") }()
	select {
	case err := <-refused:
		if errs.KindOf(err) != errs.Unavailable || hint.Of(err) == "" {
			t.Errorf("%v, hint %q", err, hint.Of(err))
		}
	case <-time.After(3 * probeTimeout):
		t.Error("Check did not time out")
	}
	unix.Close(device) // unblocks the pending calls
}

// Detach fails, instead of retrying forever, if a mount on a parent directory hides the target.
func TestDetachHiddenMount(t *testing.T) {
	top := t.TempDir()
	dir := filepath.Join(top, "mnt")
	unix.Close(mountUnresponsive(t, dir))
	if err := unix.Mount("test", top, "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(top, unix.MNT_DETACH)
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := Detach(dir); errs.KindOf(err) != errs.Busy {
		t.Errorf("got %v", err)
	}
}

// A mount on a bind mount is found and removed, also if the kernel propagates a copy of it to the same path.
func TestMountOnSharedBindMount(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "needs root to mount")
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	top := t.TempDir()
	dir := filepath.Join(top, "volume")
	must(unix.Mount("test", top, "tmpfs", 0, ""))
	defer unix.Unmount(top, unix.MNT_DETACH)
	must(unix.Mount("", top, "", unix.MS_SHARED, ""))
	must(os.Mkdir(dir, 0o755))
	must(unix.Mount(dir, dir, "", unix.MS_BIND, ""))
	must(CheckEmpty(dir, "test"))
	unix.Close(mountUnresponsive(t, dir))
	m, _ := At(dir)
	root, err := m.OpenRoot()
	must(err)
	unix.Close(root)
	must(Detach(dir))
	if m, _ := At(dir); m.Type != "tmpfs" {
		t.Errorf("after Detach the mount point has %+v, want the bind mount", m)
	}
}

// Other filesystems are not unmounted. Their state is determined without probing them.
func TestOtherFilesystemsAreIgnored(t *testing.T) {
	if err := Detach("/proc"); err != nil {
		t.Error(err)
	}
	if _, still := At("/proc"); !still {
		t.Fatal("/proc was unmounted")
	}
	if s := StateOf("/proc"); s != Free {
		t.Errorf("state of /proc is %d, want Free", s)
	}
	if err := Unmount(t.TempDir()); err != nil {
		t.Error(err)
	}
}

// A thread that has closed its copies of the process's descriptors can list the mounts. The child process
// keeps a test log, as under go test without -count, and fails if a write to that has failed.
func TestListWithPrivateDescriptors(t *testing.T) {
	if os.Getenv("DFS_TEST_CHILD") == "" {
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.testlogfile="+t.TempDir()+"/log")
		child.Env = append(os.Environ(), "DFS_TEST_CHILD=1")
		if out, err := child.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
		return
	}
	listed := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		err := unix.Unshare(unix.CLONE_FILES)
		for fd := unix.Stderr + 1; err == nil && fd < 100; fd++ {
			var st unix.Stat_t
			if unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG {
				unix.Close(fd)
			}
		}
		for i := 0; err == nil && i < 200; i++ { // enough to fill the buffer of the log
			_, err = List()
		}
		listed <- err
	}()
	if err := <-listed; err == unix.EPERM {
		t.Skip("a sandbox forbids unshare(2)")
	} else if err != nil {
		t.Error(err)
	}
}

// A call that is still running does not keep a file of the process open.
func TestWithoutDescriptors(t *testing.T) {
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pipe[0])
	defer unix.Close(pipe[1])
	write := func() error {
		_, err := unix.Write(pipe[1], []byte{0})
		return err
	}
	if err := WithoutDescriptors(write); err != unix.EBADF {
		t.Errorf("the call has the descriptor: %v", err)
	}
	if err := write(); err != nil {
		t.Errorf("the process has lost the descriptor: %v", err)
	}
}
