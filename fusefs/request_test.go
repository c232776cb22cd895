package fusefs

import (
	"context"
	"encoding/binary"
	"fmt"
	"iter"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// fakeConn is a connection without a kernel.
type fakeConn struct {
	detached atomic.Bool    // the latest request has called Detach
	replies  chan fakeReply // those that were sent later
	// onReply, if set, is called with the body of a later reply, and says whether the caller was still there.
	onReply           func(body []byte) bool
	onInvalidateEntry func(parent uint64)
	pageInvalidations atomic.Int32
}

type fakeReply struct {
	status fuse.Status
	body   []byte
}

func (*fakeConn) InvalidateAttr(uint64) bool     { return true }
func (*fakeConn) ExtendSize(uint64, int64) error { return nil }
func (*fakeConn) Prune([]uint64) bool            { return true }
func (*fakeConn) ReadBarrier()                   {}
func (c *fakeConn) Detach(uint64)                { c.detached.Store(true) }

func (c *fakeConn) InvalidatePages(uint64, int64, int64) error {
	c.pageInvalidations.Add(1)
	return nil
}

func (*fakeConn) AwaitReleases(context.Context, iter.Seq[uint64], func(uint64) bool) error {
	return nil
}

func (c *fakeConn) InvalidateEntry(parent uint64, _ string, _ bool) {
	if c.onInvalidateEntry != nil {
		c.onInvalidateEntry(parent)
	}
}

// ReplyLater leaves the requests without an ID, which tests pass to handlers directly, to those.
func (c *fakeConn) ReplyLater(in *fuse.InHeader, _ <-chan struct{}) bool {
	return in.Unique != 0 && !c.detached.Load()
}

func (c *fakeConn) Reply(_ uint64, status fuse.Status, body ...byte) bool {
	replied := c.onReply == nil || c.onReply(body)
	if !status.Ok() {
		body = nil
	}
	c.replies <- fakeReply{status, slices.Clone(body)}
	return replied
}

// newUnmounted returns a filesystem that has no kernel and gets no events.
func newUnmounted(ctx context.Context, cfg Config) *filesystem {
	c := &fakeConn{replies: make(chan fakeReply, 1)}
	return newFilesystem(ctx, cfg, c, func() (int, error) { return -1, unix.ENOENT })
}

// wire drives a filesystem with raw FUSE requests, without a kernel.
type wire struct {
	proxy    *struct{ Store } // lets a test replace the Store of all components
	t        testing.TB
	store    *vfstest.Store
	f        *filesystem
	conn     *fakeConn
	protocol *fuse.ProtocolServer
	unique   uint64
	thread   uint32   // of the requests
	nodes    []uint64 // node IDs for the fuzzer to choose from
	handles  []uint64
}

func newWire(t testing.TB, change ...func(*Config)) *wire {
	return newWireOn(t, vfstest.NewStore(t), change...)
}

func newWireOn(t testing.TB, store *vfstest.Store, change ...func(*Config)) *wire {
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	proxy := &struct{ Store }{store}
	cfg := Config{MountPoint: "/none", Store: proxy, Logger: slog.New(slog.DiscardHandler)}.withDefaults()
	for _, fn := range change {
		fn(&cfg)
	}
	w := &wire{
		proxy: proxy, t: t, store: store, f: newUnmounted(ctx, cfg), nodes: []uint64{1, 0, 2, historicalBit, 1 << 40},
		handles: []uint64{0, 1, 2},
	}
	w.conn = w.f.conn.(*fakeConn)
	w.f.fs.Start(ctx)
	store.TakeRights(ids.RootIno)
	options := cfg.options()
	options.PanicHandler = func(v any) fuse.Status {
		t.Errorf("a request made the filesystem panic: %v\n%s", v, string(debug.Stack()))
		return fuse.EIO
	}
	w.protocol = fuse.NewProtocolServer(w.f, options)
	init := binary.NativeEndian.AppendUint32(nil, 7)
	init = binary.NativeEndian.AppendUint32(init, 45)
	init = binary.NativeEndian.AppendUint32(init, 1<<20)
	init = binary.NativeEndian.AppendUint32(init, 0xffffffff)
	init = append(init, make([]byte, 48)...)
	if status, _ := w.call(conn.OpInit, 0, init); status != 0 {
		t.Fatalf("INIT: %d", status)
	}
	return w
}

// begin passes a request from root to its handler, and returns the reply's status (0 or a negative errno) and
// body. If later is set, those arrive on w.conn.replies instead.
func (w *wire) begin(op uint32, node uint64, body []byte) (status int32, reply []byte, later bool) {
	const outHeaderSize = 16
	w.unique++
	h := fuse.InHeader{Length: uint32(conn.InHeaderSize + len(body)), Opcode: op, Unique: w.unique, NodeId: node}
	h.Pid = w.thread
	w.conn.detached.Store(false)
	out := wireBuffers.Get().(*[]byte)
	defer wireBuffers.Put(out)
	n, _ := w.protocol.HandleRequest([][]byte{slices.Concat(conn.BytesOf(&h), body)}, [][]byte{*out})
	if reply = slices.Clone((*out)[:n]); n == 0 {
		return 0, nil, false
	}
	if n < outHeaderSize || int(binary.NativeEndian.Uint32(reply)) != n ||
		binary.NativeEndian.Uint64(reply[8:]) != w.unique {
		w.t.Fatalf("opcode %d: reply has %d bytes, length field %d", op, n, binary.NativeEndian.Uint32(reply))
	}
	status = int32(binary.NativeEndian.Uint32(reply[4:]))
	return status, reply[outHeaderSize:], status == -int32(conn.StatusLater)
}

var wireBuffers = sync.Pool{New: func() any { return new(make([]byte, 2*conn.MaxIO)) }}

// call is like begin, and waits for a later reply.
func (w *wire) call(op uint32, node uint64, body []byte) (status int32, reply []byte) {
	status, reply, later := w.begin(op, node, body)
	if later {
		r := <-w.conn.replies
		status, reply = -int32(r.status), r.body
	}
	if status == 0 && len(reply) > 0 && (op == conn.OpLookup || op == conn.OpMkdir || op == conn.OpCreate) &&
		len(w.nodes) < 64 {
		w.nodes = append(w.nodes, binary.NativeEndian.Uint64(reply))
	}
	if status == 0 && len(reply) > 0 && op == conn.OpCreate {
		w.handles = append(w.handles, binary.NativeEndian.Uint64(reply[128:]))
	}
	if status == 0 && len(reply) > 0 && (op == conn.OpOpen || op == conn.OpOpendir) && len(w.handles) < 64 {
		w.handles = append(w.handles, binary.NativeEndian.Uint64(reply))
	}
	return status, reply
}

func TestWithoutKernel(t *testing.T) {
	w := newWire(t)
	mkdir := append(binary.NativeEndian.AppendUint32(nil, 0o755), 0, 0, 0, 0)
	if status, reply := w.call(conn.OpMkdir, 1, append(mkdir, "d\x00"...)); status != 0 || len(reply) != 128 {
		t.Fatalf("MKDIR: %d, %d bytes", status, len(reply))
	}
	if status, _ := w.call(conn.OpLookup, 1, []byte("d\x00")); status != 0 {
		t.Errorf("LOOKUP: %d", status)
	}
	if status, _ := w.call(conn.OpLookup, 1, []byte("e\x00")); status != -int32(unix.ENOENT) {
		t.Errorf("LOOKUP of a missing name: %d", status)
	}
	if status, _ := w.call(conn.OpGetattr, 12345, make([]byte, 16)); status != -int32(unix.ESTALE) {
		t.Errorf("GETATTR of an unknown node ID: %d", status)
	}
	for op := uint32(1); op < 64; op++ { // every opcode must tolerate an all-zero body
		if op != conn.OpInit {
			w.call(op, 1, make([]byte, 256))
		}
	}
}

// U5: a node stays in the table exactly as long as it has kernel references or open handles.
func TestNodesAreForgotten(t *testing.T) {
	w := newWire(t)
	mkdir := append(binary.NativeEndian.AppendUint32(nil, 0o755), 0, 0, 0, 0)
	_, reply := w.call(conn.OpMkdir, 1, append(mkdir, "d\x00"...))
	id := binary.NativeEndian.Uint64(reply)
	w.call(conn.OpLookup, 1, []byte("d\x00"))
	_, entryOut := w.call(conn.OpLookup, 1, []byte("@t=-0s\x00"))
	past := binary.NativeEndian.Uint64(entryOut)
	forget := func(id, count uint64) { w.call(conn.OpForget, id, binary.NativeEndian.AppendUint64(nil, count)) }
	if live, old := w.f.nodes.counts(); live != 2 || old != 1 {
		t.Errorf("U5: %d live and %d historical nodes", live, old)
	}
	_, opened := w.call(conn.OpOpendir, id, make([]byte, 8))
	forget(id, 1)
	forget(past, 1)
	if live, old := w.f.nodes.counts(); live != 2 || old != 0 {
		t.Errorf("U5: %d live and %d historical nodes with a reference left", live, old)
	}
	forget(id, 1)
	if w.f.nodes.find(id) == nil {
		t.Error("U5: an open directory was forgotten")
	}
	w.call(conn.OpReleasedir, id, append(slices.Clone(opened[:8]), make([]byte, 16)...))
	if w.f.nodes.find(id) != nil {
		t.Error("U5: an unreferenced node leaked")
	}
	forget(1, 1<<60)
	if w.f.nodes.find(1) == nil {
		t.Error("U5: the root was forgotten")
	}
}

// U11: a remotely moved directory gets a new node ID, so the kernel need not move its dentry. A
// local rename keeps the ID. U5: each ID stays valid while the kernel references it.
func TestMovedDirectories(t *testing.T) {
	w := newWire(t)
	mkdir := append(binary.NativeEndian.AppendUint32(nil, 0o755), 0, 0, 0, 0)
	_, reply := w.call(conn.OpMkdir, 1, append(mkdir, "d\x00"...))
	first := binary.NativeEndian.Uint64(reply)
	lookup := func(name string) uint64 {
		t.Helper()
		status, reply := w.call(conn.OpLookup, 1, append([]byte(name), 0))
		if status != 0 {
			t.Fatalf("LOOKUP %s: %d", name, status)
		}
		return binary.NativeEndian.Uint64(reply)
	}
	w.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Rename{
		OldParent: 1, OldName: "d", NewParent: 1, NewName: "e",
	}.Encode())
	second := lookup("e")
	if second == first || lookup("e") != second {
		t.Fatalf("U11: node ID %d became %d and then %d after a remote rename", first, second, lookup("e"))
	}
	if status, _ := w.call(12, 1, append(binary.NativeEndian.AppendUint64(nil, 1), "e\x00f\x00"...)); status != 0 ||
		lookup("f") != second {
		t.Fatalf("U11: local rename: status %d, node ID %d", status, lookup("f"))
	}
	ino := w.store.InoAt(t, "f")
	for _, id := range []uint64{first, second} {
		if n := w.f.nodes.find(id); n == nil || n.Ino != ino {
			t.Errorf("U5: node ID %d resolves to %v", id, n)
		}
	}
	if !w.f.nodes.References(ino) || len(w.f.nodes.IDs(ino)) != 2 {
		t.Error("U9: a directory with two referenced node IDs counts as unused or has lost one")
	}
	forget := func(id, count uint64) { w.call(conn.OpForget, id, binary.NativeEndian.AppendUint64(nil, count)) }
	forget(second, 10)
	third := lookup("f")
	if third == first || w.f.nodes.find(first) == nil {
		t.Errorf("U5: node ID %d was allocated twice", third)
	}
	forget(first, 10)
	forget(third, 10)
	if w.f.nodes.find(first) != nil || w.f.nodes.find(second) != nil || w.f.nodes.find(third) != nil {
		t.Error("U5: an unreferenced node leaked")
	}
}

