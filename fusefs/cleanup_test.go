package fusefs

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

// A grownFile has "old+new", but the kernel believes that the file ends after "old".
type grownFile struct {
	*testMount
	file *os.File
	n    *node
	fh   uint64
}

func newGrownFile(t *testing.T, flags int) *grownFile {
	g := &grownFile{testMount: mount(t)}
	g.file = g.openFile(t, "f", os.O_WRONLY|flags)
	_, err := g.file.WriteString("old")
	must(t, err)
	must(t, g.file.Sync())
	g.n = g.f.nodes.findLive(ids.Ino(cachedIno(t, g.file)))
	g.fh = g.handleOfNode(g.n)
	// The mount does not tell the kernel of an operation that seems to be its own.
	g.store.MustFrom(vfstest.Self, g.store.DataShard(g.n.Ino), contents.Append{Ino: g.n.Ino}.Encode(), []byte("+new"))
	return g
}

// handleOfNode returns the number of the newest handle of a node.
func (m *testMount) handleOfNode(n *node) (newest uint64) {
	m.f.handles.mu.RLock()
	defer m.f.handles.mu.RUnlock()
	for fh, h := range m.f.handles.all {
		if h.n == n {
			newest = max(newest, fh)
		}
	}
	return newest
}

func (g *grownFile) want(t *testing.T, text string) {
	t.Helper()
	if got := g.store.Text(g.n.Ino); got != text {
		t.Fatalf("U40: the file has %q, want %q", got, text)
	}
}

// truncateHidden sends the SETATTR of a cleanup or of ftruncate(2), from a thread that the mount cannot see.
func (g *grownFile) truncateHidden(size uint64) fuse.Status {
	var in fuse.SetAttrIn
	in.NodeId = uint64(g.n.id)
	in.Valid = fuse.FATTR_SIZE | fuse.FATTR_FH | fuse.FATTR_LOCKOWNER
	in.Fh = g.fh
	in.Size = size
	return g.f.SetAttr(nil, &in, new(fuse.AttrOut))
}

// U40: a direct write that fails leaves the file alone, whether or not the mount has seen the write, and
// whether or not it can see the caller.
func TestFailedWriteTruncatesNothing(t *testing.T) {
	for name, protection := range map[string]int{"refused": unix.PROT_READ, "bad address": unix.PROT_NONE} {
		for _, hidden := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", hidden ", hidden), func(t *testing.T) {
				g := newGrownFile(t, 0)
				_, err := unix.FcntlInt(g.file.Fd(), unix.F_SETFL, unix.O_DIRECT)
				must(t, err)
				page, err := unix.Mmap(-1, 0, pageSize, protection, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
				must(t, err)
				defer unix.Munmap(page)
				g.store.FillDisk()
				write := func() { _, err = unix.Pwrite(int(g.file.Fd()), page, 1<<20) }
				if hidden {
					testenv.Hidden(t)(write)
				} else {
					write()
				}
				if err != unix.ENOSPC && err != unix.EFAULT {
					t.Fatalf("the write returns %v", err)
				}
				g.want(t, "old+new")
			})
		}
	}
}

// U40: the kernel's size may grow after the kernel has read it for a cleanup.
func TestCleanupToEarlierSize(t *testing.T) {
	g := newGrownFile(t, 0)
	must(t, g.f.cache.Refresh(g.n.Ino, false))
	if status := g.truncateHidden(3); status != fuse.EINTR {
		t.Errorf("the truncation returns %v", status)
	}
	g.want(t, "old+new")
}

// U40: the kernel may have a size that the mount does not expect, as after O_TRUNC has raced with a write.
func TestCleanupToUnexpectedSize(t *testing.T) {
	g := newGrownFile(t, 0)
	g.n.cached.Size.Reached(7)
	if status := g.truncateHidden(3); status != fuse.EINTR {
		t.Errorf("the truncation returns %v", status)
	}
	g.want(t, "old+new")
}

// U40: a cleanup may name the size from before another program's O_TRUNC, which takes no lock.
func TestCleanupMeetsTruncatingOpen(t *testing.T) {
	g := newGrownFile(t, 0)
	g.openFile(t, "f", os.O_WRONLY|os.O_TRUNC)
	if status := g.truncateHidden(3); status != fuse.EINTR {
		t.Errorf("the truncation returns %v", status)
	}
	g.want(t, "")
}

// U40: ftruncate(2) takes effect at once, even to the size that the kernel has.
func TestTruncationToKernelsSize(t *testing.T) {
	g := newGrownFile(t, os.O_APPEND)
	must(t, unix.Ftruncate(int(g.file.Fd()), 3))
	g.want(t, "old")
}

// U40: if the caller is hidden, no truncation to the kernel's size takes effect. The kernel learns the true
// size, and so a repetition does.
func TestHiddenTruncation(t *testing.T) {
	g := newGrownFile(t, os.O_APPEND)
	if status := g.truncateHidden(3); status != fuse.EINTR {
		t.Errorf("the truncation returns %v", status)
	}
	g.want(t, "old+new")
	eventually(t, "the kernel has the size", func() bool { return !g.f.cache.Probe().IsStale(&g.n.cached) })
	if status := g.truncateHidden(7); !status.Ok() {
		t.Errorf("a truncation to the true size returns %v", status)
	}
	if status := g.truncateHidden(3); !status.Ok() {
		t.Errorf("the repetition returns %v", status)
	}
	g.want(t, "old")
}

// A repetition takes effect even if the mount cannot open its own files.
func TestHiddenTruncationWithoutRevalidation(t *testing.T) {
	g := newGrownFile(t, 0)
	g.f.cache.Probe().FailRevalidations()
	for attempt := 1; ; attempt++ {
		status := g.truncateHidden(3)
		if status.Ok() {
			break
		}
		if status != fuse.EINTR || attempt == 5 {
			t.Fatalf("attempt %d returns %v", attempt, status)
		}
		eventually(t, "the kernel has the size", func() bool { return !g.f.cache.Probe().IsStale(&g.n.cached) })
	}
	g.want(t, "old")
}

