package fusefs

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// openFile opens or creates a file in the mount, and closes it when the test ends.
func (m *testMount) openFile(t testing.TB, name string, flags int) *os.File {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(m.dir, name), flags|os.O_CREATE, 0o644)
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

// inBackground runs fn in a goroutine and returns a channel that is closed when fn returns.
func inBackground(fn func()) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		fn()
	}()
	return done
}

func isDone(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// U7: a write returns before it is delivered, but fstat and close on the same mount wait for it.
func TestWritesArePipelined(t *testing.T) {
	const writes = 4 // more would congest the router, and the mount would stop buffering
	m := mount(t)
	f, large := m.openFile(t, "f", os.O_RDWR), make([]byte, largeWrite)
	m.store.Hold(true)
	for i := range writes {
		if _, err := f.WriteAt(large, int64(i*len(large))); err != nil {
			t.Fatalf("U7: write with delivery paused: %v", err)
		}
	}
	if got := m.store.Undelivered(m.store.DataShard(ids.Ino(cachedIno(t, f)))); got != writes {
		t.Errorf("U7: %d writes are pending, want %d", got, writes)
	}
	var size int64
	looked := inBackground(func() {
		if info, err := f.Stat(); err == nil {
			size = info.Size()
		}
	})
	fd := dup(t, f)
	closed := inBackground(func() { unix.Close(fd) })
	eventually(t, "all writes are queued", func() bool { return m.store.Undelivered() >= writes })
	if isDone(looked) || isDone(closed) {
		t.Error("U7: fstat or close did not wait for pending writes")
	}
	m.store.Hold(false)
	<-looked
	<-closed
	if size != int64(writes*len(large)) {
		t.Errorf("U7: fstat saw %d bytes", size)
	}
}

// cachedIno returns the inode number of an open file without sending a FUSE request.
func cachedIno(t testing.TB, f *os.File) uint64 {
	t.Helper()
	var st unix.Statx_t
	must(t, unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &st))
	return st.Ino
}

// U7: an asynchronous write error is reported by the next fsync or close, or by the next two writes.
func TestLateErrors(t *testing.T) {
	calls := map[string]func(f *os.File) error{
		"write": func(f *os.File) error { _, err := f.WriteAt([]byte("more"), 0); return err },
		"fsync": func(f *os.File) error { return f.Sync() },
		"close": func(f *os.File) error { return unix.Close(dup(t, f)) },
	}
	for name, call := range calls {
		m := mount(t) // after the close, the job has yet to get an error (U38)
		f := m.openFile(t, name, os.O_RDWR)
		m.store.FailWrites(errs.NoSpace)
		if _, err := f.WriteString("lost"); err != nil {
			t.Errorf("%s: the first write: %v", name, err)
		}
		m.awaitWrites(t, f)
		m.store.FailWrites(errs.OK)
		wantErrno(t, "U7: "+name+" after a lost write", call(f), syscall.ENOSPC)
		if name == "write" {
			wantErrno(t, "U7: the second write", call(f), syscall.ENOSPC)
		}
		wantErrno(t, "U7: "+name+" again", call(f), 0)
	}
}

// U7: fsync reports a write error on every handle, even if later writes have already reported it.
// Databases rely on this when a separate process does the syncing.
func TestFsyncReportsWriteErrors(t *testing.T) {
	m := mount(t)
	writer, syncer := m.openFile(t, "f", os.O_RDWR), m.openFile(t, "f", os.O_RDWR)
	m.store.FailWrites(errs.NoSpace)
	_, err := writer.WriteString("lost")
	must(t, err)
	m.awaitWrites(t, writer)
	m.store.FailWrites(errs.OK)
	for range 2 {
		_, err = writer.WriteString("more")
		wantErrno(t, "the next write", err, syscall.ENOSPC)
	}
	later := m.openFile(t, "f", os.O_RDONLY)
	for name, f := range map[string]*os.File{"the writer": writer, "another": syncer, "a later opener": later} {
		wantErrno(t, "U7: fsync by "+name, f.Sync(), syscall.ENOSPC)
		wantErrno(t, "U7: fsync by "+name+" again", f.Sync(), 0)
	}
	wantErrno(t, "U7: fsync on a handle opened after the report", m.openFile(t, "f", os.O_RDWR).Sync(), 0)
}

// awaitWrites waits until f has no pending writes.
func (m *testMount) awaitWrites(t testing.TB, f *os.File) {
	t.Helper()
	n := m.f.nodes.findLive(ids.Ino(cachedIno(t, f)))
	eventually(t, "the writes are delivered", n.file().Idle)
}

func dup(t testing.TB, f *os.File) int {
	t.Helper()
	fd, err := unix.Dup(int(f.Fd()))
	must(t, err)
	return fd
}

