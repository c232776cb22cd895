package fusefs

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/tests/testenv"
)

// A slowReplyStore calls a hook between the delivery of a truncation and its reply.
type slowReplyStore struct {
	*vfstest.Store
	hook atomic.Pointer[func()] // is called once
}

type slowReplyRights struct {
	vfs.Rights
	s *slowReplyStore
}

func (s *slowReplyStore) Rights() vfs.Rights { return slowReplyRights{s.Store.Rights(), s} }

// Remaining hides the right that would let a truncation skip AfterTruncate.
func (r slowReplyRights) Remaining(f namespace.FileRef, want namespace.Rights) time.Duration {
	if want == namespace.MayResize && r.s.hook.Load() != nil {
		return 0
	}
	return r.Rights.Remaining(f, want)
}

func (r slowReplyRights) AfterTruncate(ctx index.Scope, f namespace.FileRef) error {
	if hook := r.s.hook.Swap(nil); hook != nil {
		(*hook)()
	}
	return r.Rights.AfterTruncate(ctx, f)
}

// A shrinkingFile is open for reading and for appending, and has three pages of text that are not cached.
type shrinkingFile struct {
	*testMount
	slow           *slowReplyStore
	reader, writer *os.File
	n              *node
	readerFh       uint64
}

func newShrinkingFile(t *testing.T) *shrinkingFile {
	s := &shrinkingFile{slow: &slowReplyStore{Store: vfstest.NewStore(t)}}
	s.testMount = remount(t, s.slow.Store, func(cfg *Config) { cfg.Store = s.slow })
	text := strings.Repeat("x", 3*pageSize)
	write(t, s.dir+"/f", text)
	s.reader = s.openFile(t, "f", os.O_RDONLY)
	s.n = s.f.nodes.findLive(ids.Ino(cachedIno(t, s.reader)))
	s.readerFh = s.handleOfNode(s.n)
	s.writer = s.openFile(t, "f", os.O_WRONLY|os.O_APPEND)
	must(t, s.conn.InvalidatePages(uint64(s.n.id), 0, 0))
	s.sendfile(t)
	must(t, s.conn.InvalidatePages(uint64(s.n.id), 0, 0))
	return s
}

// sendfile reads the file without asking for its size, and fails the test if it gets a zero.
func (s *shrinkingFile) sendfile(t *testing.T) (length int) {
	memory, err := unix.MemfdCreate("copy", unix.MFD_CLOEXEC)
	must(t, err)
	defer unix.Close(memory)
	buf := make([]byte, 8*pageSize)
	for err = unix.EINTR; err == unix.EINTR; {
		_, err = unix.Sendfile(memory, int(s.reader.Fd()), new(int64), len(buf))
	}
	length, _ = unix.Pread(memory, buf, 0)
	if zeros := strings.Count(string(buf[:length]), "\x00"); zeros > 0 || err != nil {
		t.Errorf("U41: read %d bytes with %d zeros, %v", length, zeros, err)
	}
	return length
}

// during calls meanwhile after a truncation has been delivered, and before the kernel has the reply.
func (s *shrinkingFile) during(t *testing.T, truncate func() error, meanwhile func()) {
	delivered, release := make(chan struct{}), make(chan struct{})
	s.slow.hook.Store(new(func() {
		close(delivered)
		<-release
	}))
	var err error
	done := inBackground(func() { err = truncate() })
	select {
	case <-delivered:
		meanwhile()
	case <-done:
		t.Fatalf("the truncation has not called the hook: %v", err)
	}
	close(release)
	<-done
	must(t, err)
}