// If another node created the file after the kernel's LOOKUP, CREATE opens it, or returns ESTALE
// when the kernel has to check permissions first.
func TestCreateFindsFile(t *testing.T) {
	w := newWire(t)
	res := w.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Create{
		Parent: ids.RootIno, Name: "f", Mode: unix.S_IFREG | 0o600, UID: 5,
	}.Encode())
	made, err := namespace.DecodeCreateResult(res.Body)
	must(t, err)
	w.store.MustFrom(vfstest.Other, w.store.DataShard(made.Ino),
		contents.Write{Ino: made.Ino}.Encode(), []byte("theirs"))
	for _, c := range []struct {
		uid, flags uint32
		want       unix.Errno
		size       uint64
	}{
		{5, unix.O_RDWR, 0, 6}, {6, unix.O_RDWR, unix.ESTALE, 0}, {5, unix.O_RDWR | unix.O_EXCL, unix.EEXIST, 0},
		{5, unix.O_WRONLY | unix.O_TRUNC, 0, 0},
	} {
		in := fuse.CreateIn{
			InHeader: fuse.InHeader{NodeId: 1, Caller: fuse.Caller{Owner: fuse.Owner{Uid: c.uid}}},
			Flags:    c.flags | unix.O_CREAT,
		}
		var out fuse.CreateOut
		if st := w.f.Create(nil, &in, "f", &out); st != fuse.Status(c.want) || out.Size != c.size ||
			st.Ok() && w.f.handles.get(out.Fh) == nil {
			t.Errorf("user %d, flags %#x: %v, %d bytes", c.uid, c.flags, st, out.Size)
		}
	}
	if n := w.f.handles.count(); n != 2 {
		t.Errorf("%d files are open", n)
	}
}

