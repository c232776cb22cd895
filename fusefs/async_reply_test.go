package fusefs

import (
	"context"
	"encoding/binary"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/namespace"
)

// replies returns a loop without a kernel, and what it has answered so far: the request's number and the status.
func replies(t *testing.T) (*loop, func() (uint64, syscall.Errno)) {
	var pipe [2]int
	must(t, unix.Pipe2(pipe[:], unix.O_NONBLOCK|unix.O_CLOEXEC))
	t.Cleanup(func() { _, _ = unix.Close(pipe[0]), unix.Close(pipe[1]) })
	l := newLoop(pipe[1], nil)
	l.onKilled = func() {}
	return l, func() (uint64, syscall.Errno) {
		var b [outHeaderSize]byte
		if n, _ := unix.Read(pipe[0], b[:]); n <= 0 {
			return 0, 0
		}
		return binary.NativeEndian.Uint64(b[8:]), syscall.Errno(-int32(binary.NativeEndian.Uint32(b[4:])))
	}
}

// U6: what is answered while it is begun is over, though it turns out that it cannot be promised.
func TestPromiseIsBrokenWhileBegun(t *testing.T) {
	l, reply := replies(t)
	l.begin = func(header, []byte, replyFunc) bool {
		l.cancelAsyncReplies()
		return false
	}
	if !l.beginAsync(header{unique: 8}, nil) {
		t.Error("the request would be served again")
	}
	if unique, errno := reply(); unique != 8 || errno != unix.EINTR {
		t.Errorf("request %d was answered %v", unique, errno)
	}
	if unique, errno := reply(); unique != 0 {
		t.Errorf("U6: request %d was answered again: %v", unique, errno)
	}
	l.serving.Wait()
}

// A signal that comes while a request is begun is not lost if it cannot be promised.
func TestSignalWhileBegun(t *testing.T) {
	l, reply := replies(t)
	interrupt := binary.NativeEndian.AppendUint64(make([]byte, inHeaderSize), 8)
	l.begin = func(header, []byte, replyFunc) bool {
		if !l.interruptAsync(interrupt) {
			t.Error("the signal is for nobody")
		}
		return false
	}
	if l.beginAsync(header{unique: 8}, nil) {
		t.Error("the request was promised")
	}
	if unique, errno := reply(); unique != 8|interruptBit || errno != unix.EAGAIN {
		t.Errorf("the signal was answered %d, %v", unique, errno)
	}
	if l.interruptAsync(interrupt) {
		t.Error("it is still taken")
	}
	l.serving.Wait()
}

// openWire makes a file and opens it.
func (w *wire) openWire(name string) (fh uint64) {
	w.t.Helper()
	op := namespace.Create{Parent: ids.RootIno, Name: name, Mode: syscall.S_IFREG | 0o644}
	made, err := namespace.DecodeCreateResult(w.store.must(ids.Namespace, op.Encode()).Body)
	must(w.t, err)
	n := w.f.nodes.ref(nodeKey{ino: made.Ino})
	w.f.nodes.open(n)
	return w.f.handles.add(&handle{n: n, flags: syscall.O_RDWR})
}

// put writes back pages of a mapping.
func (w *wire) put(fh uint64) {
	w.t.Helper()
	data := make([]byte, 2*maxCoalescedWrite)
	if _, status := w.f.Write(nil, &fuse.WriteIn{Fh: fh, Size: uint32(len(data)), WriteFlags: fuse.WRITE_CACHE}, data); status != 0 {
		w.t.Error(status)
	}
}

// begun begins a request of a handle, whose answers are heard or not.
func (w *wire) begun(opcode uint32, fh uint64, heard bool) <-chan fuse.Status {
	w.t.Helper()
	answers := make(chan fuse.Status, 1)
	body := binary.NativeEndian.AppendUint64(make([]byte, inHeaderSize), fh)
	if !w.f.begin(header{opcode: opcode}, body, func(status fuse.Status, _ ...byte) bool { answers <- status; return heard }) {
		w.t.Fatalf("opcode %d has to wait", opcode)
	}
	return answers
}

// lateStore notes some things in another order than the engine has them.
type lateStore struct {
	*fake
	late atomic.Pointer[func()] // called before the next Submit returns
}

func (s *lateStore) Submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (Call, error) {
	c, err := s.fake.Submit(ctx, sub, op, data...)
	if late := s.late.Swap(nil); late != nil {
		(*late)()
	}
	return c, err
}

// SyncThen is over at once, as between two views.
func (s *lateStore) SyncThen(fn func(error)) bool {
	fn(nil)
	return true
}

