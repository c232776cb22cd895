package fusefs

import (
	"os"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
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

// truncateHidden sends the SETATTR of a rollback or of ftruncate(2), from a thread that the mount cannot see.
func (g *grownFile) truncateHidden(size uint64) fuse.Status {
	var in fuse.SetAttrIn
	in.NodeId = uint64(g.n.id)
	in.Valid = fuse.FATTR_SIZE | fuse.FATTR_FH | fuse.FATTR_LOCKOWNER
	in.Fh = g.fh
	in.Size = size
	return g.f.SetAttr(nil, &in, new(fuse.AttrOut))
}

// U40: a direct write that fails leaves the file alone, whether or not the mount has seen the write.
func TestFailedWriteTruncatesNothing(t *testing.T) {
	for name, protection := range map[string]int{"refused": unix.PROT_READ, "bad address": unix.PROT_NONE} {
		t.Run(name, func(t *testing.T) {
			g := newGrownFile(t, 0)
			_, err := unix.FcntlInt(g.file.Fd(), unix.F_SETFL, unix.O_DIRECT)
			must(t, err)
			page, err := unix.Mmap(-1, 0, pageSize, protection, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
			must(t, err)
			defer unix.Munmap(page)
			g.store.FillDisk()
			if _, err := unix.Pwrite(int(g.file.Fd()), page, 1<<20); err != unix.ENOSPC && err != unix.EFAULT {
				t.Fatalf("the write returns %v", err)
			}
			g.want(t, "old+new")
		})
	}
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

// A hidden truncation that cannot be a rollback takes effect at once.
func TestHiddenTruncationWithoutDoubt(t *testing.T) {
	for _, tt := range []struct {
		flags int
		want  string
	}{{0, "old"}, {os.O_APPEND, "ol"}, {os.O_APPEND, "old+n"}} {
		g := newGrownFile(t, tt.flags)
		if status := g.truncateHidden(uint64(len(tt.want))); !status.Ok() {
			t.Errorf("flags %#x, size %d: %v", tt.flags, len(tt.want), status)
		}
		g.want(t, tt.want)
	}
}