// FuzzRequest sends arbitrary requests to the filesystem. Each is encoded as an opcode, a node
// index, a handle index, a 16-bit length and a body. The handle overwrites the body's first eight
// bytes.
func FuzzRequest(f *testing.F) {
	seed := func(requests ...[]byte) { f.Add(slices.Concat(requests...)) }
	req := func(op, node, handle byte, body string) []byte {
		return append([]byte{op, node, handle, byte(len(body)), byte(len(body) >> 8)}, body...)
	}
	zeros := func(n int) string { return string(make([]byte, n)) }
	seed(req(conn.OpMkdir, 0, 0, "\xed\x01\x00\x00\x00\x00\x00\x00d\x00"), req(conn.OpLookup, 0, 0, "@t=-0s\x00"),
		req(conn.OpLookup, 0, 0, "@history\x00"),
		req(conn.OpOpendir, 5, 0, zeros(8)), req(conn.OpReaddirplus, 5, 3, zeros(16)+"\x00\x10\x00\x00"+zeros(20)))
	seed(req(conn.OpCreate, 0, 0, "\x42\x80\x00\x00\xa4\x81\x00\x00"+zeros(8)+"f\x00"),
		req(conn.OpWrite, 5, 1, zeros(16)+"\x05\x00\x00\x00"+zeros(20)+"hello"),
		req(conn.OpRead, 5, 1, zeros(16)+"\x00\x10\x00\x00"+zeros(20)), req(conn.OpLookup, 0, 0, "f@v=1.2\x00"),
		req(conn.OpFlush, 5, 1, zeros(24)), req(conn.OpRelease, 5, 1, zeros(24)))
	seed(req(12, 0, 0, "\x01"+zeros(7)+"d\x00e\x00"), req(21, 5, 0, "\x01\x00\x00\x00"+zeros(12)+"user.a\x00x"),
		req(conn.OpGetxattr, 5, 0, "\x08"+zeros(7)+"user.a\x00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		w := newWire(t)
		for calls := 0; len(data) >= 5 && calls < 64; calls++ {
			op, node, handle := uint32(data[0]), w.nodes[int(data[1])%len(w.nodes)],
				w.handles[int(data[2])%len(w.handles)]
			n := min(int(data[3])|int(data[4])<<8, len(data)-5)
			body := slices.Clone(data[5 : 5+n])
			data = data[5+n:]
			if op == conn.OpInit || op == conn.OpDestroy || op == conn.OpSetlkw {
				continue // INIT and DESTROY occur once per mount, and SETLKW may block forever
			}
			if handle > 0 && len(body) >= 8 {
				binary.NativeEndian.PutUint64(body, handle)
			}
			w.call(op, node, body)
		}
		report := func(problem string) { t.Error(problem) }
		w.store.Drain()
		namespace.Check(w.store.Rows(ids.Namespace), report)
		for sub := range w.store.DataShards() {
			contents.Check(w.store.Rows(ids.Subgroup(sub+1)), report)
		}
	})
}

