package fusefs

import (
	"bytes"
	"os"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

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
		must(t, m.conn.ExtendSize(cachedIno(t, f), size))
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

// U2: a SETATTR reply can lower the kernel's cached size, and the mount must track that.
func TestSetAttrLowersCachedSize(t *testing.T) {
	w := newWire(t)
	made := w.fileWith("text")
	n := w.f.nodes.ref(history.Node{Ino: made.Ino})
	n.cached.RestoreMinSize(10)
	in := fuse.SetAttrIn{
		SetAttrInCommon: fuse.SetAttrInCommon{
			InHeader: fuse.InHeader{NodeId: uint64(n.id)}, Valid: fuse.FATTR_MODE, Mode: 0o600,
		},
	}
	var out fuse.AttrOut
	if status := w.f.SetAttr(nil, &in, &out); status != fuse.OK || out.Size != 4 {
		t.Fatalf("chmod: %v, size %d", status, out.Size)
	}
	if got := n.cached.MinSize(); got != 4 {
		t.Errorf("U2: tracked kernel size = %d, want 4", got)
	}
}
