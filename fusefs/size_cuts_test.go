package fusefs

import (
	"bytes"
	"os"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Linux 7.3 was seen to zero the page of a write in flight when it heard that the file had shrunk. The
// mount must not store those zeros.
func TestWriteAcrossRemoteCut(t *testing.T) {
	m := mount(t)
	m.sh(t, "echo >f")
	m.openFile(t, "f", os.O_RDONLY)
	h := &handle{n: m.f.nodes.findLive(m.store.inoAt(t, "f")), flags: unix.O_WRONLY}
	fh := m.f.handles.add(h)
	defer m.f.handles.remove(fh)
	page := os.Getpagesize()
	h.n.mutableFile().remote.missed.Add(1)
	m.f.pages.beforeAttrReply(t.Context(), h.n, &fuse.Attr{Size: uint64(page + 100)}, false)

	whole := bytes.Repeat([]byte{1}, 3*page)
	zeroed := bytes.Clone(whole)
	clear(zeroed[page+100 : 2*page])
	for _, c := range []struct {
		off, want int
		data      []byte
	}{{0, 3 * page, whole}, {0, page + 100, zeroed}, {page + 100, 2*page - 100, zeroed[page+100:]}} {
		in := fuse.WriteIn{Fh: fh, Offset: uint64(c.off), Size: uint32(len(c.data))}
		if n, status := m.f.Write(nil, &in, c.data); int(n) != c.want || !status.Ok() {
			t.Errorf("a write at %d returns %d, %v; want %d", c.off, n, status, c.want)
		}
	}
}