// U2: listing versions waits for remote writes in flight.
func TestHistoryWaitsForWrites(t *testing.T) {
	w := newWire(t)
	n := w.f.handles.get(w.openNew("f")).n
	versionDir := w.f.nodes.ref(history.Node{Kind: history.VersionDir, Ino: ids.RootIno, Name: "f"})
	must(t, w.store.Sync(t.Context(), ids.Namespace)) // history is readable without a wait once it is durable
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	dead := &fuse.InHeader{Caller: fuse.Caller{Pid: 1 << 30}} // a dead caller fails instead of blocking
	v := w.f.history.Viewer(w.f.caller(cancelled.Done(), dead))
	if _, err := v.List(versionDir.Node); err != nil {
		t.Fatal(err)
	}
	w.store.Hold(true)
	defer w.store.Hold(false)
	w.store.SubmitFrom(vfstest.Other, w.store.DataShard(n.Ino), contents.Write{Ino: n.Ino}.Encode(), []byte("new"))
	if _, err := v.List(versionDir.Node); errs.KindOf(err) != errs.Interrupted {
		t.Errorf("U2: listing did not wait for the remote write: %v", err)
	}
}

// A request keeps its reader unless it depends on a shard with an operation in flight.
func TestInlineDuringWrite(t *testing.T) {
	w := newWire(t)
	fh := w.openNew("written")
	files := map[bool]string{} // keyed by whether the file is in the written shard
	for i := range 16 {
		name := fmt.Sprint("f", i)
		shard := w.store.DataShard(w.f.handles.get(w.openNew(name)).n.Ino)
		files[shard == w.store.DataShard(w.f.handles.get(fh).n.Ino)] = name
	}
	_, dir := w.call(conn.OpOpendir, 1, make([]byte, 8))
	w.store.Drain()
	w.store.Hold(true)
	defer w.store.Hold(false)
	w.writePages(fh)
	w.store.AwaitHeld(w.store.DataShard(w.f.handles.get(fh).n.Ino))
	signal := make(chan struct{})
	close(signal)
	dead := fuse.InHeader{NodeId: 1, Caller: fuse.Caller{Pid: 1 << 30}} // it fails instead of blocking
	inline := func(name string) bool {
		w.conn.detached.Store(false)
		w.f.Lookup(signal, &dead, name, new(fuse.EntryOut))
		return !w.conn.detached.Load()
	}
	for name, want := range map[string]bool{
		files[false]: true, files[true]: false, "written": false, "nothing": true, "f0@t=-1s": false,
	} {
		if got := inline(name); got != want {
			t.Errorf("LOOKUP %q: inline = %v, want %v", name, got, want)
		}
	}
	w.call(conn.OpReaddir, 1, slices.Concat(dir[:8], make([]byte, 8), []byte{0, 16}, make([]byte, 22)))
	if w.conn.detached.Load() {
		t.Error("listing a directory waits for a write")
	}
	_, _, later := w.begin(conn.OpMkdir, 1, append(make([]byte, 8), "d\x00"...))
	w.store.AwaitHeld(ids.Namespace)
	if !later || inline("nothing") {
		t.Error("U2: LOOKUP served inline while a MKDIR is in flight")
	}
}

