package posix

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/tests/testenv"
)

// A write that fails changes nothing outside its own range, and leaves a prefix of its bytes there. With
// O_DIRECT, any of the bytes that it overwrites may also be the old ones, as on a local disk (write(2), NOTES).
//
// Each write goes to a file of its own, which another mount has made longer just before. So the writer's
// kernel has an old size, and its truncation after the failure would cut the file (docs/kernels.md). There
// is a write for each way and each kind of descriptor.
//
// That truncation can do no harm during an outage, because it fails like the write. It can when the
// descriptor reports the loss afterwards, as in loseWrites. A signal never causes the truncation, because
// the kernel does not interrupt the requests of a write that it would clean up.
func TestDifferentialFailures(t *testing.T) {
	hard := newFrailCluster(t, 0)
	soft := newFrailCluster(t, 2*time.Second)
	for seed := range testenv.Seeds(t, *firstFlag, 1+*seedsFlag/seedsPerRound) {
		run := func(test func(*testing.T, *rand.Rand, string, fault), f fault) {
			t.Run(f.name, func(t *testing.T) { test(t, rand.New(rand.NewPCG(seed, 0)), fmt.Sprint(f.name, seed), f) })
		}
		var others sync.WaitGroup // an outage is mostly waiting
		others.Go(func() {
			run(soft.loseWrites, fault{name: "soft-later", errno: unix.EIO, begin: soft.pauseNode})
			run(soft.writeDuring, fault{name: "soft", errno: unix.EIO, begin: soft.pauseNode})
			run(soft.writeDuring, fault{
				name: "kill", errno: unix.EOWNERDEAD, begin: soft.pauseNode, signal: unix.SIGKILL,
			})
		})
		run(hard.loseWrites, fault{name: "disk-later", errno: unix.ENOSPC, begin: hard.shrinkDisk})
		run(hard.overwriteDuring, fault{name: "disk-concurrent", errno: unix.ENOSPC, begin: hard.shrinkDisk})
		for _, f := range []fault{
			{name: "quota", errno: unix.EDQUOT, prepare: hard.setQuota, grow: appendElsewhere},
			{name: "address", errno: unix.EFAULT, op: "putfault", grow: appendElsewhere},
			{name: "disk", errno: unix.ENOSPC, begin: hard.fillDisk, grow: extendElsewhere},
			{name: "interrupt", errno: unix.EINTR, begin: hard.pauseNode, signal: unix.SIGINT},
		} {
			run(hard.writeDuring, f)
		}
		others.Wait()
	}
}

// A fault makes writes fail. All functions are optional.
type fault struct {
	name    string
	errno   unix.Errno // that at least one write must get; EOWNERDEAD stands for a killed agent
	op      string     // in place of "put"
	prepare func(t *testing.T, dir string, size int)
	begin   func(t *testing.T) (end func())
	grow    func(*testing.T, *rand.Rand, *doomedWrite) // makes the file longer during the fault
	signal  unix.Signal                                // for the writers
}

// A doomedWrite is one write during a fault.
type doomedWrite struct {
	path   string
	flags  int64
	writer *agent   // on the second client
	thread int      // of the writer's calls
	other  *os.File // on the first
	before []byte   // the file's contents
	call   request
	result <-chan reply
}

// piece is the most that the kernel puts into one request.
const piece = 1 << 20

var failingWays = []string{"plain", "vector", "aio", "uring", "uring-polled", "sendfile"}

func (c frailCluster) writeDuring(t *testing.T, rng *rand.Rand, name string, f fault) {
	writes := c.planWrites(t, rng, name, f)
	end := func() {}
	if f.begin != nil {
		end = f.begin(t)
	}
	results := make([]reply, len(writes))
	for i, w := range writes {
		if f.grow == nil {
			w.result = w.writer.begin(w.call)
			continue
		}
		f.grow(t, rng, w)
		results[i] = w.writer.do(w.call) // one at a time, or the mount would hear of the new size first
	}
	if f.signal != 0 {
		interrupt(t, writes, f.signal)
		end() // the other writes wait for the node
	}
	for i, w := range writes {
		if w.result != nil {
			results[i] = <-w.result
		}
	}
	end()
	if !slices.ContainsFunc(results, func(r reply) bool { return r.Errno == f.errno }) {
		t.Errorf("no write has got %s", errnoName(f.errno))
	}
	for i, w := range writes {
		c.check(t, w, results[i])
	}
}

// planWrites creates a file for each write.
func (c frailCluster) planWrites(t *testing.T, rng *rand.Rand, name string, f fault) (writes []*doomedWrite) {
	add := func(way string, flags int64, size int) *doomedWrite {
		dir := fmt.Sprint(name, "-", way, "-", flags, "-", size)
		if err := os.Mkdir(filepath.Join(c.Dir, "client1", dir), 0o755); err != nil {
			t.Fatal(err)
		}
		if f.prepare != nil {
			f.prepare(t, dir, size)
		}
		w := c.create(t, filepath.Join(dir, "f"), flags, someText(rng, size))
		c.openElsewhere(t, w)
		appendElsewhere(t, rng, w)
		w.call.Op = cmp.Or(f.op, "put")
		w.call.Way = way
		writes = append(writes, w)
		return w
	}
	for _, flags := range []int64{0, unix.O_DIRECT, unix.O_APPEND} {
		for _, way := range failingWays {
			if way == "sendfile" && (f.op != "" || flags == unix.O_APPEND) {
				continue
			}
			w := add(way, flags, 100)
			w.call.A = oneOf(rng, 0, int64(len(w.before)), 64<<20)
			// The longer writes have a last piece that fits into any quota.
			w.call.Data = someText(rng, oneOf(rng, 600<<10, piece+100, 2*piece+100))
		}
	}
	// These overwrite several pieces. They end within the file, or beyond any quota.
	for _, flags := range []int64{0, unix.O_DIRECT} {
		for _, way := range []string{"plain", "aio"} {
			w := add(way, flags, 2*piece+10_000)
			w.call.A = rng.Int64N(5000)
			w.call.Data = someText(rng, oneOf(rng, 2*piece+100, 3*piece))
		}
	}
	return writes
}

