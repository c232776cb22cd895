package fusefs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// U2: SEEK_END sees a remote truncate immediately.
func TestSeekEndAfterRemoteTruncate(t *testing.T) {
	t.Run("root", func(t *testing.T) { seekAfterTruncations(t, mount(t)) })
	t.Run("unprivileged", func(t *testing.T) {
		m := mount(t)
		m.f.cache.Probe().RevalidateByName()
		seekAfterTruncations(t, m)
	})
	t.Run("read-only", func(t *testing.T) {
		m := mount(t)
		m.sh(t, ": >f")
		must(t, unix.Mount("", m.dir, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, ""))
		seekAfterTruncations(t, m)
	})
}

func seekAfterTruncations(t *testing.T, m *testMount) {
	f := m.openFile(t, "f", os.O_RDONLY)
	ino := ids.Ino(cachedIno(t, f))
	for i := range int64(100) {
		for _, size := range []int64{10_000, i} {
			m.store.TruncateRemotely(ino, size)
			if end, err := f.Seek(0, io.SeekEnd); end != size {
				t.Fatalf("U2: the file ends at %d, want %d, %v", end, size, err)
			}
		}
	}
}

// U2: a read that races with a remote truncate and rewrite may be short, but never returns zeros.
func TestReadDuringRemoteRewrite(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDONLY|os.O_CREATE)
	ino := ids.Ino(cachedIno(t, f))
	sub, text := m.store.DataShard(ino), []byte("written")
	read := make(chan struct{})
	var writing sync.WaitGroup
	writing.Go(func() {
		for {
			select {
			case <-read:
				return
			default:
				m.store.MustFrom(vfstest.Other, sub, contents.Truncate{Ino: ino}.Encode())
				m.store.MustFrom(vfstest.Other, sub, contents.Write{Ino: ino}.Encode(), text)
			}
		}
	})
	defer writing.Wait()
	defer close(read)
	for range 5000 {
		got := make([]byte, 100)
		n, err := f.ReadAt(got, 0)
		if err != nil && err != io.EOF {
			t.Fatal(err)
		}
		if !bytes.HasPrefix(text, got[:n]) {
			t.Fatalf("U2: read %q", got[:n])
		}
	}
}

// U2: after a remote truncate, an append under a lock leaves the file offset at the new end.
func TestAppendAfterRemoteTruncate(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR|os.O_APPEND)
	ino := ids.Ino(cachedIno(t, f))
	for i := range int64(20) {
		for _, size := range []int64{10_000, i} {
			m.store.TruncateRemotely(ino, size)
			must(t, unix.Flock(int(f.Fd()), unix.LOCK_EX))
			_, err := f.WriteString("line\n")
			must(t, err)
			if at, err := f.Seek(0, io.SeekCurrent); at != size+5 {
				t.Fatalf("U2: offset after append = %d, want %d, %v", at, size+5, err)
			}
			must(t, unix.Flock(int(f.Fd()), unix.LOCK_UN))
		}
	}
}

// The revalidator's thread must not hold /dev/fuse open. It blocks on its own mount, so a killed
// process could otherwise never exit.
func TestRevalidatorHoldsNoConnection(t *testing.T) {
	m := mount(t)
	thread := m.f.cache.Probe().IdleRevalidator()
	all := fmt.Sprintf("/proc/self/task/%d/fd", thread)
	fds, err := os.ReadDir(all)
	must(t, err)
	for _, fd := range fds {
		if link, _ := os.Readlink(all + "/" + fd.Name()); fd.Name() > "2" &&
			!strings.HasPrefix(link, "anon_inode:[event") {
			t.Errorf("the thread has %s open", link)
		}
	}
}

// Linux 7.3 zeroes the cached page after the end of a file when a GETATTR or LOOKUP tells it that the file has
// shrunk, even if a write has just filled that page. The write must reach the Store without those zeros.
func TestWriteDuringRemoteTruncation(t *testing.T) {
	t.Run("waits for the write", func(t *testing.T) { writeDuringTruncation(t, false) })
	t.Run("gives up waiting", func(t *testing.T) { writeDuringTruncation(t, true) })
}

