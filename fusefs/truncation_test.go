package fusefs

import (
	"os"
	"runtime"
	"strings"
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
}

func newShrinkingFile(t *testing.T) *shrinkingFile {
	s := &shrinkingFile{slow: &slowReplyStore{Store: vfstest.NewStore(t)}}
	s.testMount = remount(t, s.slow.Store, func(cfg *Config) { cfg.Store = s.slow })
	text := strings.Repeat("x", 3*pageSize)
	write(t, s.dir+"/f", text)
	s.reader = s.openFile(t, "f", os.O_RDONLY)
	s.writer = s.openFile(t, "f", os.O_WRONLY|os.O_APPEND)
	s.n = s.f.nodes.findLive(ids.Ino(cachedIno(t, s.reader)))
	must(t, s.conn.InvalidatePages(uint64(s.n.id), 0, 0))
	s.sendfile(t)
	must(t, s.conn.InvalidatePages(uint64(s.n.id), 0, 0))
	return s
}

// sendfile reads the file without asking for its size, and fails the test if it gets a zero.
func (s *shrinkingFile) sendfile(t *testing.T) {
	memory, err := unix.MemfdCreate("copy", unix.MFD_CLOEXEC)
	must(t, err)
	defer unix.Close(memory)
	buf := make([]byte, 8*pageSize)
	for err = unix.EINTR; err == unix.EINTR; {
		_, err = unix.Sendfile(memory, int(s.reader.Fd()), new(int64), len(buf))
	}
	length, _ := unix.Pread(memory, buf, 0)
	if zeros := strings.Count(string(buf[:length]), "\x00"); zeros > 0 || err != nil {
		t.Errorf("U41: read %d bytes with %d zeros, %v", length, zeros, err)
	}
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

// U41: a buffered write that fails has raised the kernel's size, and a read does not fill that size with zeros.
func TestReadMeetsLostWrite(t *testing.T) {
	s := newShrinkingFile(t)
	s.store.FailWrites(errs.NoSpace)
	w := s.openFile(t, "f", os.O_WRONLY)
	_, err := w.WriteAt([]byte("lost"), int64(4*pageSize))
	must(t, err)
	wantErrno(t, "fsync", w.Sync(), unix.ENOSPC)
	// An invalidation during the READ makes the kernel keep its size, as a concurrent write would.
	s.store.OnRead.Store(new(func() { s.conn.InvalidateAttr(uint64(s.n.id)) }))
	s.sendfile(t)
	s.wantContents(t, s.reader, strings.Repeat("x", 3*pageSize))
}
