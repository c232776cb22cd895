package fusefs

import (
	"encoding/binary"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// nodeOf looks up a name in the root.
func (w *wire) nodeOf(name string) uint64 {
	w.t.Helper()
	status, reply := w.call(conn.OpLookup, uint64(rootID), []byte(name+"\x00"))
	if status != 0 {
		w.t.Fatalf("LOOKUP of %s: %d", name, status)
	}
	return binary.NativeEndian.Uint64(reply)
}

func (w *wire) changeRemotely(op namespace.Op) {
	w.store.MustFrom(vfstest.Other, ids.Namespace, op.Encode())
}

var renameAToB = namespace.Rename{OldParent: ids.RootIno, OldName: "a", NewParent: ids.RootIno, NewName: "b"}

// forUnknownThreads runs a test for a thread that /proc does not show, and for one outside the PID namespace.
func forUnknownThreads(t *testing.T, test func(t *testing.T, w *wire)) {
	for _, thread := range []uint32{1 << 30, 0} {
		t.Run(fmt.Sprint("thread ", thread), func(t *testing.T) {
			w := newWire(t)
			w.thread = thread
			test(t, w)
		})
	}
}

// U37: the target of a rename never has the node ID of the source, however often the kernel looks it up.
func TestRenameBetweenLookups(t *testing.T) {
	for _, mode := range []uint32{unix.S_IFREG, unix.S_IFIFO, unix.S_IFDIR} {
		forUnknownThreads(t, func(t *testing.T, w *wire) {
			w.changeRemotely(namespace.Create{Parent: ids.RootIno, Name: "a", Mode: mode})
			w.changeRemotely(namespace.Create{Parent: ids.RootIno, Name: "b", Mode: mode})
			source := w.nodeOf("a")
			w.nodeOf("b")
			w.changeRemotely(renameAToB)
			for range 2 {
				if w.nodeOf("b") == source {
					t.Errorf("mode %o: both names have the node ID %d", mode, source)
				}
			}
		})
	}
}

// U37: hard links share a node, and a caller that uses a stand-in is sent back to that node.
func TestFileKeepsOneNode(t *testing.T) {
	forUnknownThreads(t, func(t *testing.T, w *wire) {
		w.changeRemotely(namespace.Create{Parent: ids.RootIno, Name: "a", Mode: unix.S_IFREG})
		own := w.nodeOf("a")
		w.changeRemotely(namespace.Link{Ino: ids.Ino(own), Parent: ids.RootIno, Name: "link"})
		if w.nodeOf("link") != own || w.nodeOf("a") != own {
			t.Error("hard links have different nodes")
		}
		w.changeRemotely(renameAToB)
		standIn := w.nodeOf("b")
		w.f.OnRequest(conn.Header{Opcode: conn.OpOpen, Node: standIn, Thread: w.thread})
		if status, _ := w.call(conn.OpOpen, standIn, make([]byte, 8)); status != -int32(unix.ESTALE) {
			t.Errorf("OPEN of the stand-in: %d, want ESTALE", status)
		}
		if got := w.nodeOf("b"); got != own {
			t.Errorf("the repeated call finds node %#x, want %#x", got, own)
		}
		back := append(binary.NativeEndian.AppendUint64(nil, uint64(rootID)), "b\x00a\x00"...)
		if status, _ := w.call(conn.OpRename, uint64(rootID), back); status != 0 || w.nodeOf("a") != own {
			t.Errorf("a local rename has failed (%d), or has caused a stand-in", status)
		}
	})
}
