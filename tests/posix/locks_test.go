package posix

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// lockBytes encodes a struct flock for request.Data.
func lockBytes(typ int16, start, length int64) []byte {
	l := unix.Flock_t{Type: typ, Start: start, Len: length}
	return append([]byte(nil), unsafe.Slice((*byte)(unsafe.Pointer(&l)), unsafe.Sizeof(l))...)
}

func (f *file) lockRequest(cmd int, typ int16, start, length int64) request {
	return request{Op: "lock", FD: f.fd, A: int64(cmd), Data: lockBytes(typ, start, length)}
}

// lock calls fcntl(2) and expects the result want.
func (f *file) lock(want syscall.Errno, cmd int, typ int16, start, length int64) {
	f.w.Helper()
	f.call(want, f.lockRequest(cmd, typ, start, length))
}

// conflictingLock returns the lock that F_GETLK reports for the range.
func (f *file) conflictingLock(cmd int, typ int16, start, length int64) unix.Flock_t {
	f.w.Helper()
	return f.call(0, f.lockRequest(cmd, typ, start, length)).Lock
}

// beginBlocked sends a lock request, checks that it blocks, and returns a channel for the reply.
func (f *file) beginBlocked(r request) <-chan reply {
	f.w.Helper()
	r.FD = f.fd
	c := f.agent.begin(r)
	// On a busy machine the agent may be scheduled late, and the next request would overtake it.
	eventually(f.w, "the agent enters the lock call", func() bool { return len(c) > 0 || f.agent.inLockCall() })
	select {
	case got := <-c:
		f.w.Fatalf("%s did not block: %v", show(r), errnoName(got.Errno))
	case <-time.After(30 * time.Millisecond):
	}
	return c
}

// inLockCall reports whether a thread of the agent is inside fcntl(2) or flock(2).
func (a *agent) inLockCall() bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/syscall", a.cmd.Process.Pid))
	return slices.ContainsFunc(threads, func(path string) bool {
		b, _ := os.ReadFile(path)
		var number int
		_, err := fmt.Sscan(string(b), &number)
		return err == nil && (number == unix.SYS_FCNTL || number == unix.SYS_FLOCK)
	})
}

func (w *workspace) awaitLock(c <-chan reply, want syscall.Errno) {
	w.Helper()
	select {
	case got := <-c:
		if got.Errno != want {
			w.Fatalf("waiting for a lock: %v, want %v", errnoName(got.Errno), errnoName(want))
		}
	case <-time.After(10 * time.Second):
		w.Fatal("timed out waiting for a lock")
	}
}

// openOnAllMounts creates a file and opens it in a new process on each mount.
func openOnAllMounts(w *workspace) [3]*file {
	w.at(0, root).open("f", unix.O_CREAT|unix.O_RDWR, 0o666).close()
	var all [3]*file
	for i := range all {
		all[i] = w.spawn(i, root).open("f", unix.O_RDWR, 0)
	}
	return all
}

const (
	rd, wr, un = unix.F_RDLCK, unix.F_WRLCK, unix.F_UNLCK
	setlk      = unix.F_SETLK
	setlkw     = unix.F_SETLKW
	getlk      = unix.F_GETLK
	ofdSet     = 37
	ofdWait    = 38
	ofdGet     = 36
)

// fcntl(2) record locks exclude each other across nodes, with byte granularity.
func TestProcessLocks(t *testing.T) {
	w := newWorkspace(t, true)
	f := openOnAllMounts(w)
	f[0].lock(0, setlk, wr, 10, 10)
	f[1].lock(unix.EAGAIN, setlk, wr, 19, 1)
	f[1].lock(unix.EAGAIN, setlk, rd, 0, 0)
	f[1].lock(0, setlk, wr, 0, 10)
	f[2].lock(0, setlk, wr, 20, 0)
	if l := f[2].conflictingLock(getlk, rd, 0, 0); l.Type != wr || l.Start != 0 || l.Len != 10 || l.Pid != 0 {
		t.Fatalf("F_GETLK of a remote lock: %+v", l)
	}
	if l := f[0].conflictingLock(getlk, wr, 10, 10); l.Type != un {
		t.Fatalf("F_GETLK of the caller's own lock: %+v", l)
	}
	// Unlock one part of the range and downgrade another. Others can then take or share them.
	f[0].lock(0, setlk, un, 12, 2)
	f[1].lock(0, setlk, wr, 12, 2)
	f[0].lock(0, setlk, rd, 14, 2)
	f[1].lock(0, setlk, rd, 14, 2)
	f[2].lock(0, setlk, rd, 14, 2)
	f[2].lock(unix.EAGAIN, setlk, wr, 14, 2)
	f[2].lock(unix.EAGAIN, setlk, rd, 16, 1)
	if l := f[2].conflictingLock(getlk, wr, 13, 3); l.Type != wr || l.Start != 12 || l.Len != 2 {
		t.Fatalf("F_GETLK: %+v", l)
	}
	f[0].lock(unix.EINVAL, setlk, wr, -1, 1)
	f[0].lock(unix.EINVAL, setlk, 17, 0, 1)
	ro := w.at(0, root).open("f", unix.O_RDONLY, 0)
	ro.lock(unix.EBADF, setlk, wr, 100, 1)
}

