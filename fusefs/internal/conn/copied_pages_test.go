package conn

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/tasks"
)

// On a kernel that copies dirty pages, an invalidation waits for the WRITE of a page that it has dropped, even if the
// Conn has not read that WRITE yet. The invalidation does not wait for the WRITEs of other pages.
func TestInvalidationAwaitsCopiedPage(t *testing.T) {
	const page = 4096
	k := newTestKernel(t, nil)
	k.copiesPages.Store(true)
	served := make(chan struct{})
	k.handler.write = func(in *fuse.WriteIn) {
		k.Detach(in.Unique)
		<-served
	}
	send := func(request []byte) {
		_, err := unix.Write(k.socket, request)
		must(t, err)
	}
	// invalidate plays the kernel, whose queue has the requests in queued before the marker.
	invalidate := func(from, length int64, queued ...[]byte) <-chan struct{} {
		returned := make(chan struct{})
		go func() {
			defer close(returned)
			_ = k.InvalidatePages(1, from, length) // a socket takes every message
		}()
		message := make([]byte, smallReply)
		for binary.NativeEndian.Uint32(message[4:]) != notifyRetrieve {
			eventually(t, "there is a notification", func() bool { return isReadable(k.socket) })
			_, err := unix.Read(k.socket, message)
			must(t, err)
		}
		for _, request := range queued {
			send(request)
		}
		k.send(OpNotifyReply, binary.NativeEndian.Uint64(message[outHeaderSize:]), 0, 0)
		return returned
	}
	in := fuse.WriteIn{Offset: page, Size: page, WriteFlags: fuse.WRITE_CACHE}
	in.InHeader = fuse.InHeader{Length: uint32(len(BytesOf(&in))) + page, Opcode: OpWrite, Unique: 2, NodeId: 1}

	waiting := invalidate(0, 0, slices.Concat(BytesOf(&in), make([]byte, page)))
	<-invalidate(0, page)
	<-invalidate(2*page, 0)
	if tasks.Closed(waiting) {
		t.Error("the invalidation has returned before the WRITE was served")
	}
	close(served)
	<-waiting
}
