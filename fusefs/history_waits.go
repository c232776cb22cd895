package fusefs

import (
	"bytes"
	"context"
	"encoding/binary"
	"sync"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/vfs"
)

// History is read through many index.Readers and through Archive, which wait for as long as a group is
// down. So the handlers do not end such a wait themselves, as with fetch. Instead the mount answers in
// their place once the caller is killed or the Store has given up on a group that they use, and discards
// their result: receiveCall does so for a call, and loop.handleWatched for a request.

// A watchedRequest reads history that may be remote.
type watchedRequest struct {
	overdue func() fuse.Status // fails once the request should no longer wait
	// end must be called after the handler. discarded is the body of a successful reply that was not sent.
	end func(discarded []byte)
}

// watchedRequests maps the IDs of the watched requests to contexts with their readSets.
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

// watch returns nil unless a request may wait for history, and changes nothing that end cannot undo. The
// exception is MKDIR in @snapshots, which reads history only after it has submitted its operation.
func (f *filesystem) watch(h header, request []byte) *watchedRequest {
	switch h.opcode {
	case opLookup, opGetattr, opStatx, opReadlink, opOpen, opRead, opLseek, opGetxattr, opListxattr,
		opOpendir, opReaddir, opReaddirplus, opIoctl, opMkdir:
	default:
		return nil
	}
	if f.store.Local() {
		return nil
	}
	timeTravel := h.opcode == opLookup && bytes.IndexByte(request[inHeaderSize:], '@') >= 0
	if n := f.nodes.find(h.node); n == nil || n.live() && !timeTravel {
		return nil
	}
	reads := new(vfs.ReadSet)
	f.watched.count.Add(1)
	f.watched.contexts.Store(h.unique, reads.Track(f.ctx))
	return &watchedRequest{
		overdue: func() fuse.Status { return f.toStatus("read history", reads.Overdue(f.store)) },
		end: func(discarded []byte) {
			f.watched.contexts.Delete(h.unique)
			f.watched.count.Add(-1)
			if len(discarded) < 8 {
				return
			}
			switch id := binary.NativeEndian.Uint64(discarded); { // the first field of these replies
			case h.opcode == opLookup && id != 0, h.opcode == opMkdir:
				f.Forget(id, 1)
			case h.opcode == opOpen:
				f.Release(nil, &fuse.ReleaseIn{Fh: id})
			case h.opcode == opOpendir:
				f.ReleaseDir(&fuse.ReleaseIn{Fh: id})
			}
		},
	}
}
