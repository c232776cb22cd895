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

	"dfs/internal/objects"
)

// written returns the writes that wait for the engine, a word each.
func (s *fake) written() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var words []string
	for _, c := range s.queue {
		if op, err := objects.Decode(c.op); err == nil && len(c.data) > 0 {
			words = append(words, fmt.Sprintf("%s(%d)", strings.TrimPrefix(fmt.Sprintf("%T", op), "objects."), len(c.data)))
		}
	}
	return strings.Join(words, " ")
}

// U17: small writes that follow each other are one operation while the first is under way, and what is asked for afterwards comes after them.
func TestSmallWritesAreGathered(t *testing.T) {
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
		for _, file := range []*os.File{f, other} { // the kernel asks for privileges to be taken away, once
			if _, err := file.WriteString("first\n"); err != nil {
				t.Fatal(err)
			}
			m.settle(t, file)
		}
		text = "first\n"
		m.store.hold(true)
		defer m.store.hold(false)
		for i := range 10 {
			write(fmt.Sprintf("line %d\n", i))
		}
		if got := m.store.written(); got != op+"(7)" {
			t.Errorf("of ten writes %s are submitted", got)
		}
		if _, err := other.WriteString("later"); err != nil {
			t.Fatal(err)
		}
		want := op + "(7) " + op + "(63) Write(5)"
		if got := m.store.written(); got != want {
			t.Errorf("U17: submitted: %s\nwant %s", got, want)
		}
		write(strings.Repeat("large", maxCoalescedWrite))
		write("small")
		write("er")
		if got := m.store.written(); len(got) <= len(want) || !m.f.coalescer.hasBatch.Load() {
			t.Errorf("a large write waits, or small ones after it do not: %s", got)
		}
		m.store.hold(false)
		eventually(t, "nobody asks, and it is submitted all the same", func() bool { return !m.f.coalescer.hasBatch.Load() })
		if b, err := os.ReadFile(f.Name()); err != nil || string(b) != text {
			t.Errorf("U7: the file has %d bytes, want %d, %v", len(b), len(text), err)
		}
	}
}

// Writes to many places are one operation, too.
func TestScatteredWritesAreGathered(t *testing.T) {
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
	m.settle(t, f)
	m.store.hold(true)
	defer m.store.hold(false)
	put(0, "first")
	for i := range maxBatchParts + 1 {
		put(i*7919%4999, "x")
		put(i*7919%4999+1, "y")
	}
	if got := m.store.written(); got != fmt.Sprintf("Write(5) WriteMany(%d)", 2*maxBatchParts) {
		t.Errorf("submitted: %s", got)
	}
	m.store.hold(false)
	if b, err := os.ReadFile(f.Name()); err != nil || string(b) != string(want) {
		t.Errorf("the file has other bytes: %v", err)
	}
}

// U7: what was gathered is submitted when the mount ends, though nobody has closed the file.
func TestGatheredOutlivesMount(t *testing.T) {
	for name, end := range map[string]func(m *mounted){
		"detached": func(m *mounted) { must(t, m.Unmount(true)) },
		"aborted": func(m *mounted) {
			must(t, unix.Unmount(m.dir, unix.MNT_FORCE|unix.MNT_DETACH))
			_ = m.Wait()
		},
	} {
		m := mount(t)
		f := m.openFile(t, "f", os.O_RDWR)
		_, _ = f.WriteString("first")
		m.settle(t, f)
		m.store.hold(true)
		for range 3 {
			_, err := f.WriteString("x")
			must(t, err)
		}
		end(m)
		// The third is not gathered if it comes while run looks at the second; then both go out before the end. A lost one would be missing.
		if got := m.store.written(); got != "Write(1) Write(2)" && got != "Write(1) Write(1) Write(1)" {
			t.Errorf("U7: %s: submitted: %s", name, got)
		}
		m.store.hold(false)
		f.Close()
	}
}

// U7: what was gathered is written though the disk is full when its turn comes, and who writes then is told so at once.
func TestGatheredBeforeDiskIsFull(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	m.store.hold(true)
	defer m.store.hold(false)
	for range 3 {
		_, err := f.WriteString("taken")
		must(t, err)
	}
	m.store.full.Store(true)
	_, err := f.WriteString("refused")
	want(t, "a write to a full disk", err, syscall.ENOSPC)
	m.store.hold(false)
	want(t, "U7: fsync", f.Sync(), 0)
	if b, err := os.ReadFile(f.Name()); string(b) != "takentakentaken" {
		t.Errorf("U7: the file has %q, %v", b, err)
	}
}

// U7: who closes or syncs a file has what was gathered delivered.
func TestGatheredIsSettled(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	_, _ = f.WriteString("first")
	m.settle(t, f)
	for name, ask := range map[string]func(){
		"fsync": func() { _ = f.Sync() },
		"close": func() { _ = unix.Close(dup(t, f)) },
	} {
		m.store.hold(true)
		defer m.store.hold(false)
		for range 3 {
			if _, err := f.WriteString("x"); err != nil {
				t.Fatal(err)
			}
		}
		if !m.f.coalescer.hasBatch.Load() {
			t.Error("nothing is gathered")
		}
		asked := goes(ask)
		eventually(t, name+" submits what was gathered", func() bool { return m.store.written() == "Write(1) Write(2)" })
		m.store.hold(false)
		<-asked
		m.settle(t, f)
	}
}

// U8: a run of writes begins with the first that is submitted, not with one that could not be.
func TestRunBeginsWithWhatIsSubmitted(t *testing.T) {
	for _, size := range []int{1, 2 * maxCoalescedWrite} {
		w := newWire(t)
		fh, data := w.openWire("f"), make([]byte, size)
		write := func() fuse.Status {
			in := binary.NativeEndian.AppendUint64(nil, fh)
			in = binary.NativeEndian.AppendUint32(append(in, make([]byte, 8)...), uint32(size))
			if w.f.tryWrite(append(request(opWrite, 1, append(in, make([]byte, writeInSize-len(in))...)), data...)) {
				return fuse.OK
			}
			_, status := w.f.Write(nil, &fuse.WriteIn{Fh: fh, Size: uint32(size)}, data)
			return status
		}
		w.store.down.Store(true)
		if write() == fuse.OK {
			t.Error("a write without a majority went well")
		}
		w.store.down.Store(false)
		w.store.hold(true)
		if status := write(); status != fuse.OK {
			t.Fatal(status)
		}
		w.store.mu.Lock()
		if !objects.Begins(w.store.queue[0].op) {
			t.Errorf("U8: the first write of %d bytes that was submitted belongs to the run before", size)
		}
		w.store.mu.Unlock()
	}
}