// A process loses its record locks when it exits or closes any descriptor of the file. OFD locks
// last until the last descriptor of the open file description is closed.
func TestCloseReleasesLocks(t *testing.T) {
	w := newWorkspace(t, true)
	f := openOnAllMounts(w)
	f[0].lock(0, setlk, wr, 0, 0)
	second := (&actor{w: w, agent: f[0].agent}).open("f", unix.O_RDONLY, 0)
	f[1].lock(unix.EAGAIN, setlk, rd, 0, 0)
	second.close()
	f[1].lock(0, setlk, rd, 0, 0)
	f[1].kill()
	eventually(w, "the locks of a killed process are free", func() bool {
		return f[2].agent.do(f[2].withFD(f[2].lockRequest(setlk, wr, 0, 0))).Errno == 0
	})
	f[2].lock(0, setlk, un, 0, 0)

	f[0].lock(0, ofdSet, wr, 0, 0)
	second = (&actor{w: w, agent: f[0].agent}).open("f", unix.O_RDWR, 0)
	second.lock(unix.EAGAIN, ofdSet, rd, 0, 0)
	second.lock(unix.EAGAIN, setlk, rd, 0, 0)
	second.close()
	f[2].lock(unix.EAGAIN, ofdSet, rd, 0, 0)
	copied := int(f[0].call(0, request{Op: "dup"}).N)
	f[0].close()
	f[2].lock(unix.EAGAIN, setlk, rd, 0, 0)
	f[0].fd = copied
	f[0].close()
	f[2].lock(0, ofdSet, wr, 0, 0)
}

// A lock has ended when close(2) returns, whatever delays the kernel's RELEASE or the unlock.
func TestLockEndsWithClose(t *testing.T) {
	w := newWorkspace(t, true)
	block := make([]byte, 2<<20)
	w.require(os.WriteFile(w.pathOn(0, "f"), block, 0o644))
	open := func(node int, name string) int {
		fd, err := unix.Open(w.pathOn(node, name), unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o644)
		w.require(err)
		return fd
	}
	flock := func(fd int) error { return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) }
	fcntl := func(cmd int) func(int) error {
		return func(fd int) error {
			l := unix.Flock_t{Type: wr}
			err := unix.FcntlFlock(uintptr(fd), cmd, &l)
			if err == nil && cmd == unix.F_GETLK && l.Type != un {
				return unix.EAGAIN
			}
			return err
		}
	}
	output := open(0, "output")
	defer unix.Close(output)
	delays := map[string]func(held int) (int, error){
		"writes": func(int) (int, error) { return unix.Pwrite(output, block, 0) },
		"read-ahead": func(held int) (int, error) {
			w.require(unix.Fadvise(held, 0, 0, unix.FADV_DONTNEED))
			return 0, unix.Fadvise(held, 0, 0, unix.FADV_WILLNEED)
		},
	}
	for name, c := range map[string]struct{ take, probe func(int) error }{
		"flock": {flock, flock}, "F_SETLK": {fcntl(ofdSet), fcntl(setlk)}, "F_GETLK": {fcntl(ofdSet), fcntl(unix.F_GETLK)},
	} {
		for cause, delay := range delays {
			for node := range 3 {
				held := open(0, "f")
				other := open(node, "f")
				w.require(c.take(held))
				before := c.probe(other)
				_, err := delay(held)
				w.require(err)
				w.require(unix.Close(held))
				if after := c.probe(other); before != unix.EAGAIN || after != nil {
					t.Errorf("%s on mount %d, behind %s: %v before the close, %v after", name, node, cause, before, after)
				}
				w.require(unix.Close(other))
			}
		}
	}
}

