package fusefs

import (
	"bytes"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/posixtest"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
	"dfs/tests/testenv"
)

// clientDir is the mount point in a child process, and empty otherwise. A page fault or exec on a
// process's own mount can deadlock, so tests that need one rerun the test binary as a client.
var clientDir = os.Getenv("DFS_TEST_MOUNT")

// logBuffer is a buffer for log output that is safe for concurrent use.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// testMount is a real FUSE mount backed by a vfstest.Store.
type testMount struct {
	*Server
	store *vfstest.Store
	dir   string
	log   *logBuffer
}

// mount mounts a new vfstest.Store for the duration of the test.
func mount(t testing.TB, change ...func(*Config)) *testMount {
	t.Helper()
	return remount(t, vfstest.NewStore(t), change...)
}

func remount(t testing.TB, store *vfstest.Store, change ...func(*Config)) *testMount {
	t.Helper()
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "needs root to mount")
	}
	m := &testMount{store: store, dir: filepath.Join(t.TempDir(), "mnt"), log: &logBuffer{}}
	if err := os.Mkdir(m.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(filepath.Dir(m.dir), 0o755); err != nil {
		t.Fatal(err)
	}
	cfg := Config{MountPoint: m.dir, Store: store, AllowOther: true, Suid: true, Dev: true,
		Logger: slog.New(slog.NewTextHandler(m.log, nil))}
	for _, fn := range change {
		fn(&cfg)
	}
	var err error
	store.TakeRights(ids.RootIno) // or a test that holds delivery could not be sure that a write is buffered
	if m.Server, err = Mount(cfg); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		store.Hold(false)
		if t.Failed() { // files may still be open
			_ = unix.Unmount(m.dir, unix.MNT_FORCE|unix.MNT_DETACH)
		}
		if err := mountpoint.Detach(m.dir); err != nil {
			t.Error(err)
		}
		if err := m.Wait(); err != nil {
			t.Error(err)
		}
		if t.Failed() {
			t.Logf("log of the mount:\n%s", m.log)
		}
	})
	// Wait for the initial ReleaseNode, which would disturb tests that count or hold operations.
	eventually(t, "the mount is idle", func() bool { return store.LocksReset.Load() && store.Undelivered() == 0 })
	// Closing a copy of a test's descriptor would send a FLUSH that the test does not expect.
	eventually(t, "the size revalidator has closed its copies of the descriptors", func() bool {
		return m.f.cache.Probe().IdleRevalidator() != 0
	})
	return m
}

// unmount unmounts and waits for the server to exit. It tolerates an unrelated process that briefly
// holds a copy of the mount in its mount namespace.
func (m *testMount) unmount(t testing.TB) {
	t.Helper()
	err := m.Unmount(false)
	if _, there := mountpoint.At(m.dir); errs.KindOf(err) == errs.Busy && !there {
		err = m.Wait()
	}
	must(t, err)
}

// client runs the tests that match pattern in a child process, with clientDir set to the mount.
func (m *testMount) client(t *testing.T, pattern string) {
	t.Helper()
	m.store.StartClock()
	cmd := exec.Command(os.Args[0], "-test.run", pattern, "-test.v", "-test.timeout", "3m",
		"-test.short="+strconv.FormatBool(testing.Short()))
	cmd.Env = append(os.Environ(), "DFS_TEST_MOUNT="+m.dir)
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Errorf("%s: %v\n%s", pattern, err, out)
	}
}

// command returns a command that runs a shell script in the mount. It uses cd rather than Cmd.Dir: the
// Go runtime cannot preempt a forking thread, so stopping the world while the child's chdir waits
// for this process would deadlock.
func (m *testMount) command(script string) *exec.Cmd {
	return exec.Command("sh", "-euc", "cd "+m.dir+"\n"+script)
}

// run runs a shell script in the mount and returns its output.
func (m *testMount) run(script string) (string, error) {
	out, err := m.command(script).CombinedOutput()
	return strings.TrimRight(string(out), "\n"), err
}

// sh is like run, but fails the test on error.
func (m *testMount) sh(t testing.TB, script string) string {
	t.Helper()
	out, err := m.run(script)
	if err != nil {
		t.Errorf("%s\n%v\n%s", script, err, out)
	}
	return out
}

// Unmount works after an ancestor of the mount point has been renamed.
func TestUnmountMoved(t *testing.T) {
	m := mount(t)
	above := filepath.Dir(m.dir)
	if err := os.Rename(above, above+"-moved"); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- m.Unmount(false) }()
	select {
	case err := <-ended:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(10 * time.Second):
		t.Error("Unmount timed out")
	}
	if err := os.Rename(above+"-moved", above); err != nil {
		t.Error(err)
	}
}

func TestPosix(t *testing.T) {
	m := mount(t)
	m.client(t, "^TestClientPosix$")
}

func TestClientPosix(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	for name, fn := range posixtest.All {
		if name == "FcntlFlockLocksFile" {
			continue // expects two descriptors of one process to conflict, contrary to POSIX
		}
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(clientDir, name)
			if err := os.Mkdir(dir, 0o755); err != nil {
				t.Fatal(err)
			}
			fn(t, dir)
		})
	}
}

// TestServe serves a vfstest.Store at $DFS_TEST_SERVE until it is unmounted, for manual testing:
//
//	DFS_TEST_SERVE=/mnt go test ./fusefs -run TestServe -timeout 0
func TestServe(t *testing.T) {
	dir := os.Getenv("DFS_TEST_SERVE")
	if dir == "" {
		t.Skip("DFS_TEST_SERVE is not set")
	}
	store := vfstest.NewStore(t)
	root := os.Geteuid() == 0
	s, err := Mount(Config{MountPoint: dir, Store: store, AllowOther: root, Suid: root, Dev: root})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Wait(); err != nil {
		t.Error(err)
	}
}