func (s *shrinkingFile) openTruncating() error {
	fd, err := unix.Open(s.reader.Name(), unix.O_WRONLY|unix.O_TRUNC, 0)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

// U41: a READ between the delivery of a truncation and its reply brings no zeros into the kernel's size.
func TestReadMeetsOwnTruncation(t *testing.T) {
	for name, truncate := range map[string]func(*shrinkingFile) error{
		"ftruncate": func(s *shrinkingFile) error { return s.writer.Truncate(int64(pageSize)) },
		"truncate":  func(s *shrinkingFile) error { return os.Truncate(s.reader.Name(), 0) },
		"O_TRUNC":   (*shrinkingFile).openTruncating,
	} {
		t.Run(name, func(t *testing.T) {
			s := newShrinkingFile(t)
			var read <-chan struct{}
			s.during(t, func() error { return truncate(s) }, func() {
				read = inBackground(func() { s.sendfile(t) })
				eventually(t, "the read waits or ends", func() bool {
					s.conn.InvalidateAttr(uint64(s.n.id)) // or a short READ could lower the size during O_TRUNC
					return isDone(read) || s.f.cache.Probe().HoldsRead(&s.n.cached)
				})
			})
			<-read
		})
	}
}

// U41: a READ also waits after the handler of a truncation has its outcome, until the kernel has the size.
func TestReadMeetsSlowReply(t *testing.T) {
	s := newShrinkingFile(t)
	s.n.cached.BeginTruncation(0)()
	s.store.MustFrom(vfstest.Self, s.store.DataShard(s.n.Ino), contents.Truncate{Ino: s.n.Ino}.Encode())
	// Not sendfile(2): in Linux 6.1 that asks for the size first.
	in := fuse.ReadIn{Fh: s.handleOfNode(s.n), Size: uint32(pageSize)}
	read := inBackground(func() { s.f.Read(nil, &in, make([]byte, pageSize)) })
	eventually(t, "the read waits or ends", func() bool {
		return isDone(read) || s.f.cache.Probe().HoldsRead(&s.n.cached)
	})
	if isDone(read) {
		t.Error("U41: the READ has its reply before the kernel has the size")
	}
	must(t, s.writer.Truncate(0))
	<-read
}

// U41: while a file is being written, O_TRUNC holds the inode's lock. So no append takes the old size for its
// offset, and brings that size back.
func TestTruncatingOpenLocksInode(t *testing.T) {
	s := newShrinkingFile(t)
	_, err := s.writer.WriteString("line")
	must(t, err)
	var appended <-chan struct{}
	s.during(t, s.openTruncating, func() {
		thread := make(chan uint32, 1)
		appended = inBackground(func() {
			runtime.LockOSThread()
			thread <- uint32(unix.Gettid())
			_, err = s.writer.WriteString("line")
		})
		appender := <-thread
		eventually(t, "the append waits or ends", func() bool {
			blocked, _ := proc.IsBlocked(appender)
			return blocked || isDone(appended)
		})
		if isDone(appended) {
			t.Error("U41: an append has got between the truncation and its reply")
		}
	})
	<-appended
	must(t, err)
	s.wantContents(t, s.reader, "line")
}

// A store from before O_TRUNC is not written out after the truncation.
func TestTruncatingOpenFollowsStores(t *testing.T) {
	s := newShrinkingFile(t)
	mapped := s.openFile(t, "f", os.O_RDWR)
	pages, err := unix.Mmap(int(mapped.Fd()), 0, 3*pageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(pages)
	source, err := os.Open("/dev/urandom")
	must(t, err)
	defer source.Close()
	_, err = source.Read(pages[2*pageSize:][:16]) // the kernel takes the page fault
	must(t, err)
	s.during(t, s.openTruncating, func() { must(t, unix.Msync(pages, unix.MS_SYNC)) })
	must(t, mapped.Sync())
	if got := s.store.Text(s.n.Ino); got != "" {
		t.Errorf("the truncated file has %d bytes", len(got))
	}
}

// wrongSizes are the ways in which the kernel gets a size that a shrinkingFile has never had with its present
// contents. Each returns the true size, which ends within a page.
var wrongSizes = map[string]func(*shrinkingFile, *testing.T) int{
	"lost write": (*shrinkingFile).loseWrite,
	"rewritten":  func(s *shrinkingFile, t *testing.T) int { return s.rewrite(t, 100) },
	"missed":     (*shrinkingFile).missTruncation,
}

// missTruncation truncates the file while the mount hears nothing, as during a live upgrade.
func (s *shrinkingFile) missTruncation(*testing.T) (size int) {
	size = 2*pageSize + 100
	op := contents.Truncate{Ino: s.n.Ino, Size: int64(size)}.Encode()
	s.store.MustFrom(vfstest.Self, s.store.DataShard(s.n.Ino), op) // the kernel is not told of its own mount
	s.f.cache.Probe().MissTruncation(&s.n.cached)
	s.keepSize(func() {})
	return size
}

func (s *shrinkingFile) loseWrite(t *testing.T) (size int) {
	must(t, s.writer.Truncate(int64(2*pageSize+100)))
	// The mount must know that the kernel has taken that truncation, or the next READ would wait for that reason.
	s.sendfile(t)
	must(t, s.conn.InvalidatePages(uint64(s.n.id), 0, 0))
	s.store.FailWrites(errs.NoSpace)
	w := s.openFile(t, "f", os.O_WRONLY)
	_, err := w.WriteAt([]byte("lost"), int64(4*pageSize))
	must(t, err)
	wantErrno(t, "fsync", w.Sync(), unix.ENOSPC)
	s.keepSize(func() {})
	return 2*pageSize + 100
}

// rewrite truncates the file on another mount, and then fills it here. No revalidation precedes the next READ.
func (s *shrinkingFile) rewrite(t *testing.T, size int) int {
	revalidation := s.f.cache.Probe().InvalidateMu(&s.n.cached)
	must(t, revalidation.Lock(t.Context()))
	release := sync.OnceFunc(revalidation.Unlock)
	time.AfterFunc(time.Second, release) // in Linux 6.1, sendfile(2) waits for the size before its READ
	s.store.TruncateRemotely(s.n.Ino, 0)
	text := []byte(strings.Repeat("x", size))
	s.store.MustFrom(vfstest.Self, s.store.DataShard(s.n.Ino), contents.Append{Ino: s.n.Ino}.Encode(), text)
	s.keepSize(release)
	return size
}

// keepSize keeps short READs from lowering the kernel's size, as a concurrent write would.
func (s *shrinkingFile) keepSize(onRead func()) {
	s.store.OnRead.Store(new(func() {
		s.conn.InvalidateAttr(uint64(s.n.id))
		onRead()
	}))
}

// U41: a read does not fill a size that is too large with zeros, even if the mount cannot see the reader.
func TestReadMeetsOverstatedSize(t *testing.T) {
	for name, how := range wrongSizes {
		t.Run(name, func(t *testing.T) {
			s := newShrinkingFile(t)
			hidden := testenv.Hidden(t)
			size := how(s, t)
			hidden(func() {
				if got := s.sendfile(t); got != size {
					t.Errorf("read %d bytes, want %d", got, size)
				}
			})
			s.wantContents(t, s.reader, strings.Repeat("x", size))
		})
	}
}

// A read does not stop at the old size of a file that has been rewritten with more bytes.
func TestReadMeetsLongerRewrite(t *testing.T) {
	s := newShrinkingFile(t)
	must(t, s.writer.Truncate(50))
	size := s.rewrite(t, 100)
	if got := s.sendfile(t); got != size {
		t.Errorf("read %d bytes, want %d", got, size)
	}
}

// The mount cannot tell a hidden program's page fault from a read. The fault on the last page still succeeds.
func TestFaultMeetsOverstatedSize(t *testing.T) {
	for name, how := range wrongSizes {
		t.Run(name, func(t *testing.T) {
			s := newShrinkingFile(t)
			// A page fault on a process's own mount can deadlock, so a child takes the fault.
			if _, err := exec.LookPath("python3"); err != nil {
				testenv.Unavailable(t, "needs python3")
			}
			child := exec.Command("python3", "-c", `import mmap, sys
file = open(sys.argv[1])
pages = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
pages.madvise(mmap.MADV_RANDOM)  # without a read-ahead, whose failure would be harmless
print(flush=True)
sys.exit(pages[int(input())] != ord("x"))`, s.reader.Name())
			offset, err := child.StdinPipe()
			must(t, err)
			defer offset.Close()
			mapped, err := child.StdoutPipe()
			must(t, err)
			must(t, child.Start())
			_, err = mapped.Read(make([]byte, 1))
			must(t, err)
			// The kernel removes this mount when the child has ended.
			must(t, unix.Mount(os.DevNull, fmt.Sprintf("/proc/%d/syscall", child.Process.Pid), "", unix.MS_BIND, ""))
			fmt.Fprintln(offset, how(s, t)-1)
			must(t, child.Wait())
		})
	}
}

// U41: if the revalidation cannot go on, a READ fails, unless it serves a page fault on the last page.
func TestOverstatedSizeBehindLock(t *testing.T) {
	// A program that is stopped outside of any system call looks as if it were in a page fault.
	spinner := exec.Command("sh", "-c", "while :; do :; done")
	must(t, spinner.Start())
	defer spinner.Wait()
	defer spinner.Process.Kill()
	faulting := uint32(spinner.Process.Pid)
	eventually(t, "the program has stopped in its loop", func() bool {
		must(t, spinner.Process.Signal(unix.SIGCONT))
		time.Sleep(time.Millisecond)
		must(t, spinner.Process.Signal(unix.SIGSTOP))
		var status unix.WaitStatus
		_, err := unix.Wait4(spinner.Process.Pid, &status, unix.WUNTRACED, nil)
		return err == nil && proc.SyscallOf(faulting).Faults()
	})

	s := newShrinkingFile(t)
	s.loseWrite(t)
	revalidation := s.f.cache.Probe().InvalidateMu(&s.n.cached)
	must(t, revalidation.Lock(t.Context()))
	defer revalidation.Unlock()
	for _, tt := range []struct {
		thread uint32
		page   int
		want   fuse.Status
	}{{0, 2, fuse.EINTR}, {faulting, 3, fuse.EINTR}, {faulting, 2, fuse.OK}} {
		in := fuse.ReadIn{Fh: s.readerFh, Offset: uint64(tt.page * pageSize), Size: uint32(pageSize)}
		in.Pid = tt.thread
		if _, status := s.f.Read(nil, &in, make([]byte, pageSize)); status != tt.want {
			t.Errorf("U41: thread %d, page %d: the READ returns %v, want %v", tt.thread, tt.page, status, tt.want)
		}
	}
}

// U41: a mount that cannot open its own files cannot lower the kernel's size. The end of a file that has shrunk
// cannot be read then, until the file has been closed.
func TestOverstatedSizeWithoutRevalidation(t *testing.T) {
	for name, how := range wrongSizes {
		t.Run(name, func(t *testing.T) {
			s := newShrinkingFile(t)
			s.f.cache.Probe().FailRevalidations()
			size := how(s, t)
			in := fuse.ReadIn{Fh: s.readerFh, Offset: uint64(size &^ (pageSize - 1)), Size: uint32(pageSize)}
			if _, status := s.f.Read(nil, &in, make([]byte, pageSize)); status != fuse.EIO {
				t.Errorf("U41: the READ returns %v", status)
			}
		})
	}
	s := newShrinkingFile(t)
	s.f.cache.Probe().FailRevalidations()
	s.store.TruncateRemotely(s.n.Ino, 100)
	s.awaitInvalidation(t, s.reader)
	must(t, errors.Join(s.reader.Close(), s.writer.Close()))
	eventually(t, "the file is closed", func() bool { return !s.n.cached.IsOpen() })
	if got := read(t, s.dir+"/f"); got != strings.Repeat("x", 100) {
		t.Errorf("the file has %q when it is opened again", got)
	}
}

// A file that has not shrunk needs no revalidation, even if a write has failed or a live upgrade has not passed on
// the kernel's size.
func TestIntactFileWithoutRevalidation(t *testing.T) {
	s := newShrinkingFile(t)
	s.n.cached.RestoreMinSize(3 * int64(pageSize)) // as in a live upgrade
	probe := s.f.cache.Probe()
	probe.FailRevalidations()
	_, failed := probe.Revalidate(&s.n.cached)
	<-failed
	s.store.FailWrites(errs.NoSpace)
	_, err := s.openFile(t, "f", os.O_WRONLY|os.O_SYNC).WriteAt([]byte("refused"), int64(4*pageSize))
	wantErrno(t, "write", err, unix.ENOSPC)
	in := fuse.ReadIn{Fh: s.readerFh, Size: uint32(4 * pageSize)}
	if _, status := s.f.Read(nil, &in, make([]byte, in.Size)); !status.Ok() {
		t.Errorf("the READ returns %v", status)
	}
}

// U41: a mount that is about to pause still serves requests, but makes no revalidation.
func TestOverstatedSizeBeforePause(t *testing.T) {
	s := newShrinkingFile(t)
	s.stopWorkers()
	s.workers.Wait()
	defer s.startWorkers()
	s.store.TruncateRemotely(s.n.Ino, 100)
	in := fuse.ReadIn{Fh: s.readerFh, Size: uint32(pageSize)}
	if _, status := s.f.Read(nil, &in, make([]byte, pageSize)); status != fuse.EINTR {
		t.Errorf("U41: the READ returns %v", status)
	}
}

// U41: an append has landed before the offset that the kernel has given it. A READ must not leave a padded
// page, although the kernel's size is right until the kernel takes the reply to the append.
func TestReadMeetsReplyToAppend(t *testing.T) {
	s := newShrinkingFile(t)
	must(t, s.writer.Truncate(100))
	probe := s.f.cache.Probe()
	s.store.MustFrom(vfstest.Self, s.store.DataShard(s.n.Ino), contents.Truncate{Ino: s.n.Ino}.Encode())
	write := fuse.WriteIn{Fh: s.handleOfNode(s.n), Offset: 100, Size: 100, Flags: unix.O_APPEND}
	if _, status := s.f.Write(nil, &write, make([]byte, 100)); !status.Ok() {
		t.Fatal(status)
	}
	revalidation := probe.InvalidateMu(&s.n.cached)
	must(t, revalidation.Lock(t.Context()))
	defer revalidation.Unlock()
	probe.MissTruncation(&s.n.cached)
	read := fuse.ReadIn{Fh: s.readerFh, Size: uint32(pageSize)}
	if _, status := s.f.Read(nil, &read, make([]byte, pageSize)); status != fuse.EINTR {
		t.Errorf("U41: the READ returns %v", status)
	}
}

// U41: the same holds for a plain write that a missed truncation has overtaken.
func TestReadMeetsReplyToWrite(t *testing.T) {
	s := newShrinkingFile(t)
	w := s.openFile(t, "f", os.O_WRONLY)
	must(t, w.Truncate(100))
	write := fuse.WriteIn{Fh: s.handleOfNode(s.n), Offset: 100, Size: 100, Flags: unix.O_SYNC}
	if _, status := s.f.Write(nil, &write, make([]byte, 100)); !status.Ok() {
		t.Fatal(status)
	}
	s.store.MustFrom(vfstest.Self, s.store.DataShard(s.n.Ino), contents.Truncate{Ino: s.n.Ino, Size: 100}.Encode())
	probe := s.f.cache.Probe()
	revalidation := probe.InvalidateMu(&s.n.cached)
	must(t, revalidation.Lock(t.Context()))
	defer revalidation.Unlock()
	probe.MissTruncation(&s.n.cached)
	read := fuse.ReadIn{Fh: s.readerFh, Size: uint32(pageSize)}
	if _, status := s.f.Read(nil, &read, make([]byte, pageSize)); status != fuse.EINTR {
		t.Errorf("U41: the READ returns %v", status)
	}
}