func (f *file) withFD(r request) request { r.FD = f.fd; return r }

// eventually polls ok for up to ten seconds. It is for asynchronous effects.
func eventually(w *workspace, what string, ok func() bool) {
	w.Helper()
	deadline := time.After(10 * time.Second)
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-deadline:
			w.Fatalf("timed out waiting until %s", what)
		case <-tick.C:
		}
	}
}

// F_SETLKW blocks on remote locks, and waiters are served in arrival order.
func TestBlockingLocks(t *testing.T) {
	w := newWorkspace(t, true)
	f := openOnAllMounts(w)
	for _, cmd := range [][2]int{{setlk, setlkw}, {ofdSet, ofdWait}} {
		f[0].lock(0, cmd[0], wr, 0, 100)
		first := f[1].beginBlocked(f[1].lockRequest(cmd[1], wr, 50, 100))
		f[2].lock(0, cmd[1], rd, 120, 50) // a waiter does not block other requests
		f[2].lock(0, cmd[0], un, 0, 0)
		next := f[2].beginBlocked(f[2].lockRequest(cmd[1], rd, 60, 10))
		f[0].lock(0, cmd[0], un, 0, 50)
		f[0].lock(0, cmd[0], un, 50, 50)
		w.awaitLock(first, 0)
		f[1].lock(0, cmd[0], un, 0, 0)
		w.awaitLock(next, 0)
		f[2].lock(0, cmd[0], un, 0, 0)
	}
}

// A process that is killed while waiting does not acquire the lock.
func TestKilledWhileWaiting(t *testing.T) {
	w := newWorkspace(t, true)
	f := openOnAllMounts(w)
	f[0].lock(0, setlk, wr, 0, 0)
	f[1].beginBlocked(f[1].lockRequest(setlkw, wr, 0, 0))
	third := f[2].beginBlocked(f[2].lockRequest(setlkw, wr, 0, 0))
	f[1].kill()
	f[0].lock(0, setlk, un, 0, 0)
	w.awaitLock(third, 0)
}

// A wait cycle across three nodes returns EDEADLK. OFD locks have no deadlock detection.
func TestDeadlocks(t *testing.T) {
	w := newWorkspace(t, true)
	f := openOnAllMounts(w)
	for i := range f {
		f[i].lock(0, setlk, wr, int64(i), 1)
	}
	first := f[0].beginBlocked(f[0].lockRequest(setlkw, wr, 1, 1))
	second := f[1].beginBlocked(f[1].lockRequest(setlkw, rd, 2, 1))
	f[2].lock(unix.EDEADLK, setlkw, wr, 0, 1)
	f[2].lock(0, setlk, un, 2, 1)
	w.awaitLock(second, 0)
	f[1].lock(0, setlk, un, 0, 0)
	w.awaitLock(first, 0)
	f[0].lock(0, setlk, un, 0, 0)

	f[0].lock(0, ofdSet, wr, 0, 1)
	f[1].lock(0, ofdSet, wr, 1, 1)
	first = f[0].beginBlocked(f[0].lockRequest(ofdWait, wr, 1, 1))
	second = f[1].beginBlocked(f[1].lockRequest(ofdWait, wr, 0, 1))
	f[0].lock(0, ofdSet, un, 0, 1)
	w.awaitLock(second, 0)
	f[1].lock(0, ofdSet, un, 0, 0)
	w.awaitLock(first, 0)
}

func (f *file) flock(want syscall.Errno, how int) {
	f.w.Helper()
	f.call(want, request{Op: "flock", A: int64(how)})
}