// U7: close and fsync are answered when all writes are delivered, whatever the order in which they were noted, and however early the
// log was synced.
func TestPromiseWaitsForWrites(t *testing.T) {
	for _, opcode := range []uint32{opFlush, opFsync} {
		w := newWire(t)
		s := &lateStore{fake: w.store}
		w.proxy.Store = s
		fh := w.openWire("f")
		second := func() {
			must(t, w.store.drained(t.Context())) // the first is delivered, but not noted yet
			w.store.hold(true)
			w.put(fh)
		}
		s.late.Store(&second)
		w.put(fh)
		answers := w.begun(opcode, fh, true)
		if len(answers) > 0 {
			t.Errorf("U7: opcode %d was answered %v before a write was delivered", opcode, <-answers)
		}
		w.store.hold(false)
		if status := <-answers; status != 0 {
			t.Errorf("opcode %d: %v", opcode, status)
		}
	}
}

// U7: an error that a killed process would have been told is told the next one.
func TestUnheardError(t *testing.T) {
	w := newWire(t)
	fh := w.openWire("f")
	w.store.mu.Lock()
	w.store.refuse = func(ids.Subgroup, []byte) errs.Kind { return errs.NoSpace }
	w.store.mu.Unlock()
	w.put(fh)
	for i, heard := range []bool{false, true, true} {
		want := fuse.Status(unix.ENOSPC)
		if i == 2 {
			want = 0
		}
		if status := <-w.begun(opFlush, fh, heard); status != want {
			t.Errorf("U7: close %d returns %v, want %v", i, status, want)
		}
	}
}

// U15: who reads requests does not wait until a lease has run out.
func TestLeasedNameIsNotPromised(t *testing.T) {
	w := newWire(t)
	w.store.must(ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "d", Mode: syscall.S_IFDIR | 0o755}.Encode())
	l := w.f.attrLeases.dentries
	l.mu.Lock()
	l.expiry[entryKey{ids.RootIno, "d"}] = l.clock().Add(l.lifetime())
	l.mu.Unlock()
	if w.f.begin(header{opcode: opRmdir, node: 1}, append(make([]byte, inHeaderSize), "d\x00"...), func(fuse.Status, ...byte) bool { return true }) {
		t.Error("U15: a leased name is taken away by who reads requests")
	}
}

// request returns a request of root with the fixed part that follows the header, and names.
func request(opcode uint32, node uint64, fixed []byte, names ...string) []byte {
	b := make([]byte, inHeaderSize)
	binary.NativeEndian.PutUint32(b[4:], opcode)
	binary.NativeEndian.PutUint64(b[16:], node)
	b = append(b, fixed...)
	for _, name := range names {
		b = append(append(b, name...), 0)
	}
	return b
}

// creates begins a CREATE in the root, and returns the answer.
func (w *wire) creates(name string, flags uint32, heard bool) (fuse.Status, fuse.CreateOut) {
	w.t.Helper()
	var out fuse.CreateOut
	answers := make(chan fuse.Status, 1)
	in := binary.NativeEndian.AppendUint32(nil, flags)
	in = binary.NativeEndian.AppendUint32(in, syscall.S_IFREG|0o644)
	in = append(in, make([]byte, 8)...)
	if !w.f.begin(header{opcode: opCreate, node: 1}, request(opCreate, 1, in, name), func(status fuse.Status, body ...byte) bool {
		copy(bytesOf(&out), body)
		answers <- status
		return heard
	}) {
		w.t.Fatal("CREATE has to wait")
	}
	return <-answers, out
}

// U5: what was made for a process that was killed meanwhile is there, but neither open nor known to the kernel.
func TestCreatedForNobody(t *testing.T) {
	w := newWire(t)
	if status, _ := w.creates("f", syscall.O_RDWR, false); status != 0 {
		t.Fatal(status)
	}
	eventually(t, "U5: it is let go", func() bool {
		live, _ := w.f.nodes.counts()
		return live == 1 && w.f.handles.count() == 0
	})
	status, out := w.creates("f", syscall.O_RDWR, true) // begun as the first time, and answered apart
	if status != 0 || out.NodeId == 0 || out.Fh == 0 {
		t.Fatalf("opening what is there: %v, node %d, handle %d", status, out.NodeId, out.Fh)
	}
	if n := w.f.nodes.find(out.NodeId); n == nil || n.lookups != 1 || n.opens != 1 || w.f.handles.count() != 1 {
		t.Errorf("U5: the kernel has it once and open once, we have %+v and %d handles", n, w.f.handles.count())
	}
	if status, _ := w.creates("f", syscall.O_RDWR|syscall.O_EXCL, true); status != fuse.Status(unix.EEXIST) {
		t.Errorf("with O_EXCL: %v", status)
	}
	if w.f.nodes.find(out.NodeId).lookups != 1 {
		t.Error("U5: a reference for what was not made")
	}
}

