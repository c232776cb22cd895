package posix

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"

	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/cli/devcluster"
	"dfs/tests/testenv"
)

// A write that fails changes nothing outside its own range, and leaves a prefix of its bytes there.
//
// Each write goes to a file of its own, to which another mount has just appended. So the writer's
// kernel has an old size. There is a write for each way and each kind of descriptor.
func TestDifferentialFailures(t *testing.T) {
	c := newFrailCluster(t)
	for seed := range testenv.Seeds(t, *firstFlag, 1+*seedsFlag/seedsPerRound) {
		for _, f := range []fault{
			{name: "quota", errno: unix.EDQUOT, prepare: c.setQuota},
			{name: "address", errno: unix.EFAULT, op: "putfault"},
			{name: "disk", errno: unix.ENOSPC, begin: c.fillDisk},
			{name: "soft", errno: unix.EIO, begin: c.pauseNode},
			{name: "signal", errno: unix.EOWNERDEAD, begin: c.pauseNode, kills: true},
		} {
			t.Run(f.name, func(t *testing.T) {
				c.writeDuring(t, rand.New(rand.NewPCG(seed, 0)), fmt.Sprint(f.name, seed), f)
			})
		}
	}
}

// A fault makes writes fail. All functions are optional.
type fault struct {
	name    string
	errno   unix.Errno // that at least one write must get; EOWNERDEAD stands for a killed agent
	op      string     // in place of "put"
	prepare func(t *testing.T, dir string)
	begin   func(t *testing.T) (end func()) // keeps the other mount from appending too
	kills   bool
}

// A frailCluster has one node on a small disk, and two clients with the setting soft.
type frailCluster struct{ *devcluster.Cluster }

const softTimeout = time.Second

func newFrailCluster(t *testing.T) frailCluster {
	cluster.start(t) // its guard stops this cluster too
	dir := filepath.Join(cluster.dir, "frail")
	if err := errors.Join(os.Mkdir(dir, 0o755), unix.Mount("disk", dir, "tmpfs", 0, "size=400m,mode=755")); err != nil {
		t.Fatal(err)
	}
	c, err := devcluster.Create(dir, devcluster.Options{Nodes: 1, Shards: 4, Soft: softTimeout})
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

func (c frailCluster) setQuota(t *testing.T, dir string) {
	if err := cluster.dfs("quota", "set", filepath.Join(c.Dir, "mnt1", dir), "--size", "512KiB"); err != nil {
		t.Fatal(err)
	}
}

// fillDisk returns once the writers' mount knows that the disk is full.
func (c frailCluster) fillDisk(t *testing.T) (end func()) {
	const step = 8 << 20 // twice that is less than the node keeps for itself
	filler, err := os.Create(filepath.Join(c.Dir, "filler"))
	if err != nil {
		t.Fatal(err)
	}
	defer filler.Close()
	for size := int64(0); ; size += step {
		var st unix.Statfs_t
		if err := unix.Statfs(c.Dir, &st); err != nil || int64(st.Bavail)*st.Bsize < 2*step {
			break
		}
		if err := unix.Fallocate(int(filler.Fd()), 0, size, step); err != nil {
			t.Fatal(err)
		}
	}
	awaitProbe := func(want error) {
		var err error
		waitFor(t, time.Minute, func() bool {
			var probe *os.File
			probe, err = os.OpenFile(filepath.Join(c.Dir, "client2", "probe"), os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o644)
			if err == nil {
				_, err = probe.WriteString("text")
				probe.Close()
			}
			return errors.Is(err, want)
		}, func() string { return fmt.Sprintf("a write returns %v, want %v", err, want) })
	}
	awaitProbe(unix.ENOSPC)
	return func() {
		os.Remove(filler.Name())
		awaitProbe(nil)
	}
}

// pauseNode returns once the node is stopped.
func (c frailCluster) pauseNode(t *testing.T) (end func()) {
	pid := c.Nodes[0].State(context.Background()).PID
	if err := unix.Kill(pid, unix.SIGSTOP); pid == 0 || err != nil {
		t.Fatalf("stop process %d: %v", pid, err)
	}
	return func() {
		_ = unix.Kill(pid, unix.SIGCONT)
		for _, mount := range []string{"client1", "client2"} {
			var err error
			waitFor(t, time.Minute, func() bool {
				err = os.WriteFile(filepath.Join(c.Dir, mount, "probe"), []byte("text"), 0o644)
				return err == nil
			}, func() string { return fmt.Sprintf("%s has not recovered: %v", mount, err) })
		}
	}
}

// A doomedWrite is one write during a fault.
type doomedWrite struct {
	path   string
	flags  int64
	writer *agent   // on the second client
	other  *os.File // on the first
	before []byte   // the file's contents
	call   request
	result <-chan reply
}

func (c frailCluster) writeDuring(t *testing.T, rng *rand.Rand, name string, f fault) {
	var writes []*doomedWrite
	for _, flags := range []int64{0, unix.O_DIRECT, unix.O_APPEND} {
		for _, way := range []string{"plain", "vector", "aio", "uring", "uring-polled", "sendfile"} {
			if way == "sendfile" && (f.op != "" || flags == unix.O_APPEND) {
				continue
			}
			dir := fmt.Sprint(name, "-", way, "-", flags)
			if err := os.Mkdir(filepath.Join(c.Dir, "client1", dir), 0o755); err != nil {
				t.Fatal(err)
			}
			if f.prepare != nil {
				f.prepare(t, dir)
			}
			w := c.openFor(t, rng, filepath.Join(dir, "f"), flags)
			w.call.Op = cmp.Or(f.op, "put")
			w.call.Way = way
			writes = append(writes, w)
		}
	}
	for _, w := range writes {
		w.appendElsewhere(t, rng)
		if f.begin == nil {
			w.result = w.writer.begin(w.call)
		}
	}
	end := func() {}
	if f.begin != nil {
		end = f.begin(t)
		for _, w := range writes {
			w.result = w.writer.begin(w.call)
		}
	}
	if f.kills {
		time.Sleep(softTimeout / 4) // the signal may arrive at any point of the call
		for _, w := range writes {
			_ = w.writer.cmd.Process.Kill()
		}
	}
	var results []reply
	for _, w := range writes {
		results = append(results, <-w.result)
	}
	end()
	if !slices.ContainsFunc(results, func(r reply) bool { return r.Errno == f.errno }) {
		t.Errorf("no write has got %s", errnoName(f.errno))
	}
	for i, w := range writes {
		c.check(t, w, results[i])
	}
}

// openFor creates a file, and opens it on both clients. The call is complete except for its Op and Way.
func (c frailCluster) openFor(t *testing.T, rng *rand.Rand, path string, flags int64) *doomedWrite {
	w := &doomedWrite{path: path, flags: flags, writer: startAgent(t, root, filepath.Join(c.Dir, "client2"))}
	t.Cleanup(w.writer.stop)
	var err error
	w.other, err = os.OpenFile(filepath.Join(c.Dir, "client1", path), os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.other.Close() })
	w.appendElsewhere(t, rng)
	opened := w.writer.do(request{Op: "open", Path: path, A: unix.O_WRONLY | flags})
	if opened.Errno != 0 {
		t.Fatalf("open %s: %v", path, opened.Errno)
	}
	// The longer writes have a last piece that fits into any quota.
	const piece = 1 << 20
	w.call.FD = int(opened.N)
	w.call.A = oneOf(rng, 0, int64(len(w.before)), 64<<20)
	w.call.Data = someText(rng, oneOf(rng, 600<<10, piece+100, 2*piece+100))
	return w
}