// U6: these requests may wait, although the state that they name is local and current.
func TestRareWaitsGiveUpTheReader(t *testing.T) {
	w := newWire(t)
	fh := w.openNew("f")
	ino := w.f.handles.get(fh).n.Ino
	w.f.cache.Bypassed(w.store.DataShard(ino), 1, contents.Truncate{Ino: ino}.Encode())
	for i := range 2 * largeDirectory { // too many for a leased listing
		w.changeRemotely(namespace.Create{Parent: ids.RootIno, Name: fmt.Sprint(i), Mode: unix.S_IFREG})
	}
	_, dir := w.call(conn.OpOpendir, 1, make([]byte, 8))
	for name, c := range map[string]struct {
		op uint32
		in fuse.ReadIn
	}{
		"a READ after a remote truncation": {conn.OpRead, fuse.ReadIn{Fh: fh, Size: 4096}},
		"a READDIR of a large directory": {
			conn.OpReaddir, fuse.ReadIn{Fh: binary.NativeEndian.Uint64(dir), Offset: 2, Size: 4096},
		},
	} {
		w.store.Drain()
		if status, _ := w.call(c.op, 1, conn.BytesOf(&c.in)[conn.InHeaderSize:]); status != 0 {
			t.Errorf("%s: status %d", name, status)
		} else if !w.conn.detached.Load() {
			t.Errorf("%s kept its reader", name)
		}
	}
}