// U11: the kernel finds a directory by one number where it has moved it.
func TestPromisedRename(t *testing.T) {
	w := newWire(t)
	mode := binary.NativeEndian.AppendUint64(nil, 0o755)
	_, reply := w.call(opMkdir, 1, append(mode, "a\x00"...))
	if status, _ := w.call(opRename, 1, append(binary.NativeEndian.AppendUint64(nil, 1), "a\x00b\x00"...)); status != 0 {
		t.Fatal(status)
	}
	_, found := w.call(opLookup, 1, []byte("b\x00"))
	if len(found) < 8 || string(found[:8]) != string(reply[:8]) {
		t.Errorf("U11: %x became %x", reply[:8], found)
	}
	if status, _ := w.call(opRename, 1, append(binary.NativeEndian.AppendUint64(nil, 1), "a\x00b\x00"...)); status != -int32(unix.ENOENT) {
		t.Errorf("what is not there any more is renamed: %d", status)
	}
}

// U11: to the kernel a rename whose caller was killed has failed, so it has the directory where it was.
func TestRenamedForNobody(t *testing.T) {
	w := newWire(t)
	_, reply := w.call(opMkdir, 1, append(binary.NativeEndian.AppendUint64(nil, 0o755), "a\x00"...))
	rename := request(opRename, 1, binary.NativeEndian.AppendUint64(nil, 1), "a", "b")
	answers := make(chan fuse.Status, 1)
	if !w.f.begin(header{opcode: opRename, node: 1}, rename, func(status fuse.Status, _ ...byte) bool { answers <- status; return false }) {
		t.Fatal("RENAME has to wait")
	}
	if status := <-answers; status != 0 {
		t.Fatal(status)
	}
	eventually(t, "U11: the directory is found by another number at its new place", func() bool {
		status, found := w.call(opLookup, 1, []byte("b\x00"))
		return status == 0 && string(found[:8]) != string(reply[:8])
	})
}

// Who steps the node does not wait for it: somebody else may be writing already to what was made for a process that was killed.
func TestCreatedForNobodyIsWritten(t *testing.T) {
	w := newWire(t)
	in := append(binary.NativeEndian.AppendUint64(nil, syscall.O_RDWR|(syscall.S_IFREG|0o644)<<32), make([]byte, 8)...)
	if !w.f.begin(header{opcode: opCreate, node: 1}, request(opCreate, 1, in, "f"), func(_ fuse.Status, body ...byte) bool {
		n := w.f.nodes.ref(nodeKey{ino: ids.Ino(binary.NativeEndian.Uint64(body))})
		w.store.hold(true)
		w.put(w.f.handles.add(&handle{n: n, flags: syscall.O_RDWR}))
		return false
	}) {
		t.Fatal("CREATE has to wait")
	}
	eventually(t, "the answer is given", func() bool {
		w.f.nodes.mu.Lock()
		defer w.f.nodes.mu.Unlock()
		return len(w.f.nodes.creates) == 0
	})
}

// A process that was killed does not open, and maybe empty, later what another node has made.
func TestKilledWhileOpeningFound(t *testing.T) {
	w := newWire(t)
	w.openWire("f")
	w.store.mu.Lock()
	w.store.refuse = func(ids.Subgroup, []byte) errs.Kind { // the majority is lost after the first answer
		w.store.held = true
		return errs.OK
	}
	w.store.mu.Unlock()
	in := append(binary.NativeEndian.AppendUint64(nil, syscall.O_RDWR|syscall.O_TRUNC|(syscall.S_IFREG|0o644)<<32), make([]byte, 8)...)
	create := request(opCreate, 1, in, "f")
	binary.NativeEndian.PutUint32(create[32:], 1<<30) // no thread has this number
	answers := make(chan fuse.Status, 1)
	if !w.f.begin(header{opcode: opCreate, node: 1}, create, func(status fuse.Status, _ ...byte) bool { answers <- status; return true }) {
		t.Fatal("CREATE has to wait")
	}
	eventually(t, "it gives up", func() bool { return len(answers) > 0 })
	if status := <-answers; status != fuse.Status(unix.EINTR) {
		t.Errorf("it was answered %v", status)
	}
}

// U6: who reads requests and is about to wait has somebody else read.
func TestReaderWhoPausesIsRelieved(t *testing.T) {
	l, _ := replies(t)
	p := new(readerSlot)
	l.slots, l.reading, l.idle = []*readerSlot{p}, 1, 1
	l.detachAll()
	if len(l.offer) > 0 {
		t.Error("who has no request is relieved")
	}
	p.busy.Store(8)
	l.detachAll()
	if len(l.offer) != 1 || <-l.offer != p || !l.isDetached(8) || p.busy.Load() != 0 {
		t.Error("U6: nobody reads requests")
	}
}
