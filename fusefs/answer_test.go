package fusefs

import (
	"encoding/binary"
	"syscall"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// writePages sends a WRITE like those of a page-out.
func (w *wire) writePages(fh uint64) {
	w.t.Helper()
	data := make([]byte, largeWrite)
	if _, status := w.f.Write(nil, &fuse.WriteIn{
		Fh: fh, Size: uint32(len(data)), WriteFlags: fuse.WRITE_CACHE,
	}, data); status != 0 {
		w.t.Error(status)
	}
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
	if n := w.f.nodes.find(out.NodeId); n == nil || n.lookups != 1 || !n.file().IsOpen() || w.f.handles.count() != 1 {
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
	_, reply := w.call(conn.OpMkdir, 1, append(mode, "a\x00"...))
	if status, _ := w.call(conn.OpRename, 1, append(binary.NativeEndian.AppendUint64(nil, 1),
		"a\x00b\x00"...)); status != 0 {
		t.Fatal(status)
	}
	_, found := w.call(conn.OpLookup, 1, []byte("b\x00"))
	if len(found) < 8 || string(found[:8]) != string(reply[:8]) {
		t.Errorf("U11: %x became %x", reply[:8], found)
	}
	if status, _ := w.call(conn.OpRename, 1, append(binary.NativeEndian.AppendUint64(nil, 1),
		"a\x00b\x00"...)); status != -int32(unix.ENOENT) {
		t.Errorf("RENAME of a missing name: %d, want ENOENT", status)
	}
}

// openNew creates a file in the root and returns an open handle.
func (w *wire) openNew(name string) (fh uint64) {
	w.t.Helper()
	op := namespace.Create{Parent: ids.RootIno, Name: name, Mode: syscall.S_IFREG | 0o644}
	made, err := namespace.DecodeCreateResult(w.store.Must(ids.Namespace, op.Encode()).Body)
	must(w.t, err)
	return openNode(w.t, w.f, w.f.nodes.ref(history.Node{Ino: made.Ino}), syscall.O_RDWR)
}

// openNode returns a new handle of a file.
func openNode(t testing.TB, f *filesystem, n *node, flags uint32) (fh uint64) {
	t.Helper()
	var out fuse.OpenOut
	in := fuse.OpenIn{InHeader: fuse.InHeader{NodeId: uint64(n.id)}, Flags: flags}
	if status := f.Open(nil, &in, &out); !status.Ok() {
		t.Errorf("open: %v", status)
	}
	return out.Fh
}

// callLater sends a request that must be answered from a callback, and waits for that. If accepted is false,
// the reply is rejected as if the caller had been killed.
func (w *wire) callLater(op uint32, body []byte, accepted bool) fakeReply {
	w.t.Helper()
	if !accepted && w.conn.onReply == nil {
		w.conn.onReply = func([]byte) bool { return false }
	}
	if _, _, later := w.begin(op, 1, body); !later {
		w.t.Fatalf("opcode %d was not answered from a callback", op)
	}
	r := <-w.conn.replies
	w.conn.onReply = nil
	return r
}

// create sends a CREATE in the root directory and waits for the reply.
func (w *wire) create(name string, flags uint32, accepted bool) (_ fuse.Status, out fuse.CreateOut) {
	w.t.Helper()
	in := fuse.CreateIn{Flags: flags, Mode: syscall.S_IFREG | 0o644}
	r := w.callLater(conn.OpCreate, append(conn.BytesOf(&in)[conn.InHeaderSize:], name+"\x00"...), accepted)
	copy(conn.BytesOf(&out), r.body)
	return r.status, out
}

// U15: removing a warranted name must wait for the warranty to expire, so it cannot run on a reader
// goroutine.
func TestRemovalOfWarrantedNameIsDetached(t *testing.T) {
	w := newWire(t)
	w.store.Run(t, "mkdir d")
	w.store.TakeLease(namespace.Claim{Dir: ids.RootIno, Parts: namespace.Paths})
	w.thread = 7
	name := kcache.Name{Dir: ids.RootIno, Name: "d"}
	eventually(t, "U15: RMDIR of a warranted name gives up its reader", func() bool {
		for !w.f.cache.Probe().HasShortName(name) {
			w.call(conn.OpLookup, 1, []byte("d\x00"))
		}
		w.store.FailWith(func(ids.Subgroup, []byte) errs.Kind { return errs.NotEmpty })
		w.call(conn.OpRmdir, 1, []byte("d\x00"))
		return w.conn.detached.Load() // unless the warranty has expired meanwhile
	})
	eventually(t, "the warranty expires", func() bool { return !w.f.cache.Probe().HasShortName(name) })
	w.callLater(conn.OpRmdir, []byte("d\x00"), true)
}

// U11: if the caller is killed, the kernel considers the rename failed and keeps the old dentry.
func TestRenameByKilledCaller(t *testing.T) {
	w := newWire(t)
	_, reply := w.call(conn.OpMkdir, 1, append(binary.NativeEndian.AppendUint64(nil, 0o755), "a\x00"...))
	rename := append(binary.NativeEndian.AppendUint64(nil, 1), "a\x00b\x00"...)
	if r := w.callLater(conn.OpRename, rename, false); r.status != 0 {
		t.Fatal(r.status)
	}
	eventually(t, "the new name has a new node ID (U11)", func() bool {
		status, found := w.call(conn.OpLookup, 1, []byte("b\x00"))
		return status == 0 && string(found[:8]) != string(reply[:8])
	})
}

// Cleanup after a killed CREATE runs on the engine's event loop, so it must not wait for writes
// that another process has already made to the file.
func TestKilledCreateWithPendingWrites(t *testing.T) {
	w := newWire(t, func(c *Config) { c.Cache = time.Minute })
	ended := false // the last step of the callback is vfs.FS.Bypassed, which schedules an invalidation
	w.conn.onInvalidateEntry = func(uint64) { ended = true }
	w.conn.onReply = func(body []byte) bool {
		n := w.f.nodes.ref(history.Node{Ino: ids.Ino(binary.NativeEndian.Uint64(body))})
		fh := openNode(t, w.f, n, syscall.O_RDWR)
		w.store.Hold(true)
		w.writePages(fh)
		return false
	}
	go w.create("f", syscall.O_RDWR, false)
	eventually(t, "the callback ends", func() bool { w.f.cache.FlushNames(); return ended })
}

// When CREATE finds an existing file and its caller is killed, it gives up rather than opening and
// truncating the file later.
func TestKilledWhileOpeningExisting(t *testing.T) {
	w := newWire(t)
	w.openNew("f")
	w.store.FailWith(func(ids.Subgroup, []byte) errs.Kind { // lose quorum after the first operation
		w.store.Hold(true)
		return errs.OK
	})
	w.thread = 1 << 30 // a nonexistent thread
	if status, _ := w.create("f", syscall.O_RDWR|syscall.O_TRUNC, true); status != fuse.Status(unix.EINTR) {
		t.Errorf("CREATE returned %v, want EINTR", status)
	}
}
