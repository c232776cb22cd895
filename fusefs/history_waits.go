package fusefs

import (
	"bytes"
	"context"
	"encoding/binary"
	"sync"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/conn"
	"dfs/internal/fs/vfs"
)

// History is read through many index.Readers and through Archive, which wait for as long as a group is
// down. So the handlers do not end such a wait themselves, as with vfs.Fetch. Instead the mount answers in
// their place once the caller is killed or the Store has given up on a group that they use, and discards
// their result: receiveCall does so for a call, and the connection for a request.

// watchedRequests maps the IDs of the watched requests to contexts with their vfs.ReadSet.
type watchedRequests struct {
	count    atomic.Int32
	contexts sync.Map
}

// contextOf returns the context of a watched request, and mount for any other.
func (w *watchedRequests) contextOf(unique uint64, mount context.Context) context.Context {
	if w.count.Load() > 0 {
		if ctx, ok := w.contexts.Load(unique); ok {
			return ctx.(context.Context)
		}
	}
	return mount
}

// Watch returns nil unless a request may wait for history, and changes nothing that End cannot undo. The
// exception is MKDIR in @snapshots, which reads history only after it has submitted its operation.
func (f *filesystem) Watch(h conn.Header, request []byte) *conn.Watch {
	switch h.Opcode {
	case conn.OpLookup, conn.OpGetattr, conn.OpStatx, conn.OpReadlink, conn.OpOpen, conn.OpRead, conn.OpLseek,
		conn.OpGetxattr, conn.OpListxattr, conn.OpOpendir, conn.OpReaddir, conn.OpReaddirplus, conn.OpIoctl,
		conn.OpMkdir:
	default:
		return nil
	}
	timeTravel := h.Opcode == conn.OpLookup && bytes.IndexByte(request[conn.InHeaderSize:], '@') >= 0
	if h.Node&historicalBit == 0 && !timeTravel {
		return nil
	}
	reads := new(vfs.ReadSet)
	f.watched.count.Add(1)
	f.watched.contexts.Store(h.Unique, reads.Track(f.ctx))
	return &conn.Watch{
		Overdue: func() fuse.Status { return f.toStatus("read history", reads.Overdue(f.store)) },
		End: func(discarded []byte) {
			f.watched.contexts.Delete(h.Unique)
			f.watched.count.Add(-1)
			if len(discarded) < 8 {
				return
			}
			switch id := binary.NativeEndian.Uint64(discarded); { // the first field of these replies
			case h.Opcode == conn.OpLookup && id != 0, h.Opcode == conn.OpMkdir:
				f.Forget(id, 1)
			case h.Opcode == conn.OpOpen:
				f.Release(nil, &fuse.ReleaseIn{Fh: id})
			case h.Opcode == conn.OpOpendir:
				f.ReleaseDir(&fuse.ReleaseIn{Fh: id})
			}
		},
	}
}
