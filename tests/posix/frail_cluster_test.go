package posix

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/cli/devcluster"
)

// A frailCluster has one node on a disk of its own, and two clients. A fault ends with its test at the latest.
type frailCluster struct{ *devcluster.Cluster }

// roomyDisk is large enough for the mounts to buffer writes of any size.
const roomyDisk = "size=4g"

func newFrailCluster(t *testing.T, soft time.Duration) frailCluster {
	cluster.start(t) // its guard stops this cluster too
	dir := filepath.Join(cluster.dir, fmt.Sprint("frail", soft))
	err := errors.Join(os.Mkdir(dir, 0o755), unix.Mount("disk", dir, "tmpfs", 0, roomyDisk+",mode=755"))
	if err != nil {
		t.Fatal(err)
	}
	c, err := devcluster.Create(dir, devcluster.Options{Nodes: 1, Shards: 4, Soft: soft})
	if err == nil {
		err = errors.Join(c.Close(), cluster.dfs("dev", "start", dir, "--clients", "2"))
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		err := errors.Join(cluster.dfs("dev", "stop", dir), unix.Unmount(dir, unix.MNT_DETACH), os.Remove(dir))
		if err != nil {
			t.Error(err)
		}
	})
	return frailCluster{c}
}

func (c frailCluster) read(t *testing.T, mount, path string) []byte {
	text, err := os.ReadFile(filepath.Join(c.Dir, mount, path))
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// setQuota leaves room for a file of a size, and for half a piece more.
func (c frailCluster) setQuota(t *testing.T, dir string, size int) {
	limit := fmt.Sprint((size+piece/2)>>10, "KiB")
	if err := cluster.dfs("quota", "set", filepath.Join(c.Dir, "mnt1", dir), "--size", limit); err != nil {
		t.Fatal(err)
	}
}

// shrinkDisk makes the disk full at once. The node and the mounts notice that later.
func (c frailCluster) shrinkDisk(t *testing.T) (end func()) {
	const left = 96 << 20 // less than the node keeps for itself
	var st unix.Statfs_t
	if err := unix.Statfs(c.Dir, &st); err != nil {
		t.Fatal(err)
	}
	size := fmt.Sprint("size=", int64(st.Blocks-st.Bfree)*st.Bsize+left)
	if err := unix.Mount("", c.Dir, "", unix.MS_REMOUNT, size); err != nil {
		t.Fatal(err)
	}
	return c.ending(t, func() error { return unix.Mount("", c.Dir, "", unix.MS_REMOUNT, roomyDisk) })
}

// fillDisk returns once the writers' mount knows that the disk is full.
func (c frailCluster) fillDisk(t *testing.T) (end func()) {
	end = c.shrinkDisk(t)
	c.awaitProbe(t, "client2", unix.ENOSPC)
	return end
}

// pauseNode returns once the node is stopped.
func (c frailCluster) pauseNode(t *testing.T) (end func()) {
	pid := c.Nodes[0].State(context.Background()).PID
	if pid == 0 {
		t.Fatal("the node is not running")
	}
	if err := unix.Kill(pid, unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	end = c.ending(t, func() error { return unix.Kill(pid, unix.SIGCONT) })
	waitFor(t, time.Minute, func() bool { return isStopped(pid) }, func() string { return "the node does not stop" })
	return end
}

// isStopped reports whether a signal has stopped all threads of a process.
func isStopped(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	for _, path := range threads {
		status, _ := os.ReadFile(path)
		if !strings.Contains(string(status), "(stopped)") {
			return false
		}
	}
	return true
}

// ending returns the function that ends a fault, and waits until both clients have recovered.
func (c frailCluster) ending(t *testing.T, undo func() error) (end func()) {
	end = sync.OnceFunc(func() {
		if err := undo(); err != nil {
			t.Error(err)
		}
		c.awaitProbe(t, "client1", nil)
		c.awaitProbe(t, "client2", nil)
	})
	t.Cleanup(end)
	return end
}

// awaitProbe waits until a write on a mount has a result.
func (c frailCluster) awaitProbe(t *testing.T, mount string, want error) {
	var err error
	waitFor(t, time.Minute, func() bool {
		var probe *os.File
		probe, err = os.OpenFile(filepath.Join(c.Dir, mount, "probe"), os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o644)
		if err == nil {
			_, err = probe.WriteString("text")
			probe.Close()
		}
		return errors.Is(err, want)
	}, func() string { return fmt.Sprintf("a write on %s returns %v, want %v", mount, err, want) })
}