// OX5: the undelivered writes of a mount are bounded.
func TestPendingIsBounded(t *testing.T) {
	m := mount(t)
	f, large := m.openFile(t, "f", os.O_RDWR), make([]byte, 128<<10)
	shard := m.store.DataShard(ids.Ino(cachedIno(t, f)))
	m.store.Hold(true)
	done := inBackground(func() {
		for i := range int64(8) {
			_, _ = f.WriteAt(large, i*int64(len(large)))
		}
	})
	eventually(t, "two writes are pending", func() bool { return m.store.Undelivered(shard) == 2 })
	if isDone(done) {
		t.Error("OX5: the writes did not wait for room")
	}
	m.store.Hold(false)
	<-done
	if got := stat(t, f.Name()).Size; got != int64(8*len(large)) {
		t.Errorf("size %d", got)
	}
}

// U7 OX2: the kernel turns the error of one piece of a write(2) into a short count. The program then writes
// the rest, and must still learn that an earlier piece was lost.
func TestShortWriteHidesNoLoss(t *testing.T) {
	for name, flags := range map[string]int{"plain": 0, "append": os.O_APPEND} {
		m := mount(t)
		f := m.openFile(t, "f", os.O_WRONLY|os.O_CREATE|flags)
		var pieces atomic.Int32
		m.store.FailWith(func(sub ids.Subgroup, op []byte) errs.Kind {
			if sub != ids.Namespace && !contents.IsClosed(op) && pieces.Add(1) == 1 {
				return errs.NoSpace
			}
			return errs.OK
		})
		// The mount has no room for the second piece until the first has failed.
		if _, err := f.Write(make([]byte, 8<<20)); !errors.Is(err, unix.ENOSPC) {
			t.Errorf("%s: write returns %v", name, err)
		}
		if size := stat(t, f.Name()).Size; size != 0 {
			t.Errorf("%s: %d bytes have followed the lost ones", name, size)
		}
	}
}

func TestSyncWrites(t *testing.T) {
	m := mount(t)
	for _, flag := range []int{unix.O_SYNC, unix.O_DSYNC} {
		f := m.openFile(t, fmt.Sprint(flag), os.O_RDWR|flag)
		before := m.store.Syncs.Load()
		_, err := f.WriteString("x")
		must(t, err)
		if m.store.Syncs.Load() == before { // some kernels send FSYNC as well
			t.Errorf("flags %#x: a write was not persisted", flag)
		}
	}
	f := m.openFile(t, "f", os.O_RDWR)
	before := m.store.Syncs.Load()
	must(t, f.Sync())
	d, err := os.Open(m.dir)
	must(t, err)
	defer d.Close()
	must(t, d.Sync())
	if m.store.Syncs.Load() != before+2 {
		t.Error("fsync of a file and a directory did not persist")
	}
}

// Appends never overlap, whether they come from two local handles or from another node while the
// kernel's file size is stale.
func TestAppends(t *testing.T) {
	m := mount(t)
	a, b := m.openFile(t, "log", os.O_RDWR|os.O_APPEND), m.openFile(t, "log", os.O_RDWR|os.O_APPEND)
	ino := ids.Ino(cachedIno(t, a))
	for i := range 50 {
		_, err := a.WriteString("a")
		must(t, err)
		if i%5 == 0 {
			m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), contents.Append{Ino: ino}.Encode(), []byte("o"))
		}
		_, err = b.WriteString("b")
		must(t, err)
	}
	got := []byte(read(t, a.Name()))
	for _, c := range []struct {
		letter string
		count  int
	}{{"a", 50}, {"b", 50}, {"o", 10}} {
		if n := bytes.Count(got, []byte(c.letter)); n != c.count {
			t.Errorf("%d of %q, want %d", n, c.letter, c.count)
		}
	}
	if len(got) != 110 {
		t.Errorf("%d bytes", len(got))
	}
}

// An append arrives as one WRITE even if it crosses pages, so remote appends cannot split it. The
// limit is one page less than conn.MaxIO, because an unaligned buffer spans an extra page.
func TestAppendIsOneRequest(t *testing.T) {
	m := mount(t)
	writes := func() uint64 { // count only WRITEs, since the runtime's signals cause INTERRUPTs
		all := m.Requests()
		i := slices.IndexFunc(all, func(c RequestCount) bool { return c.Name == "write" })
		if i < 0 {
			return 0
		}
		return all[i].Count
	}
	for _, how := range []int{os.O_WRONLY, os.O_RDWR} {
		f := m.openFile(t, "f", how|os.O_APPEND)
		for _, size := range []int{100, 4096, 100_000, conn.MaxIO - os.Getpagesize()} {
			before := writes()
			_, err := f.Write(make([]byte, 1+size)[1:])
			must(t, err)
			if n := writes() - before; n != 1 {
				t.Errorf("appending %d bytes takes %d requests", size, n)
			}
		}
	}
}

// An unprivileged write is synchronous only if it must clear privileges. Neither a user xattr nor a
// setgid bit that is preserved prevents pipelining.
func TestUnprivilegedWritesArePipelined(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	must(t, f.Chmod(0o666|os.ModeSetgid))
	must(t, unix.Fsetxattr(int(f.Fd()), "user.a", []byte("b"), 0))
	m.store.Hold(true)
	defer m.store.Hold(false)
	wrote := inBackground(func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		defer unix.Setfsuid(0) // unless it is the main thread
		if err := unix.Setfsuid(1000); err != nil {
			t.Error(err)
		}
		if _, err := f.WriteString("x"); err != nil {
			t.Error(err)
		}
	})
	eventually(t, "the write returns with delivery paused", func() bool { return isDone(wrote) })
}