func writeDuringTruncation(t *testing.T, stat bool) {
	m := mount(t)
	m.store.NoReadLease.Store(true) // or the mount takes back the warranty of each LOOKUP, which also voids its size
	text := bytes.Repeat([]byte{1}, 2*pageSize)
	f, source := m.openFile(t, "f", os.O_RDWR), m.openFile(t, "source", os.O_RDWR)
	_, err := f.WriteAt(text, 0)
	must(t, errors.Join(err, f.Sync()))
	cached, err := unix.Mmap(int(f.Fd()), 0, pageSize, unix.PROT_READ, unix.MAP_SHARED|unix.MAP_LOCKED)
	must(t, err)
	defer unix.Munmap(cached)
	_, err = source.WriteAt(text, 0)
	must(t, errors.Join(err, source.Sync(), unix.Fadvise(int(source.Fd()), int64(pageSize), 0, unix.FADV_DONTNEED)))
	n := m.f.nodes.findLive(ids.Ino(cachedIno(t, f)))

	// The write fills the first page, and then waits for the second page of its buffer.
	buffer, err := unix.Mmap(int(source.Fd()), 0, len(text), unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(buffer)
	must(t, unix.Madvise(buffer, unix.MADV_RANDOM))
	must(t, unix.Madvise(buffer[:pageSize], unix.MADV_POPULATE_READ))
	waiting, release := make(chan struct{}), make(chan struct{})
	wait := sync.OnceFunc(func() { close(waiting); <-release })
	m.store.OnRead.Store(&wait)
	written := inBackground(func() {
		if n, err := unix.Pwrite(int(f.Fd()), buffer[200:], 200); n != len(text)-200 {
			t.Errorf("the write returns %d, %v", n, err)
		}
	})
	select {
	case <-waiting:
	case <-written:
		t.Fatal("the second page of the buffer was cached")
	}

	// Unlike a remote operation, this leaves the page in the cache.
	m.store.Must(m.store.DataShard(n.Ino), contents.Truncate{Ino: n.Ino, Size: 100}.Encode())
	m.f.cache.Probe().MissTruncation(&n.cached)
	if fd, err := unix.Open(f.Name(), unix.O_PATH|unix.O_CLOEXEC, 0); err == nil { // sends only a LOOKUP
		unix.Close(fd)
	}
	thread, done := m.f.cache.Probe().Revalidate(&n.cached)
	eventually(t, "the revalidation waits for the inode's lock", func() bool {
		call := strings.Fields(procFileOf(thread(), "syscall"))
		return isDone(done) || len(call) > 0 && call[0] == strconv.Itoa(unix.SYS_FCHOWNAT)
	})
	if isDone(done) {
		t.Error("the kernel has learned the size during the write")
	}
	if stat {
		if info, err := f.Stat(); err != nil || info.Size() != 100 {
			t.Errorf("stat: %+v, %v", info, err)
		}
	}
	close(release)
	<-written
	clear(text[100:200])
	if got, err := os.ReadFile(f.Name()); !bytes.Equal(got, text) {
		t.Errorf("the file has %d bytes, of which %d are zeros: %v", len(got), bytes.Count(got, []byte{0}), err)
	}
}

// The revalidator's chown(2) changes nothing, although a real one clears set-user-ID bits and capabilities.
func TestRevalidationChangesNothing(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	ino := ids.Ino(cachedIno(t, f))
	must(t, unix.Fchmod(int(f.Fd()), 0o6755))
	capability := append([]byte{0, 0, 0, 2, 1}, make([]byte, 15)...) // revision 2, with CAP_CHOWN
	must(t, unix.Fsetxattr(int(f.Fd()), "security.capability", capability, 0))
	before := namespace.Digest(m.store.Rows(ids.Namespace))
	m.store.TruncateRemotely(ino, 5)
	m.awaitInvalidation(t, f)
	if namespace.Digest(m.store.Rows(ids.Namespace)) != before {
		t.Error("the inode has changed")
	}
}

// A revalidation that cannot proceed does not delay those of other files.
func TestRevalidationsAreIndependent(t *testing.T) {
	m := mount(t)
	stuck := m.f.nodes.findLive(ids.Ino(cachedIno(t, m.openFile(t, "stuck", os.O_RDONLY))))
	must(t, m.f.cache.Probe().InvalidateMu(&stuck.cached).Lock(t.Context()))
	defer m.f.cache.Probe().InvalidateMu(&stuck.cached).Unlock()
	m.f.cache.Probe().MissTruncation(&stuck.cached)
	thread, _ := m.f.cache.Probe().Revalidate(&stuck.cached)
	eventually(t, "a thread takes it", func() bool { return thread() != 0 })
	seekAfterTruncations(t, m)
}

// U2 U35: after a restart in place, the kernel may have a file twice. The new inode must get the size.
func TestSizeAfterRestartInPlace(t *testing.T) {
	m := mount(t)
	m.sh(t, "printf old >f")
	before, err := os.Open(m.dir + "/f") // it keeps the old inode in the kernel
	must(t, err)
	defer before.Close()
	h, err := m.Abandon()
	must(t, err)
	m.Server, err = TakeOver(m.cfg, h)
	must(t, err)

	f := m.openFile(t, "f", os.O_RDONLY)
	m.wantContents(t, f, "old")
	ino := ids.Ino(cachedIno(t, f))
	m.f.onApply(m.store.DataShard(ino), 0, 0, nil) // as when the gateway changes
	m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), contents.Append{Ino: ino}.Encode(), []byte("+new"))
	m.wantContents(t, f, "old+new")
	seekAfterTruncations(t, m)
}

// U2 U41: revalidations also work in a sandbox that forbids unshare(2).
func TestRevalidationInSandbox(t *testing.T) {
	if os.Getenv(inSandbox) == "" {
		child := exec.Command(os.Args[0], "-test.run=^TestRevalidationInSandbox$")
		child.Env = append(os.Environ(), inSandbox+"=1")
		if out, err := child.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_UNSHARE, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC,
		uintptr(unsafe.Pointer(program)))
	if errno != 0 {
		t.Fatal(errno)
	}
	s := newShrinkingFile(t)
	if size, got := s.loseWrite(t), s.sendfile(t); got != size {
		t.Errorf("read %d bytes, want %d", got, size)
	}
	seekAfterTruncations(t, mount(t))
}

const inSandbox = "DFS_TEST_IN_SANDBOX"

// U41: a file that has no name can still be revalidated, or its end could not be read after a truncation.
func TestRevalidationOfRemovedFile(t *testing.T) {
	for _, byName := range []bool{false, true} {
		s := newShrinkingFile(t)
		if byName {
			s.f.cache.Probe().RevalidateByName()
		}
		must(t, os.Remove(s.reader.Name()))
		if size, got := s.missTruncation(t), s.sendfile(t); got != size {
			t.Errorf("by name: %v; read %d bytes, want %d", byName, got, size)
		}
	}
}