// A hidden truncation that cannot be a cleanup takes effect at once.
func TestHiddenTruncationWithoutDoubt(t *testing.T) {
	for _, want := range []string{"ol", "old+n"} {
		g := newGrownFile(t, 0)
		if status := g.truncateHidden(uint64(len(want))); !status.Ok() {
			t.Errorf("size %d: %v", len(want), status)
		}
		g.want(t, want)
	}
}

// A hidden program empties a file that was empty before another mount wrote to it. Once the kernel has the
// new size, the call cannot be a cleanup, and needs no repetition.
func TestHiddenProgramEmptiesFile(t *testing.T) {
	for name, learn := range map[string]func(m *testMount, ino ids.Ino, fd int) error{
		"flock":  func(_ *testMount, _ ids.Ino, fd int) error { return unix.Flock(fd, unix.LOCK_EX) },
		"fstat":  func(_ *testMount, _ ids.Ino, fd int) error { return unix.Fstat(fd, new(unix.Stat_t)) },
		"recall": func(m *testMount, ino ids.Ino, _ int) error { return m.f.cache.Refresh(ino, false) },
	} {
		t.Run(name, func(t *testing.T) {
			m := mount(t)
			hidden := testenv.Hidden(t)
			var fd int
			var err error
			hidden(func() { fd, err = unix.Open(m.dir+"/f", unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o644) })
			must(t, err)
			defer unix.Close(fd)
			must(t, unix.Fsync(fd))
			ino := m.store.InoAt(t, "f")
			for range 3 {
				m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), contents.Append{Ino: ino}.Encode(), []byte("123"))
				hidden(func() { err = errors.Join(learn(m, ino, fd), unix.Ftruncate(fd, 0), unix.Flock(fd, unix.LOCK_UN)) })
				must(t, errors.Join(err, unix.Fsync(fd)))
				if got := m.store.Text(ino); got != "" {
					t.Fatalf("the file has %q", got)
				}
			}
		})
	}
}

// The sizes that the kernel had before a hidden program opened a file do not make a truncation fail.
func TestHiddenProgramRestoresSize(t *testing.T) {
	m := mount(t)
	write(t, m.dir+"/f", "old")
	var err error
	testenv.Hidden(t)(func() {
		var fd int
		if fd, err = unix.Open(m.dir+"/f", unix.O_RDWR|unix.O_TRUNC|unix.O_CLOEXEC, 0); err == nil {
			err = errors.Join(unix.Ftruncate(fd, 3), unix.Close(fd))
		}
	})
	must(t, err)
	if got := read(t, m.dir+"/f"); got != "\x00\x00\x00" {
		t.Errorf("the file has %q, want three zeros", got)
	}
}

// A hiddenFile is a new file that a hidden thread has opened.
type hiddenFile struct {
	*testMount
	run func(func())
	fd  int
}

func newHiddenFile(t *testing.T, flags int) *hiddenFile {
	h := &hiddenFile{testMount: mount(t), run: testenv.Hidden(t)}
	var err error
	h.run(func() { h.fd, err = unix.Open(h.dir+"/f", flags|unix.O_CREAT|unix.O_CLOEXEC, 0o644) })
	must(t, err)
	t.Cleanup(func() { unix.Close(h.fd) })
	return h
}

func (h *hiddenFile) write(length int) (err error) {
	h.run(func() { _, err = unix.Write(h.fd, make([]byte, length)) })
	return err
}

// truncate fails the test unless one call of ftruncate(2) takes effect.
func (h *hiddenFile) truncate(t *testing.T, size int) {
	t.Helper()
	var err error
	h.run(func() { err = unix.Ftruncate(h.fd, int64(size)) })
	must(t, err)
	if got := len(h.store.Text(h.store.InoAt(t, "f"))); got != size {
		t.Fatalf("the file has %d bytes, want %d", got, size)
	}
}

// A journal cuts off the record whose last write has failed.
//
// The revalidation queues for the inode's lock behind that write. But the kernel lets a running thread take
// a free lock ahead of one that it has just woken, so a truncation that follows at once may get EINTR.
func TestHiddenProgramCutsFailedRecord(t *testing.T) {
	const block = 512
	for _, flags := range []int{unix.O_APPEND, unix.O_DIRECT} {
		h := newHiddenFile(t, unix.O_WRONLY|unix.O_DSYNC|flags)
		for range 5 {
			must(t, h.write(block))
		}
		h.store.FailWrites(errs.NoSpace)
		n := h.f.nodes.findLive(h.store.InoAt(t, "f"))
		wantErrno(t, "write", h.write(block), unix.ENOSPC)
		eventually(t, "the revalidation ends", func() bool { return !h.f.cache.Probe().IsRevalidating(&n.cached) })
		h.truncate(t, 4*block)
	}
}

// Another program's O_TRUNC does not make a hidden truncation fail.
func TestHiddenTruncationAfterRewrite(t *testing.T) {
	h := newHiddenFile(t, unix.O_RDWR)
	must(t, errors.Join(h.write(1000), unix.Fsync(h.fd)))
	write(t, h.dir+"/f", "abc")
	h.truncate(t, 500)
}

// U19: a live upgrade does not make a hidden truncation fail.
func TestHiddenTruncationAfterUpgrade(t *testing.T) {
	h := newHiddenFile(t, unix.O_RDWR)
	for i := range 5 {
		h.upgrade(t)
		h.truncate(t, (i+1)*pageSize)
	}
}
