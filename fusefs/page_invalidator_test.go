package fusefs

import (
	"bytes"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// listener is a kernel that is told of one file.
type listener struct {
	t     *testing.T
	g     *pageInvalidator
	n     *node
	tells int
	size  int64    // that it knows
	order []string // of what it was told
}

func newListener(w *wire, ino ids.Ino) *listener {
	l := &listener{t: w.t.(*testing.T), g: w.f.pages, n: w.f.nodes.ref(nodeKey{ino: ino})}
	l.g.notifyInvalidate = func(told ids.Ino, _ int64) error {
		if l.tells++; told != ino {
			l.t.Errorf("U2: told of inode %d", told)
		}
		l.order = append(l.order, "forget")
		return nil
	}
	l.g.extendSize = func(_ ids.Ino, size int64) error {
		l.size = max(l.size, size)
		l.order = append(l.order, "lengthen")
		return nil
	}
	return l
}

// asks is a question for attributes, and says how often the kernel was told to forget.
func (l *listener) asks(size uint64, reads bool) (tells int) {
	l.tells = 0
	l.g.beforeAttrReply(&caller{mount: l.g.ctx}, l.n, &fuse.Attr{Size: size}, reads)
	return l.tells
}

// due has the forgetter tell of what is due at a time.
func (l *listener) due(when time.Time) (tells int) {
	due, next := l.g.due(when)
	if l.g.count.Load() > 0 && len(due) == 0 && next <= 0 {
		l.t.Error("U2: nobody looks again")
	}
	l.tells = 0
	for range due {
		l.g.invalidateIfStale(l.t.Context(), l.n)
	}
	return l.tells
}

// U2: the kernel is told to forget a file's pages some time after another node changed it, unless somebody has asked before.
func TestForgetter(t *testing.T) {
	l := newListener(newWire(t), 9)
	later := time.Now().Add(time.Hour)
	l.g.markStale(8) // the kernel does not know it
	l.g.markStale(9)
	if l.due(time.Now()) != 0 {
		t.Error("U2: told at once")
	}
	l.g.markStale(9)
	if l.due(later) != 1 || l.due(later) != 0 {
		t.Error("U2: not told once")
	}
	l.g.markStale(9)
	l.asks(0, true)
	if l.due(later) != 0 || l.g.count.Load() > 0 {
		t.Error("U2: told of what the kernel was told")
	}
}

// U2: who asks first after another node has changed a file gets the answer after the kernel was told to forget the pages,
// whatever it was told before; a reader of requests does not tell, and leaves it to others.
func TestForgetterInsists(t *testing.T) {
	l := newListener(newWire(t), 9)
	if l.asks(0, true) != 0 {
		t.Error("U2: told of nothing")
	}
	l.g.markStale(9)
	if l.asks(0, false) != 0 {
		t.Error("U2: told by who does not read")
	}
	l.g.isDetached = func(uint64) bool { return false }
	if l.asks(0, true) != 0 {
		t.Error("U2: told by a reader of requests")
	}
	l.g.isDetached = func(uint64) bool { return true }
	if l.asks(0, true) != 1 || l.asks(0, true) != 0 {
		t.Error("U2: not told once")
	}
	l.g.markStale(9)
	tell := l.g.notifyInvalidate
	l.g.notifyInvalidate = func(ino ids.Ino, from int64) error { l.g.markStale(9); return tell(ino, from) }
	l.asks(0, true)
	if l.g.notifyInvalidate = tell; l.asks(0, true) != 1 {
		t.Error("U2: a change that came while the kernel was told was forgotten")
	}
}

// U2: the kernel is told of a change that comes while it is told of the one before, though nobody asks.
func TestForgetterIsNotDone(t *testing.T) {
	w := newWire(t)
	g := w.f.pages
	w.f.nodes.ref(nodeKey{ino: 9})
	var tells atomic.Int32
	g.notifyInvalidate = func(ids.Ino, int64) error {
		if tells.Add(1) == 1 {
			g.markStale(9)
		}
		return nil
	}
	go g.run(t.Context())
	g.markStale(9)
	eventually(t, "the kernel is told again", func() bool { return tells.Load() == 2 && g.count.Load() == 0 })
}

// U2: the kernel learns that a file has become longer, also when it was told of less meanwhile; what it is shown for that does
// not stay if something was written here at the same time.
func TestForgetterTellsLength(t *testing.T) {
	w := newWire(t)
	l := newListener(w, 9)
	sub := w.store.DataShard(9)
	grow := func(text string) {
		w.store.as(fakeOther, sub, objects.Append{Ino: 9}.Encode(), []byte(text))
		l.g.markStale(9)
		l.order = nil
		l.asks(0, true)
	}
	grow("0123456789")
	if l.size != 10 {
		t.Errorf("U2: the kernel knows of %d bytes, want 10", l.size)
	}
	l.size = 0
	l.n.kernel.minSize.Store(10)
	l.g.markStale(9)
	l.asks(10, true)
	if l.size != 0 {
		t.Error("U2: the kernel was told of a length that it knows")
	}
	l.asks(7, false) // an old answer, which it may believe
	l.g.markStale(9)
	l.asks(10, true)
	if l.size != 10 {
		t.Errorf("U2: the kernel knows of 7 bytes or %d, want 10", l.size)
	}
	grow("more")
	if got := l.order; len(got) != 2 || got[0] != "forget" || got[1] != "lengthen" {
		t.Errorf("U2: the kernel was told to %v", got)
	}
}

// U2: the kernel learns of a length, and its pages stay as they are: a write may be on its way from there.
func TestLengthenLeavesPages(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	_, err := f.WriteString("0123456789")
	must(t, err)
	// This process serves the mount: a page fault here could wait for itself, a system call does not.
	page, err := unix.Mmap(int(f.Fd()), 0, 4096, unix.PROT_READ, unix.MAP_SHARED|unix.MAP_POPULATE)
	must(t, err)
	defer unix.Munmap(page)
	if string(page[:10]) != "0123456789" {
		t.Fatalf("the page has %q", page[:10])
	}
	for _, size := range []int64{8, 10, 4000} {
		must(t, m.f.pages.extendSize(ids.Ino(stat0(t, f)), size))
		var st unix.Statx_t
		must(t, unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &st))
		if want := uint64(max(size, 10)); st.Size != want {
			t.Errorf("U2: the kernel knows of %d bytes, want %d", st.Size, want)
		}
		if string(page[:10]) != "0123456789" || !bytes.Equal(page[10:], make([]byte, 4086)) {
			t.Errorf("U2: of length %d, the page became %q", size, page)
		}
	}
}

// U2: by the answer to chmod the kernel may take a file to be shorter than it was told before.
func TestSetAttrTellsLength(t *testing.T) {
	w := newWire(t)
	made, err := namespace.DecodeCreateResult(w.store.must(ids.Namespace, namespace.Create{Parent: 1, Name: "f", Mode: 0o100644}.Encode()).Body)
	must(t, err)
	w.store.must(w.store.DataShard(made.Ino), objects.Write{Ino: made.Ino}.Encode(), []byte("text"))
	n := w.f.nodes.ref(nodeKey{ino: made.Ino})
	n.kernel.minSize.Store(10)
	in := fuse.SetAttrIn{SetAttrInCommon: fuse.SetAttrInCommon{InHeader: fuse.InHeader{NodeId: uint64(n.id)}, Valid: fuse.FATTR_MODE, Mode: 0o600}}
	var out fuse.AttrOut
	if status := w.f.SetAttr(nil, &in, &out); status != fuse.OK || out.Size != 4 {
		t.Fatalf("chmod: %v, of %d bytes", status, out.Size)
	}
	if got := n.kernel.minSize.Load(); got != 4 {
		t.Errorf("U2: the kernel is taken to know of %d bytes, it may know of 4", got)
	}
}
