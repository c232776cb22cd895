package fusefs

import (
	"context"
	"encoding/binary"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// newPipeLoop returns a loop that writes to a pipe, and a function that returns the request ID and
// errno of the next reply, or zeros if there is none.
func newPipeLoop(t *testing.T) (*loop, func() (uint64, syscall.Errno)) {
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

// U6: a request that is cancelled during begin gets exactly one reply, even if begin then declines
// to serve it asynchronously.
func TestCancelDuringBegin(t *testing.T) {
	l, reply := newPipeLoop(t)
	l.begin = func(header, []byte, replyFunc) bool {
		l.cancelAsyncReplies()
		return false
	}
	if !l.beginAsync(header{unique: 8}, nil) {
		t.Error("the request would be served again")
	}
	if unique, errno := reply(); unique != 8 || errno != unix.EINTR {
		t.Errorf("reply to request %d = %v, want EINTR for request 8", unique, errno)
	}
	if unique, errno := reply(); unique != 0 {
		t.Errorf("U6: duplicate reply to request %d: %v", unique, errno)
	}
	l.serving.Wait()
}

// An INTERRUPT that arrives during begin is requeued with EAGAIN if begin declines the request.
func TestInterruptDuringBegin(t *testing.T) {
	l, reply := newPipeLoop(t)
	interrupt := binary.NativeEndian.AppendUint64(make([]byte, inHeaderSize), 8)
	l.begin = func(header, []byte, replyFunc) bool {
		if !l.interruptAsync(interrupt) {
			t.Error("INTERRUPT matched no request")
		}
		return false
	}
	if l.beginAsync(header{unique: 8}, nil) {
		t.Error("a declined request was treated as asynchronous")
	}
	if unique, errno := reply(); unique != 8|interruptBit || errno != unix.EAGAIN {
		t.Errorf("reply to INTERRUPT = %d, %v; want EAGAIN", unique, errno)
	}
	if l.interruptAsync(interrupt) {
		t.Error("the declined request is still registered")
	}
	l.serving.Wait()
}

// An INTERRUPT reaches a request that became watched after the reader had looked for it.
func TestInterruptBeforeWatch(t *testing.T) {
	l, reply := newPipeLoop(t)
	l.protocol, l.storeErr = newWire(t).protocol, func() error { return nil }
	interrupt := binary.NativeEndian.AppendUint64(make([]byte, inHeaderSize), 8)
	binary.NativeEndian.PutUint32(interrupt[0:], uint32(len(interrupt)))
	binary.NativeEndian.PutUint32(interrupt[4:], opInterrupt)
	const killed = 1 << 30 // a nonexistent thread
	l.addAsync(&asyncReply{h: header{unique: 8, thread: killed}, handled: true})
	l.handle(interrupt, make([]byte, smallReply))
	eventually(t, "the request fails with EINTR", func() bool {
		unique, errno := reply()
		return unique == 8 && errno == unix.EINTR
	})
	l.serving.Wait()
}

// openNew creates a file in the root and returns an open handle.
func (w *wire) openNew(name string) (fh uint64) {
	w.t.Helper()
	op := namespace.Create{Parent: ids.RootIno, Name: name, Mode: syscall.S_IFREG | 0o644}
	made, err := namespace.DecodeCreateResult(w.store.Must(ids.Namespace, op.Encode()).Body)
	must(w.t, err)
	n := w.f.nodes.ref(nodeKey{ino: made.Ino})
	w.f.nodes.open(n)
	return w.f.handles.add(&handle{n: n, flags: syscall.O_RDWR})
}

// writePages sends a WRITE like those of page writeback.
func (w *wire) writePages(fh uint64) {
	w.t.Helper()
	data := make([]byte, 2*maxCoalescedWrite)
	if _, status := w.f.Write(nil, &fuse.WriteIn{
		Fh: fh, Size: uint32(len(data)), WriteFlags: fuse.WRITE_CACHE,
	}, data); status != 0 {
		w.t.Error(status)
	}
}

// beginAsync starts an asynchronous request on fh and returns a channel for its status. If accepted
// is false, the reply is rejected as if the caller had been killed.
func (w *wire) beginAsync(opcode uint32, fh uint64, accepted bool) <-chan fuse.Status {
	w.t.Helper()
	answers := make(chan fuse.Status, 1)
	body := binary.NativeEndian.AppendUint64(make([]byte, inHeaderSize), fh)
	if !w.f.begin(header{opcode: opcode}, body, func(status fuse.Status, _ ...byte) bool {
		answers <- status
		return accepted
	}) {
		w.t.Fatalf("opcode %d was not served asynchronously", opcode)
	}
	return answers
}

// reorderingStore delays the return of Submit, so that the mount tracks writes in a different order
// than it submitted them.
type reorderingStore struct {
	*vfstest.Store
	late atomic.Pointer[func()] // called before the next Submit returns
}

func (s *reorderingStore) Submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (vfs.Call, error) {
	c, err := s.Store.Submit(ctx, sub, op, data...)
	if late := s.late.Swap(nil); late != nil {
		(*late)()
	}
	return c, err
}

// SyncThen completes immediately, as it can during a view change.
func (s *reorderingStore) SyncThen(fn func(error), _ ...ids.Subgroup) bool {
	fn(nil)
	return true
}

// U7: close and fsync wait until all writes are delivered, even if the writes were tracked out of
// order or the log sync finishes first.
func TestAsyncReplyWaitsForWrites(t *testing.T) {
	for _, opcode := range []uint32{opFlush, opFsync} {
		w := newWire(t)
		s := &reorderingStore{Store: w.store}
		w.proxy.Store = s
		fh := w.openNew("f")
		second := func() {
			must(t, w.store.Drain(t.Context())) // the first write is delivered but not yet tracked
			w.store.Hold(true)
			w.writePages(fh)
		}
		s.late.Store(&second)
		w.writePages(fh)
		answers := w.beginAsync(opcode, fh, true)
		if len(answers) > 0 {
			t.Errorf("U7: opcode %d returned %v before a write was delivered", opcode, <-answers)
		}
		w.store.Hold(false)
		if status := <-answers; status != 0 {
			t.Errorf("opcode %d: %v", opcode, status)
		}
	}
}

// U7: a write error that could not be reported to a killed process goes to the next caller.
func TestWriteErrorSurvivesKilledCaller(t *testing.T) {
	w := newWire(t)
	fh := w.openNew("f")
	w.store.Mu.Lock()
	w.store.Refuse = func(ids.Subgroup, []byte) errs.Kind { return errs.NoSpace }
	w.store.Mu.Unlock()
	w.writePages(fh)
	for i, accepted := range []bool{false, true, true} {
		want := fuse.Status(unix.ENOSPC)
		if i == 2 {
			want = 0
		}
		if status := <-w.beginAsync(opFlush, fh, accepted); status != want {
			t.Errorf("U7: close %d returns %v, want %v", i, status, want)
		}
		if !accepted { // the mount learns that only after it has tried to reply
			eventually(t, "U7: the error is saved again", w.f.handles.get(fh).hasError)
		}
	}
}

// U15: removing a leased name must wait for the lease to expire, so it cannot run on a reader
// goroutine.
func TestLeasedNameIsRemovedSynchronously(t *testing.T) {
	w := newWire(t)
	w.store.Must(ids.Namespace, namespace.Create{
		Parent: ids.RootIno, Name: "d", Mode: syscall.S_IFDIR | 0o755,
	}.Encode())
	l := w.f.attrLeases.dentries
	l.mu.Lock()
	l.expiry[entryKey{ids.RootIno, "d"}] = l.clock().Add(time.Hour)
	l.mu.Unlock()
	if w.f.begin(header{opcode: opRmdir, node: 1}, append(make([]byte, inHeaderSize), "d\x00"...),
		func(fuse.Status, ...byte) bool { return true }) {
		t.Error("U15: RMDIR of a leased name started on the reader goroutine")
	}
}

// request encodes a request from root: the header, the fixed-size body, and NUL-terminated names.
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

// create sends an asynchronous CREATE in the root directory and waits for the reply.
func (w *wire) create(name string, flags uint32, accepted bool) (fuse.Status, fuse.CreateOut) {
	w.t.Helper()
	var out fuse.CreateOut
	answers := make(chan fuse.Status, 1)
	in := binary.NativeEndian.AppendUint32(nil, flags)
	in = binary.NativeEndian.AppendUint32(in, syscall.S_IFREG|0o644)
	in = append(in, make([]byte, 8)...)
	if !w.f.begin(header{opcode: opCreate, node: 1}, request(opCreate, 1, in, name),
		func(status fuse.Status, body ...byte) bool {
			copy(bytesOf(&out), body)
			answers <- status
			return accepted
		}) {
		w.t.Fatal("CREATE was not served asynchronously")
	}
	return <-answers, out
}

// U5: if the caller is killed during CREATE, the file exists but no handle or node reference leaks.
func TestCreateByKilledCaller(t *testing.T) {
	w := newWire(t)
	if status, _ := w.create("f", syscall.O_RDWR, false); status != 0 {
		t.Fatal(status)
	}
	eventually(t, "the node and handle are released (U5)", func() bool {
		live, _ := w.f.nodes.counts()
		return live == 1 && w.f.handles.count() == 0
	})
	status, out := w.create("f", syscall.O_RDWR, true) // falls back to opening the existing file
	if status != 0 || out.NodeId == 0 || out.Fh == 0 {
		t.Fatalf("CREATE of an existing file: %v, node %d, handle %d", status, out.NodeId, out.Fh)
	}
	if n := w.f.nodes.find(out.NodeId); n == nil || n.lookups != 1 || n.opens != 1 || w.f.handles.count() != 1 {
		t.Errorf("U5: got %+v and %d handles, want one lookup and one handle", n, w.f.handles.count())
	}
	if status, _ := w.create("f", syscall.O_RDWR|syscall.O_EXCL, true); status != fuse.Status(unix.EEXIST) {
		t.Errorf("with O_EXCL: %v", status)
	}
	if w.f.nodes.find(out.NodeId).lookups != 1 {
		t.Error("U5: failed CREATE leaked a reference")
	}
}

// U11: a directory keeps its node ID across a local rename.
func TestAsyncRename(t *testing.T) {
	w := newWire(t)
	mode := binary.NativeEndian.AppendUint64(nil, 0o755)
	_, reply := w.call(opMkdir, 1, append(mode, "a\x00"...))
	if status, _ := w.call(opRename, 1, append(binary.NativeEndian.AppendUint64(nil, 1),
		"a\x00b\x00"...)); status != 0 {
		t.Fatal(status)
	}
	_, found := w.call(opLookup, 1, []byte("b\x00"))
	if len(found) < 8 || string(found[:8]) != string(reply[:8]) {
		t.Errorf("U11: %x became %x", reply[:8], found)
	}
	if status, _ := w.call(opRename, 1, append(binary.NativeEndian.AppendUint64(nil, 1),
		"a\x00b\x00"...)); status != -int32(unix.ENOENT) {
		t.Errorf("RENAME of a missing name: %d, want ENOENT", status)
	}
}

// U11: if the caller is killed, the kernel considers the rename failed and keeps the old dentry.
func TestRenameByKilledCaller(t *testing.T) {
	w := newWire(t)
	_, reply := w.call(opMkdir, 1, append(binary.NativeEndian.AppendUint64(nil, 0o755), "a\x00"...))
	rename := request(opRename, 1, binary.NativeEndian.AppendUint64(nil, 1), "a", "b")
	answers := make(chan fuse.Status, 1)
	if !w.f.begin(header{opcode: opRename, node: 1}, rename, func(status fuse.Status, _ ...byte) bool {
		answers <- status
		return false
	}) {
		t.Fatal("RENAME was not served asynchronously")
	}
	if status := <-answers; status != 0 {
		t.Fatal(status)
	}
	eventually(t, "the new name has a new node ID (U11)", func() bool {
		status, found := w.call(opLookup, 1, []byte("b\x00"))
		return status == 0 && string(found[:8]) != string(reply[:8])
	})
}

// Cleanup after a killed CREATE runs on the engine's event loop, so it must not wait for writes
// that another process has already made to the file.
func TestKilledCreateWithPendingWrites(t *testing.T) {
	w := newWire(t)
	in := append(binary.NativeEndian.AppendUint64(nil, syscall.O_RDWR|(syscall.S_IFREG|0o644)<<32), make([]byte, 8)...)
	if !w.f.begin(header{opcode: opCreate, node: 1}, request(opCreate, 1, in, "f"),
		func(_ fuse.Status, body ...byte) bool {
			n := w.f.nodes.ref(nodeKey{ino: ids.Ino(binary.NativeEndian.Uint64(body))})
			w.store.Hold(true)
			w.writePages(w.f.handles.add(&handle{n: n, flags: syscall.O_RDWR}))
			return false
		}) {
		t.Fatal("CREATE was not served asynchronously")
	}
	eventually(t, "the CREATE completes", func() bool {
		w.f.nodes.mu.Lock()
		defer w.f.nodes.mu.Unlock()
		return len(w.f.nodes.creates) == 0
	})
}

// When CREATE finds an existing file and its caller is killed, it gives up rather than opening and
// truncating the file later.
func TestKilledWhileOpeningExisting(t *testing.T) {
	w := newWire(t)
	w.openNew("f")
	w.store.Mu.Lock()
	w.store.Refuse = func(ids.Subgroup, []byte) errs.Kind { // lose quorum after the first operation
		w.store.Held = true
		return errs.OK
	}
	w.store.Mu.Unlock()
	in := append(binary.NativeEndian.AppendUint64(nil, syscall.O_RDWR|syscall.O_TRUNC|(syscall.S_IFREG|0o644)<<32),
		make([]byte, 8)...)
	create := request(opCreate, 1, in, "f")
	binary.NativeEndian.PutUint32(create[32:], 1<<30) // a nonexistent thread
	answers := make(chan fuse.Status, 1)
	if !w.f.begin(header{opcode: opCreate, node: 1}, create, func(status fuse.Status, _ ...byte) bool {
		answers <- status
		return true
	}) {
		t.Fatal("CREATE was not served asynchronously")
	}
	eventually(t, "CREATE returns", func() bool { return len(answers) > 0 })
	if status := <-answers; status != fuse.Status(unix.EINTR) {
		t.Errorf("CREATE returned %v, want EINTR", status)
	}
}

// U6: a reader that is about to block hands its slot to another goroutine.
func TestBlockingReaderHandsOffSlot(t *testing.T) {
	l, _ := newPipeLoop(t)
	p := new(readerSlot)
	l.slots, l.reading, l.idle = []*readerSlot{p}, 1, 1
	l.detachAll()
	if len(l.offer) > 0 {
		t.Error("an idle reader was detached")
	}
	p.busy.Store(8)
	l.detachAll()
	if len(l.offer) != 1 || <-l.offer != p || !l.isDetached(8) || p.busy.Load() != 0 {
		t.Error("U6: the busy reader's slot was not handed off")
	}
}
