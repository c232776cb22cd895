package fusefs

import (
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
)

// U17: small writes are coalesced while an earlier one is in flight, and later operations do not
// overtake them.
func TestSmallWritesAreCoalesced(t *testing.T) {
	for _, flags := range []int{os.O_RDWR, os.O_RDWR | os.O_APPEND} {
		m := mount(t)
		f, other := m.openFile(t, "f", flags), m.openFile(t, "other", os.O_RDWR)
		op := "Write"
		if flags&os.O_APPEND != 0 {
			op = "Append"
		}
		var text string
		write := func(s string) {
			t.Helper()
			text += s
			if _, err := f.WriteString(s); err != nil {
				t.Fatal(err)
			}
		}
		for _, file := range []*os.File{f, other} { // get the one-time privilege check out of the way
			if _, err := file.WriteString("first\n"); err != nil {
				t.Fatal(err)
			}
			m.awaitWrites(t, file)
		}
		text = "first\n"
		m.store.Hold(true)
		defer m.store.Hold(false)
		for i := range 10 {
			write(fmt.Sprintf("line %d\n", i))
		}
		if got := m.store.QueuedWrites(); got != op+"(7)" {
			t.Errorf("submitted after ten writes: %s, want only the first", got)
		}
		if _, err := other.WriteString("later"); err != nil {
			t.Fatal(err)
		}
		want := op + "(7) " + op + "(63) Write(5)"
		if got := m.store.QueuedWrites(); got != want {
			t.Errorf("U17: submitted: %s\nwant %s", got, want)
		}
		write(strings.Repeat("large", maxCoalescedWrite))
		write("small")
		write("er")
		if got := m.store.QueuedWrites(); len(got) <= len(want) || m.f.coalescer.batch.Load() == nil {
			t.Errorf("want the large write submitted and the small ones buffered, got %s", got)
		}
		m.store.Hold(false)
		eventually(t, "the batch is flushed in the background", func() bool { return m.f.coalescer.batch.Load() == nil })
		if b, err := os.ReadFile(f.Name()); err != nil || string(b) != text {
			t.Errorf("U7: the file has %d bytes, want %d, %v", len(b), len(text), err)
		}
	}
}

// Writes at scattered offsets are coalesced into one WriteMany.
func TestScatteredWritesAreCoalesced(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	want := make([]byte, 5000)
	put := func(off int, s string) {
		t.Helper()
		copy(want[off:], s)
		if _, err := f.WriteAt([]byte(s), int64(off)); err != nil {
			t.Fatal(err)
		}
	}
	put(4999, "e")
	m.awaitWrites(t, f)
	m.store.Hold(true)
	defer m.store.Hold(false)
	put(0, "first")
	for i := range maxBatchParts + 1 {
		put(i*7919%4999, "x")
		put(i*7919%4999+1, "y")
	}
	if got := m.store.QueuedWrites(); got != fmt.Sprintf("Write(5) WriteMany(%d)", 2*maxBatchParts) {
		t.Errorf("submitted: %s", got)
	}
	m.store.Hold(false)
	if b, err := os.ReadFile(f.Name()); err != nil || string(b) != string(want) {
		t.Errorf("wrong contents (err = %v)", err)
	}
}

// U7: buffered writes are submitted at unmount even if the file is still open.
func TestUnmountFlushesBatch(t *testing.T) {
	for name, end := range map[string]func(m *testMount){
		"detached": func(m *testMount) { must(t, m.Unmount(true)) },
		"aborted": func(m *testMount) {
			must(t, unix.Unmount(m.dir, unix.MNT_FORCE|unix.MNT_DETACH))
			_ = m.Wait()
		},
	} {
		m := mount(t)
		f := m.openFile(t, "f", os.O_RDWR)
		_, _ = f.WriteString("first")
		m.awaitWrites(t, f)
		m.store.Hold(true)
		for range 3 {
			_, err := f.WriteString("x")
			must(t, err)
		}
		end(m)
		if got := m.store.QueuedWrites(); got != "Write(1) Write(2)" {
			t.Errorf("U7: %s: submitted: %s", name, got)
		}
		m.store.Hold(false)
		f.Close()
	}
}

