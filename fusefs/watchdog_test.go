package fusefs

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/linux/kernel"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
	"dfs/tests/testenv"
)

func TestMain(m *testing.M) {
	if os.Args[0] != watchdog.Name {
		m.Run()
	} else if err := watchdog.Main(os.Args[1:]); err != nil {
		panic(err)
	}
}

// A server that dies while it waits for the kernel exits, and its mount fails with ENOTCONN.
func TestBlockedServerExits(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "needs root to mount")
	}
	for _, how := range []string{"process group", "cgroup", "panic", "no abort file", "no watchdog"} {
		t.Run(how, func(t *testing.T) {
			if how == "no abort file" {
				testenv.NeedKernel(t, kernel.Abort)
			}
			dir := t.TempDir()
			cmd := exec.Command(os.Args[0], "-test.run", "^TestClientBlockedServer$")
			cmd.Env = append(os.Environ(), "DFS_TEST_MOUNT="+dir, "DFS_TEST_HOW="+how)
			cmd.SysProcAttr = &unix.SysProcAttr{Setpgid: true}
			in, err := cmd.StdinPipe()
			must(t, err)
			out, err := cmd.StdoutPipe()
			must(t, err)
			kill := func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
			switch how {
			case "panic":
				kill = in.Close
			case "cgroup":
				group := newCgroup(t)
				cmd.SysProcAttr.UseCgroupFD, cmd.SysProcAttr.CgroupFD = true, int(group.Fd())
				kill = func() error { return os.WriteFile(group.Name()+"/cgroup.kill", []byte("1"), 0) }
			}
			must(t, cmd.Start())
			t.Cleanup(func() { _, _, _ = cmd.Process.Kill(), mountpoint.Abort(dir), cmd.Wait() })
			if line, err := bufio.NewReader(out).ReadString('\n'); line != "blocked\n" {
				t.Fatalf("server printed %q, %v", line, err)
			}
			must(t, kill())
			if how == "no watchdog" {
				watchdog.Rescue(cmd.Process.Pid, dir, "dfs:"+dir)
			}
			eventually(t, "the server exits", func() bool {
				var info unix.Siginfo
				must(t, unix.Waitid(unix.P_PID, cmd.Process.Pid, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil))
				return info.Signo != 0
			})
			eventually(t, "the mount fails", func() bool {
				return unix.Statfs(dir, new(unix.Statfs_t)) == unix.ENOTCONN
			})
		})
	}
}

// newCgroup creates a cgroup below that of the test. Containers often cannot, and no package
// changes that, so the test may skip even in CI.
func newCgroup(t *testing.T) *os.File {
	mounts, err := mountpoint.List()
	must(t, err)
	i := slices.IndexFunc(mounts, func(m mountpoint.Mount) bool { return m.Type == "cgroup2" })
	if i < 0 {
		t.Skip("needs cgroup v2")
	}
	_, own, _ := strings.Cut(read(t, "/proc/self/cgroup"), "0::")
	dir, err := os.MkdirTemp(mounts[i].Path+strings.TrimSpace(own), "dfs-test")
	if err != nil {
		t.Skipf("needs a writable cgroup: %v", err)
	}
	t.Cleanup(func() { eventually(t, "the cgroup is empty", func() bool { return os.Remove(dir) == nil }) })
	group, err := os.Open(dir)
	must(t, err)
	t.Cleanup(func() { group.Close() })
	return group
}

// TestClientBlockedServer serves a mount and blocks on a page whose READ it does not answer. It
// panics when its input ends.
func TestClientBlockedServer(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	store, how := vfstest.NewStore(t), os.Getenv("DFS_TEST_HOW")
	s, err := Mount(Config{MountPoint: clientDir, Store: store, Watchdog: !strings.HasPrefix(how, "no ")})
	must(t, err)
	fd := 0
	for link := ""; link != s.cfg.Device; link, _ = os.Readlink(fmt.Sprint("/proc/self/fd/", fd)) {
		fd++
	}
	if how == "no abort file" {
		watchdog.Watch(fd, mountpoint.Mount{}, false, slog.Default())
	}
	f, err := os.Create(filepath.Join(clientDir, "f"))
	must(t, err)
	defer f.Close()
	must(t, f.Truncate(1<<20))
	node := cachedIno(t, f)
	store.Hold(true)
	_, err = f.WriteAt([]byte("READ waits for this write"), 1<<19)
	must(t, err)
	must(t, unix.Fadvise(int(f.Fd()), 0, 1, unix.FADV_WILLNEED))
	go s.conn.InvalidatePages(node, 0, 0)
	eventually(t, "the notification blocks", func() bool {
		threads, _ := filepath.Glob("/proc/self/task/*/syscall")
		return slices.ContainsFunc(threads, func(path string) bool {
			call, _ := os.ReadFile(path)
			return strings.HasPrefix(string(call), fmt.Sprintf("%d %#x ", unix.SYS_WRITE, fd))
		})
	})
	fmt.Println("blocked")
	_, _ = io.Copy(io.Discard, os.Stdin)
	go func() { panic("crash") }()
	select {}
}