// someText returns bytes that differ from those of a hole.
func someText(rng *rand.Rand, length int) []byte {
	data := make([]byte, length)
	for i := range data {
		data[i] = byte(1 + rng.IntN(255))
	}
	return data
}

func (w *doomedWrite) appendElsewhere(t *testing.T, rng *rand.Rand) {
	text := someText(rng, 1+rng.IntN(10_000))
	_, err := w.other.Write(text)
	if err := errors.Join(err, w.other.Sync()); err != nil {
		t.Fatalf("append to %s: %v", w.path, err)
	}
	w.before = append(w.before, text...)
}

// check compares the file on both clients with its old contents and a prefix of the write.
func (c frailCluster) check(t *testing.T, w *doomedWrite, result reply) {
	synced := w.writer.do(request{Op: "fsync", FD: w.call.FD}).Errno == 0
	offset := int(w.call.A)
	if w.flags == unix.O_APPEND {
		offset = len(w.before)
	}
	for _, mount := range []string{"client2", "client1"} {
		got, err := os.ReadFile(filepath.Join(c.Dir, mount, w.path))
		if err != nil {
			t.Fatal(err)
		}
		written := commonPrefix(got[min(offset, len(got)):], w.call.Data)
		want := slices.Clone(w.before)
		if written > 0 {
			want = append(want, make([]byte, max(offset+written-len(want), 0))...)
			copy(want[offset:], w.call.Data[:written])
		}
		if !bytes.Equal(got, want) || synced && written < int(result.N) {
			t.Errorf("%s on %s: a write of %d bytes at %d has returned %s. The file had %d bytes, and now has %d, "+
				"with %d of the write and a difference at %d", w.path, mount, len(w.call.Data), offset, summary(result),
				len(w.before), len(got), written, commonPrefix(got, want))
		}
	}
}

func commonPrefix(a, b []byte) (length int) {
	for length < min(len(a), len(b)) && a[length] == b[length] {
		length++
	}
	return length
}
