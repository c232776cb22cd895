package fusefs

import (
	"bytes"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// fakeKernel records the page cache notifications for one file.
type fakeKernel struct {
	t             *testing.T
	pages         *pageInvalidator
	n             *node
	invalidations int
	size          int64    // largest size notified
	order         []string // notifications in order of arrival
}

func newFakeKernel(w *wire, ino ids.Ino) *fakeKernel {
	l := &fakeKernel{t: w.t.(*testing.T), pages: w.f.pages, n: w.f.nodes.ref(nodeKey{ino: ino})}
	l.pages.notifyInvalidate = func(got ids.Ino, _ int64) error {
		l.invalidations++
		if got != ino {
			l.t.Errorf("U2: invalidated the wrong inode %d", got)
		}
		l.order = append(l.order, "forget")
		return nil
	}
	l.pages.extendSize = func(_ ids.Ino, size int64) error {
		l.size = max(l.size, size)
		l.order = append(l.order, "lengthen")
		return nil
	}
	return l
}

// getattr simulates a GETATTR reply and returns the number of invalidations that it triggered.
func (l *fakeKernel) getattr(size uint64, reads bool) (invalidations int) {
	l.invalidations = 0
	l.pages.beforeAttrReply(new(vfs.Callers).New(l.pages.ctx, nil, vfs.Origin{}), l.n, &fuse.Attr{Size: size}, reads)
	return l.invalidations
}

// runDue runs the background invalidations that are due at when, and returns their number.
func (l *fakeKernel) runDue(when time.Time) (invalidations int) {
	due, next := l.pages.due(when)
	if l.pages.count.Load() > 0 && len(due) == 0 && next <= 0 {
		l.t.Error("U2: stale files remain, but no invalidation is scheduled")
	}
	l.invalidations = 0
	for range due {
		l.pages.invalidateIfStale(l.t.Context(), l.n)
	}
	return l.invalidations
}

// U2: a remote change invalidates the page cache after a delay, unless a GETATTR has done so first.
func TestDelayedInvalidation(t *testing.T) {
	l := newFakeKernel(newWire(t), 9)
	start := time.Now()
	later := start.Add(time.Hour)
	l.pages.markStale(8) // unknown to the kernel
	l.pages.markStale(9)
	if l.runDue(start) != 0 {
		t.Error("U2: invalidated without delay")
	}
	l.pages.markStale(9)
	if l.runDue(later) != 1 || l.runDue(later) != 0 {
		t.Error("U2: want exactly one invalidation")
	}
	l.pages.markStale(9)
	l.getattr(0, true)
	if l.runDue(later) != 0 || l.pages.count.Load() > 0 {
		t.Error("U2: invalidation still pending after GETATTR")
	}
}

// U2: the first GETATTR for a read after a remote change invalidates the page cache before it
// replies. A request served inline must not block, so it leaves the invalidation pending.
func TestGetattrInvalidatesPages(t *testing.T) {
	l := newFakeKernel(newWire(t), 9)
	if l.getattr(0, true) != 0 {
		t.Error("U2: invalidated an unchanged file")
	}
	l.pages.markStale(9)
	if l.getattr(0, false) != 0 {
		t.Error("U2: invalidated for a caller that is not reading")
	}
	l.pages.isDetached = func(uint64) bool { return false }
	if l.getattr(0, true) != 0 {
		t.Error("U2: invalidated from an inline request")
	}
	l.pages.isDetached = func(uint64) bool { return true }
	if l.getattr(0, true) != 1 || l.getattr(0, true) != 0 {
		t.Error("U2: want exactly one invalidation")
	}
	l.pages.markStale(9)
	invalidate := l.pages.notifyInvalidate
	l.pages.notifyInvalidate = func(ino ids.Ino, from int64) error {
		l.pages.markStale(9)
		return invalidate(ino, from)
	}
	l.getattr(0, true)
	l.pages.notifyInvalidate = invalidate
	if l.getattr(0, true) != 1 {
		t.Error("U2: lost a change that arrived during an invalidation")
	}
}

// U2: a change that arrives during a background invalidation triggers another one.
func TestChangeDuringInvalidation(t *testing.T) {
	w := newWire(t)
	g := w.f.pages
	w.f.nodes.ref(nodeKey{ino: 9})
	var invalidations atomic.Int32
	g.notifyInvalidate = func(ids.Ino, int64) error {
		if invalidations.Add(1) == 1 {
			g.markStale(9)
		}
		return nil
	}
	go g.run(t.Context())
	g.markStale(9)
	eventually(t, "the second invalidation completes", func() bool {
		return invalidations.Load() == 2 && g.count.Load() == 0
	})
}

// U2: the kernel is notified when a file grows, including after a stale reply may have lowered its
// cached size. Pages are invalidated before the size is extended.
func TestInvalidationExtendsSize(t *testing.T) {
	w := newWire(t)
	l := newFakeKernel(w, 9)
	sub := w.store.DataShard(9)
	grow := func(text string) {
		w.store.MustFrom(vfstest.Other, sub, contents.Append{Ino: 9}.Encode(), []byte(text))
		l.pages.markStale(9)
		l.order = nil
		l.getattr(0, true)
	}
	grow("0123456789")
	if l.size != 10 {
		t.Errorf("U2: notified size = %d, want 10", l.size)
	}
	l.size = 0
	l.n.kernel.minSize.Store(10)
	l.pages.markStale(9)
	l.getattr(10, true)
	if l.size != 0 {
		t.Error("U2: redundant size notification")
	}
	l.getattr(7, false) // a stale reply, which the kernel may accept
	l.pages.markStale(9)
	l.getattr(10, true)
	if l.size != 10 {
		t.Errorf("U2: notified size after a stale reply = %d, want 10", l.size)
	}
	grow("more")
	if got := l.order; len(got) != 2 || got[0] != "forget" || got[1] != "lengthen" {
		t.Errorf("U2: notifications = %v", got)
	}
}

// U2: a page that the kernel reads just after an invalidation ends where the file then does. A size that
// includes a later append would make the kernel return zeros for it.
func TestSizeNeverExceedsPages(t *testing.T) {
	w := newWire(t)
	l := newFakeKernel(w, 9)
	grow := func(text string) {
		w.store.MustFrom(vfstest.Other, w.store.DataShard(9), contents.Append{Ino: 9}.Encode(), []byte(text))
	}
	grow("read")
	l.pages.markStale(9)
	l.pages.notifyInvalidate = func(ids.Ino, int64) error { grow(" and unread"); return nil }
	if l.getattr(0, true); l.size != 4 {
		t.Errorf("U2: notified size = %d, want 4", l.size)
	}
}

// U2: extending the kernel's cached size leaves its pages intact, because they may hold a write in
// flight.
func TestExtendSizePreservesPages(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	_, err := f.WriteString("0123456789")
	must(t, err)
	// Populate the mapping now. This process serves the mount, so a page fault could deadlock.
	page, err := unix.Mmap(int(f.Fd()), 0, 4096, unix.PROT_READ, unix.MAP_SHARED|unix.MAP_POPULATE)
	must(t, err)
	defer unix.Munmap(page)
	if string(page[:10]) != "0123456789" {
		t.Fatalf("page contains %q", page[:10])
	}
	for _, size := range []int64{8, 10, 4000} {
		must(t, m.f.pages.extendSize(ids.Ino(cachedIno(t, f)), size))
		var st unix.Statx_t
		must(t, unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &st))
		if want := uint64(max(size, 10)); st.Size != want {
			t.Errorf("U2: cached size = %d, want %d", st.Size, want)
		}
		if string(page[:10]) != "0123456789" || !bytes.Equal(page[10:], make([]byte, 4086)) {
			t.Errorf("U2: extending to %d changed the page to %q", size, page)
		}
	}
}

