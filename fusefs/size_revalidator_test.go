package fusefs

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/ids"
	"dfs/internal/objects"
)

// U2: who seeks to the end of a file that another node has cut finds the new end at once.
func TestEndOfFileCutElsewhere(t *testing.T) {
	m := mount(t)
	eventually(t, "the measurer works", func() bool { return m.f.pages.revalidator.thread.Load() != 0 })
	f := m.openFile(t, "f", os.O_RDWR)
	ino := ids.Ino(stat0(t, f))
	for i := range int64(100) {
		for _, size := range []int64{10_000, i} {
			m.store.as(fakeOther, m.store.DataShard(ino), objects.Truncate{Ino: ino, Size: size}.Encode())
			if end, err := f.Seek(0, io.SeekEnd); end != size {
				t.Fatalf("U2: the file ends at %d, want %d, %v", end, size, err)
			}
		}
	}
}

// U2: who reads a file while another node writes it anew gets what was there, nothing yet, or what is there now, and never zeros.
func TestReadWhileRewrittenElsewhere(t *testing.T) {
	m := mount(t)
	eventually(t, "the measurer works", func() bool { return m.f.pages.revalidator.thread.Load() != 0 })
	f := m.openFile(t, "f", os.O_RDONLY|os.O_CREATE)
	ino := ids.Ino(stat0(t, f))
	sub, text := m.store.DataShard(ino), []byte("written")
	read := make(chan struct{})
	var writing sync.WaitGroup
	writing.Go(func() {
		for {
			select {
			case <-read:
				return
			default:
				m.store.as(fakeOther, sub, objects.Truncate{Ino: ino}.Encode())
				m.store.as(fakeOther, sub, objects.Write{Ino: ino}.Encode(), text)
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
			t.Fatalf("U2: the file has %q", got[:n])
		}
	}
}

// U2: who gets a lock of a file that another node has cut appends at the new end, and is told so.
func TestAppendToFileCutElsewhere(t *testing.T) {
	m := mount(t)
	eventually(t, "the measurer works", func() bool { return m.f.pages.revalidator.thread.Load() != 0 })
	f := m.openFile(t, "f", os.O_RDWR|os.O_APPEND)
	ino := ids.Ino(stat0(t, f))
	for i := range int64(20) {
		for _, size := range []int64{10_000, i} {
			m.store.as(fakeOther, m.store.DataShard(ino), objects.Truncate{Ino: ino, Size: size}.Encode())
			must(t, unix.Flock(int(f.Fd()), unix.LOCK_EX))
			_, err := f.WriteString("line\n")
			must(t, err)
			if at, err := f.Seek(0, io.SeekCurrent); at != size+5 {
				t.Fatalf("U2: after writing it is at %d, want %d, %v", at, size+5, err)
			}
			must(t, unix.Flock(int(f.Fd()), unix.LOCK_UN))
		}
	}
}

// The thread that waits for answers of this process does not keep the connection open: if it did, a process that is killed then would never end.
func TestMeasurerHasNoConnection(t *testing.T) {
	m := mount(t)
	eventually(t, "the measurer works", func() bool { return m.f.pages.revalidator.thread.Load() != 0 })
	all := fmt.Sprintf("/proc/self/task/%d/fd", m.f.pages.revalidator.thread.Load())
	fds, err := os.ReadDir(all)
	must(t, err)
	for _, fd := range fds {
		if link, _ := os.Readlink(all + "/" + fd.Name()); fd.Name() > "2" && !strings.HasPrefix(link, "anon_inode:[event") {
			t.Errorf("the thread has %s open", link)
		}
	}
}

// U2, U19: while nobody can have the kernel ask, as around a pause, it stays in doubt how long it takes a file to be.
func TestDoubtStays(t *testing.T) {
	w := newWire(t)
	n := w.f.nodes.ref(nodeKey{ino: 7})
	n.mutableFile().remote.lastTruncate.Store(1)
	w.f.pages.revalidateSize(t.Context(), n)
	if !w.f.pages.isStale(n) {
		t.Error("U19: nobody has asked, and the kernel is taken to know the length")
	}
}