// interrupt sends a signal to all writers until one has returned. Not all of them can: a submitted write
// waits for its result, and the kernel passes on no signal for a write that it serves asynchronously.
func interrupt(t *testing.T, writes []*doomedWrite, signal unix.Signal) {
	time.Sleep(250 * time.Millisecond) // the signal may arrive at any point of the call
	waitFor(t, time.Minute, func() bool {
		for _, w := range writes {
			_ = unix.Tgkill(w.writer.cmd.Process.Pid, w.thread, signal)
		}
		return slices.ContainsFunc(writes, func(w *doomedWrite) bool { return len(w.result) > 0 })
	}, func() string { return fmt.Sprintf("%s ends no write", unix.SignalName(signal)) })
}

// catchInterrupts makes the agent catch SIGINT. N is the thread that makes all later calls.
func catchInterrupts(_ *request, out *reply) error {
	signal.Notify(make(chan os.Signal, 1), unix.SIGINT)
	runtime.LockOSThread()
	out.N = int64(unix.Gettid())
	return nil
}

// create creates a file, and opens it on the second client. Of the call, it sets only FD.
func (c frailCluster) create(t *testing.T, path string, flags int64, text []byte) *doomedWrite {
	w := &doomedWrite{path: path, flags: flags, before: text}
	if err := os.WriteFile(filepath.Join(c.Dir, "client1", path), text, 0o644); err != nil {
		t.Fatal(err)
	}
	w.writer = startAgent(t, root, filepath.Join(c.Dir, "client2"))
	t.Cleanup(w.writer.stop)
	w.thread = int(w.writer.do(request{Op: "catch"}).N)
	opened := w.writer.do(request{Op: "open", Path: path, A: unix.O_WRONLY | flags})
	if opened.Errno != 0 {
		t.Fatalf("open %s: %v", path, opened.Errno)
	}
	w.call.FD = int(opened.N)
	return w
}

// openElsewhere opens the file on the first client. From then on, each write waits for its result.
func (c frailCluster) openElsewhere(t *testing.T, w *doomedWrite) {
	var err error
	w.other, err = os.OpenFile(filepath.Join(c.Dir, "client1", w.path), os.O_RDWR|os.O_APPEND, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.other.Close() })
}

// someText returns bytes that differ from those of a hole.
func someText(rng *rand.Rand, length int) []byte {
	data := make([]byte, length)
	for i := range data {
		data[i] = byte(1 + rng.IntN(255))
	}
	return data
}

func appendElsewhere(t *testing.T, rng *rand.Rand, w *doomedWrite) {
	text := someText(rng, 1+rng.IntN(10_000))
	_, err := w.other.Write(text)
	if err := errors.Join(err, w.other.Sync()); err != nil {
		t.Fatalf("append to %s: %v", w.path, err)
	}
	w.before = append(w.before, text...)
}

// extendElsewhere adds a hole, which a full disk allows.
func extendElsewhere(t *testing.T, rng *rand.Rand, w *doomedWrite) {
	w.before = append(w.before, make([]byte, 1+rng.IntN(10_000))...)
	if err := w.other.Truncate(int64(len(w.before))); err != nil {
		t.Fatal(err)
	}
}

// check compares the file on both clients with its old contents and a prefix of the write.
func (c frailCluster) check(t *testing.T, w *doomedWrite, result reply) {
	synced := w.writer.do(request{Op: "fsync", FD: w.call.FD}).Errno == 0
	offset := int(w.call.A)
	if w.flags == unix.O_APPEND {
		offset = len(w.before)
	}
	for _, mount := range []string{"client2", "client1"} {
		got := c.read(t, mount, w.path)
		if w.flags == unix.O_DIRECT && result.Errno != 0 && result.Errno != unix.EINTR {
			w.completeOverwrite(got)
		}
		written := commonPrefix(got[min(offset, len(got)):], w.call.Data)
		if result.Errno == unix.EINTR { // the program may repeat the call
			written = 0
		}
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

// completeOverwrite replaces the old bytes that contents still has in the write's range with those of the write.
//
// The kernel sends all pieces of a direct write at once. The mount orders only those beyond the end of the
// file, because the others look like independent asynchronous writes. So a later piece may succeed alone.
func (w *doomedWrite) completeOverwrite(contents []byte) {
	offset := int(w.call.A)
	for i := offset; i < min(offset+len(w.call.Data), len(w.before), len(contents)); i++ {
		if contents[i] == w.before[i] {
			contents[i] = w.call.Data[i-offset]
		}
	}
}

func commonPrefix(a, b []byte) (length int) {
	for length < min(len(a), len(b)) && a[length] == b[length] {
		length++
	}
	return length
}
