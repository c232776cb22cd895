package fusefs

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/ids"
	"dfs/internal/objects"
)

// U2: SEEK_END sees a remote truncate immediately.
func TestSeekEndAfterRemoteTruncate(t *testing.T) {
	m := mount(t)
	eventually(t, "the size revalidator starts", func() bool { return m.f.pages.revalidator.thread.Load() != 0 })
	f := m.openFile(t, "f", os.O_RDWR)
	ino := ids.Ino(cachedIno(t, f))
	for i := range int64(100) {
		for _, size := range []int64{10_000, i} {
			m.store.mustFrom(fakeOther, m.store.DataShard(ino), objects.Truncate{Ino: ino, Size: size}.Encode())
			if end, err := f.Seek(0, io.SeekEnd); end != size {
				t.Fatalf("U2: the file ends at %d, want %d, %v", end, size, err)
			}
		}
	}
}

// U2: a read that races with a remote truncate and rewrite may be short, but never returns zeros.
func TestReadDuringRemoteRewrite(t *testing.T) {
	m := mount(t)
	eventually(t, "the size revalidator starts", func() bool { return m.f.pages.revalidator.thread.Load() != 0 })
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
				m.store.mustFrom(fakeOther, sub, objects.Truncate{Ino: ino}.Encode())
				m.store.mustFrom(fakeOther, sub, objects.Write{Ino: ino}.Encode(), text)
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

// U2: a truncation that follows the revalidator's reply leaves the kernel's size stale, and a read gets
// the state that has the larger of the sizes which the kernel may hold.
func TestTruncateDuringRevalidation(t *testing.T) {
	w := newWire(t)
	p, n, sub := w.f.pages, w.f.nodes.ref(nodeKey{ino: 7}), w.store.DataShard(7)
	p.revalidator.thread.Store(1)
	emptied := w.store.mustFrom(fakeOther, sub, objects.Truncate{Ino: 7}.Encode()).Timestamp
	written := w.store.mustFrom(fakeOther, sub, objects.Write{Ino: 7}.Encode(), []byte("written")).Timestamp
	again := w.store.mustFrom(fakeOther, sub, objects.Truncate{Ino: 7}.Encode()).Timestamp
	c := &n.mutableFile().remote
	c.sizeKnownAt.Store(int64(emptied))
	c.last.Store(int64(again))
	c.lastTruncate.Store(int64(again))

	reply, ctime := fuse.Attr{Size: 7}, written.Time()
	reply.SetTimes(nil, nil, &ctime)
	p.beforeAttrReply(&caller{mount: p.ctx, thread: 1}, n, &reply, true)
	if got := c.revalidatedAt.Load(); got != int64(written) {
		t.Errorf("U2: the kernel counts as having the size at %d, want %d", got, written)
	}
	if a, _ := objects.Stat(p.preTruncateState(n), 7); a.Size != 7 {
		t.Errorf("U2: a read sees %d bytes, but the kernel may have the size 7", a.Size)
	}
}

// U2: after a remote truncate, an append under a lock leaves the file offset at the new end.
func TestAppendAfterRemoteTruncate(t *testing.T) {
	m := mount(t)
	eventually(t, "the size revalidator starts", func() bool { return m.f.pages.revalidator.thread.Load() != 0 })
	f := m.openFile(t, "f", os.O_RDWR|os.O_APPEND)
	ino := ids.Ino(cachedIno(t, f))
	for i := range int64(20) {
		for _, size := range []int64{10_000, i} {
			m.store.mustFrom(fakeOther, m.store.DataShard(ino), objects.Truncate{Ino: ino, Size: size}.Encode())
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
	eventually(t, "the size revalidator starts", func() bool { return m.f.pages.revalidator.thread.Load() != 0 })
	all := fmt.Sprintf("/proc/self/task/%d/fd", m.f.pages.revalidator.thread.Load())
	fds, err := os.ReadDir(all)
	must(t, err)
	for _, fd := range fds {
		if link, _ := os.Readlink(all + "/" + fd.Name()); fd.Name() > "2" &&
			!strings.HasPrefix(link, "anon_inode:[event") {
			t.Errorf("the thread has %s open", link)
		}
	}
}

// U2, U19: while the revalidator is stopped, as during a pause, the cached size stays marked stale.
func TestSizeStaysStaleWithoutRevalidator(t *testing.T) {
	w := newWire(t)
	n := w.f.nodes.ref(nodeKey{ino: 7})
	n.mutableFile().remote.lastTruncate.Store(1)
	w.f.pages.revalidateSize(t.Context(), n)
	if !w.f.pages.isStale(n) {
		t.Error("U19: size considered fresh without revalidation")
	}
}