func TestKilledCaller(t *testing.T) {
	testKilledCaller(t, mount(t))
	testKilledCaller(t, mount(t, cached))
}

func testKilledCaller(t *testing.T, m *testMount) {
	m.store.TakeLease(namespace.Claim{Dir: ids.RootIno, Parts: namespace.Listing})
	path := filepath.Join(m.dir, "f")
	write(t, path, "")
	for i, c := range []struct {
		program, name string
		there         bool // whether name exists afterwards
	}{
		{"mkdir", "d", true},
		{"ln -s nowhere", "l", true},
		{"unlink", "f", false}, // last, or a LOOKUP could wait behind the held waiver of the orphan
	} {
		m.store.Hold(true)
		args := append(strings.Fields(c.program), filepath.Join(m.dir, c.name))
		cmd := exec.Command(args[0], args[1:]...)
		must(t, cmd.Start())
		eventually(t, "the operation is queued", func() bool { return m.store.HasQueued(c.name) })
		must(t, cmd.Process.Signal(syscall.SIGWINCH)) // ignored by default
		must(t, cmd.Process.Signal(syscall.SIGTERM))
		_ = cmd.Wait()
		if ws, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || ws.Signal() != syscall.SIGTERM {
			t.Errorf("%s ended with %v", c.program, cmd.ProcessState)
		}
		eventually(t, "the interruption is counted", func() bool { return m.Stats().Interrupted == uint64(i)+1 })
		m.store.Hold(false)
		eventually(t, "the abandoned operation takes effect", func() bool {
			_, err := os.Lstat(filepath.Join(m.dir, c.name))
			return errors.Is(err, os.ErrNotExist) != c.there
		})
	}
}

// A killed process exits without waiting for its pending writes, which are still delivered.
func TestKilledCallerCloses(t *testing.T) {
	m := mount(t)
	defer m.store.Hold(false)
	cmd := exec.Command("sh", "-c", "exec 3>"+m.dir+"/f; echo; read go; echo x >&3; read end")
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	_, err = out.Read(make([]byte, 1))
	must(t, err)
	m.store.Hold(true)
	_, err = fmt.Fprintln(in)
	must(t, err)
	eventually(t, "the write is queued", func() bool { return m.store.Undelivered() > 0 })
	must(t, cmd.Process.Signal(syscall.SIGTERM))
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	eventually(t, "the process exits", func() bool { return len(ended) > 0 })
	m.store.Hold(false)
	eventually(t, "the write is visible", func() bool { return read(t, filepath.Join(m.dir, "f")) == "x\n" })
}

// chown and unprivileged modifications clear the setuid and setgid bits. Writes by root do not.
func TestPrivilegesAreKilled(t *testing.T) {
	m := mount(t)
	p := filepath.Join(m.dir, "tool")
	asUser := func(script string) { m.sh(t, "setpriv --reuid 65534 --regid 65534 --clear-groups sh -c '"+script+"'") }
	for what, change := range map[string]func(){
		"write":    func() { asUser("echo x >>tool") },
		"truncate": func() { asUser("truncate -s 1 tool") },
		"O_TRUNC":  func() { asUser(": >tool") },
		"chown":    func() { must(t, os.Chown(p, 1, 1)) },
	} {
		write(t, p, "#!/bin/sh\n")
		must(t, unix.Chmod(p, 0o6777))
		if got := stat(t, p).Mode & 0o7777; got != 0o6777 {
			t.Fatalf("%s: mode %o before", what, got)
		}
		change()
		if got := stat(t, p).Mode & 0o7777; got != 0o777 {
			t.Errorf("%s: mode %o after", what, got)
		}
		must(t, os.Remove(p))
	}
	write(t, p, "x")
	must(t, unix.Chmod(p, 0o4755))
	write(t, p, "root may")
	if got := stat(t, p).Mode & 0o7777; got != 0o4755 {
		t.Errorf("root's write: mode %o", got)
	}
}

// O_SYNC and O_DSYNC also cover the changes that are not writes.
func TestSyncFlagCoversCopies(t *testing.T) {
	m := mount(t)
	for _, flag := range []int{unix.O_SYNC, unix.O_DSYNC} {
		fd := int(m.openFile(t, fmt.Sprint(flag), os.O_RDWR|flag).Fd())
		_, err := unix.Write(fd, []byte("text"))
		must(t, err)
		before := m.store.Syncs.Load()
		_, err = unix.CopyFileRange(fd, new(int64), fd, nil, 4, 0)
		must(t, err)
		if m.store.Syncs.Load() == before {
			t.Errorf("flags %#x: a copy was not persisted", flag)
		}
		before = m.store.Syncs.Load()
		must(t, unix.Fallocate(fd, unix.FALLOC_FL_ZERO_RANGE, 0, 2))
		if m.store.Syncs.Load() == before {
			t.Errorf("flags %#x: a zeroed range was not persisted", flag)
		}
	}
}