// fileWith creates the file f in the store, with the given contents.
func (w *wire) fileWith(text string) namespace.CreateResult {
	made, err := namespace.DecodeCreateResult(w.store.Must(ids.Namespace,
		namespace.Create{Parent: 1, Name: "f", Mode: 0o100644}.Encode()).Body)
	must(w.t, err)
	w.store.Must(w.store.DataShard(made.Ino), contents.Write{Ino: made.Ino}.Encode(), []byte(text))
	return made
}

// U2: a local truncation that overlaps an extension leaves the kernel with the smaller size.
func TestTruncationDuringExtension(t *testing.T) {
	w := newWire(t)
	made := w.fileWith("text")
	k := newFakeKernel(w, made.Ino)
	k.pages.extendSize = func(ids.Ino, int64) error {
		k.n.kernel.lowerSize(1)
		return nil
	}
	if k.pages.invalidateNow(t.Context(), k.n); k.n.kernel.minSize.Load() != 1 {
		t.Errorf("the mount believes that the kernel has a size of %d", k.n.kernel.minSize.Load())
	}
}

// U2: a SETATTR reply can lower the kernel's cached size, and the mount must track that.
func TestSetAttrLowersCachedSize(t *testing.T) {
	w := newWire(t)
	made := w.fileWith("text")
	n := w.f.nodes.ref(nodeKey{ino: made.Ino})
	n.kernel.minSize.Store(10)
	in := fuse.SetAttrIn{
		SetAttrInCommon: fuse.SetAttrInCommon{
			InHeader: fuse.InHeader{NodeId: uint64(n.id)}, Valid: fuse.FATTR_MODE, Mode: 0o600,
		},
	}
	var out fuse.AttrOut
	if status := w.f.SetAttr(nil, &in, &out); status != fuse.OK || out.Size != 4 {
		t.Fatalf("chmod: %v, size %d", status, out.Size)
	}
	if got := n.kernel.minSize.Load(); got != 4 {
		t.Errorf("U2: tracked kernel size = %d, want 4", got)
	}
}