// flock(2) locks can be shared, converted and waited for. They are released with the last
// descriptor, and are independent of fcntl(2) locks.
func TestFlock(t *testing.T) {
	w := newWorkspace(t, true)
	f := openOnAllMounts(w)
	f[0].flock(0, unix.LOCK_SH)
	f[1].flock(0, unix.LOCK_SH|unix.LOCK_NB)
	f[2].flock(unix.EWOULDBLOCK, unix.LOCK_EX|unix.LOCK_NB)
	f[2].lock(0, setlk, wr, 0, 0)
	f[1].flock(0, unix.LOCK_UN)
	f[0].flock(0, unix.LOCK_EX|unix.LOCK_NB)
	waits := f[1].beginBlocked(request{Op: "flock", A: unix.LOCK_SH})
	waits2 := f[2].beginBlocked(request{Op: "flock", A: unix.LOCK_SH})
	f[0].flock(0, unix.LOCK_SH)
	w.awaitLock(waits, 0)
	w.awaitLock(waits2, 0)
	f[0].flock(0, unix.LOCK_UN)
	// Both upgrade. Each drops its shared lock first, so they succeed one after the other.
	waits = f[1].beginBlocked(request{Op: "flock", A: unix.LOCK_EX})
	waits2 = f[2].beginBlocked(request{Op: "flock", A: unix.LOCK_EX})
	w.awaitLock(waits, 0)
	f[1].flock(0, unix.LOCK_UN)
	w.awaitLock(waits2, 0)
	waits = f[1].beginBlocked(request{Op: "flock", A: unix.LOCK_EX})
	copied := int(f[2].call(0, request{Op: "dup"}).N)
	f[2].close()
	f[0].flock(unix.EWOULDBLOCK, unix.LOCK_SH|unix.LOCK_NB)
	f[2].fd = copied
	f[2].close()
	w.awaitLock(waits, 0)
	f[1].kill()
	f[0].flock(0, unix.LOCK_EX)
}

// A counter that is opened, locked, incremented and closed concurrently loses no updates. The lock
// is released some time after close(2) returns, when the kernel may already have reused the lock
// owner for another open file.
func TestLocksExclude(t *testing.T) {
	w := newWorkspace(t, true)
	for name, lock := range map[string]func(fd int) error{
		"flock": func(fd int) error { return unix.Flock(fd, unix.LOCK_EX) },
		"open file": func(fd int) error {
			return unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK})
		},
	} {
		t.Run(name, func(t *testing.T) {
			if err := os.WriteFile(filepath.Join(cluster.mount(0), w.dir, name), []byte("0"), 0o600); err != nil {
				t.Fatal(err)
			}
			const each = 150
			var all sync.WaitGroup
			nodes := []int{0, 0, 1, 2}
			for _, node := range nodes {
				all.Go(func() {
					for range each {
						if err := incrementUnderLock(filepath.Join(cluster.mount(node), w.dir, name),
							lock); err != nil {
							t.Error(err)
							return
						}
					}
				})
			}
			all.Wait()
			got, err := os.ReadFile(filepath.Join(cluster.mount(0), w.dir, name))
			if want := fmt.Sprint(len(nodes) * each); err != nil || string(got) != want {
				t.Errorf("counter = %s, want %s: %v", got, want, err)
			}
		})
	}
}

// incrementUnderLock increments the decimal number in a file.
func incrementUnderLock(path string, lock func(fd int) error) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := lock(int(f.Fd())); err != nil {
		return err
	}
	var number [20]byte
	n, err := f.ReadAt(number[:], 0)
	if err != io.EOF {
		return fmt.Errorf("read %d bytes: %w", n, err)
	}
	count, err := strconv.Atoi(string(number[:n]))
	if err != nil {
		return err
	}
	_, err = f.WriteAt(strconv.AppendInt(nil, int64(count+1), 10), 0)
	return err
}

// Locks held on a node are released when it is killed and restarted.
func TestNodeCrashReleasesLocks(t *testing.T) {
	w := newWorkspace(t, true)
	f := openOnAllMounts(w)
	f[2].lock(0, setlk, wr, 0, 0)
	f[2].flock(0, unix.LOCK_EX)
	waits := f[0].beginBlocked(f[0].lockRequest(setlkw, wr, 0, 0))
	if err := cluster.dfs("dev", "kill", filepath.Join(cluster.dir, "c"), mountOwner(2)); err != nil {
		t.Fatal(err)
	}
	if err := cluster.dfs("dev", "restart", filepath.Join(cluster.dir, "c"), mountOwner(2)); err != nil {
		t.Fatal(err)
	}
	w.awaitLock(waits, 0)
	f[1].flock(0, unix.LOCK_EX)
}