// U7: buffered writes succeed even if the disk fills up before they are flushed. New writes fail
// immediately.
func TestBatchSurvivesFullDisk(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	m.store.Hold(true)
	defer m.store.Hold(false)
	for range 3 {
		_, err := f.WriteString("taken")
		must(t, err)
	}
	m.store.DiskFull.Store(true)
	_, err := f.WriteString("refused")
	wantErrno(t, "a write to a full disk", err, syscall.ENOSPC)
	m.store.Hold(false)
	wantErrno(t, "U7: fsync", f.Sync(), 0)
	if b, err := os.ReadFile(f.Name()); string(b) != "takentakentaken" {
		t.Errorf("U7: contents = %q, %v", b, err)
	}
}

// U7: close and fsync flush buffered writes.
func TestCloseAndFsyncFlushBatch(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	_, _ = f.WriteString("first")
	m.awaitWrites(t, f)
	for _, c := range []struct {
		name string
		ask  func()
	}{
		{"fsync", func() { _ = f.Sync() }},
		{"close", func() { _ = unix.Close(dup(t, f)) }}, // last, because its delayed report flushes any batch
	} {
		m.store.Hold(true)
		defer m.store.Hold(false)
		for range 3 {
			if _, err := f.WriteString("x"); err != nil {
				t.Fatal(err)
			}
		}
		if m.f.coalescer.batch.Load() == nil {
			t.Error("no write was buffered")
		}
		asked := inBackground(c.ask)
		eventually(t, c.name+" flushes the batch", func() bool { return m.store.QueuedWrites() == "Write(1) Write(2)" })
		m.store.Hold(false)
		<-asked
		m.awaitWrites(t, f)
	}
}

// HI1: a run of writes starts with the first write that is submitted successfully.
func TestRunStartsAtFirstSubmittedWrite(t *testing.T) {
	for _, size := range []int{1, 2 * maxCoalescedWrite} {
		w := newWire(t)
		fh, data := w.openNew("f"), make([]byte, size)
		write := func() fuse.Status {
			in := binary.NativeEndian.AppendUint64(nil, fh)
			in = binary.NativeEndian.AppendUint32(append(in, make([]byte, 8)...), uint32(size))
			if w.f.tryWrite(append(request(opWrite, 1, append(in, make([]byte, writeInSize-len(in))...)), data...)) {
				return fuse.OK
			}
			_, status := w.f.Write(nil, &fuse.WriteIn{Fh: fh, Size: uint32(size)}, data)
			return status
		}
		w.store.NoQuorum.Store(true)
		if write() == fuse.OK {
			t.Error("write succeeded without quorum")
		}
		w.store.NoQuorum.Store(false)
		w.store.Hold(true)
		if status := write(); status != fuse.OK {
			t.Fatal(status)
		}
		w.store.Mu.Lock()
		if !contents.Begins(w.store.Queue[0].Op) {
			t.Errorf("HI1: the first submitted write (%d bytes) does not start a run", size)
		}
		w.store.Mu.Unlock()
	}
}

// A write within the batch's last range replaces those bytes instead of adding to the batch.
func TestOverwritesAreCoalescedInPlace(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	put := func(off int64, s string) {
		t.Helper()
		_, err := f.WriteAt([]byte(s), off)
		must(t, err)
	}
	put(0, "....................")
	m.awaitWrites(t, f)
	m.store.Hold(true)
	defer m.store.Hold(false)
	put(0, "a")
	put(2, "bb")
	put(10, "cccccc")
	put(10, "dddddd")
	put(12, "ee")
	put(15, "ff") // reaches beyond the range
	put(2, "g")   // within an earlier range
	must(t, m.f.coalescer.flush(t.Context()))
	if got, want := m.store.QueuedWrites(), "Write(1) WriteMany(11)"; got != want {
		t.Errorf("submitted %s, want %s", got, want)
	}
	m.store.Hold(false)
	if got, want := read(t, f.Name()), "a.gb......ddeedff..."; got != want {
		t.Errorf("the file has %q, want %q", got, want)
	}
}
