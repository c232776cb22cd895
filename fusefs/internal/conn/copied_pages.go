package conn

import (
	"context"
	"math"
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/leaf/tasks"
)

// A kernel without kernel.WriteInPlace copies a dirty page for its WRITE, and the page is clean at once. An
// invalidation then drops the page without waiting for that WRITE (fuse_launder_folio in Linux's fs/fuse/file.c).
//
// Whoever invalidates pages relies on that wait. For example, lseek(2) invalidates a hole, and then looks whether a
// store through a mapping has filled the hole. If the periodic page-out had just copied the page, lseek(2) would
// still report a hole, and cp would copy zeros. So on those kernels the Conn waits for such WRITEs itself.

// WriteInPlaceMinor is the FUSE version of Linux 6.16, which stopped copying dirty pages.
const WriteInPlaceMinor = 44

// A byteRange is a part of a file. It excludes the byte at to.
type byteRange struct{ from, to uint64 }

// pagedOut returns the bytes of a request if it is a WRITE of dirty pages, and otherwise an empty range.
func pagedOut(h Header, request []byte) byteRange {
	var in fuse.WriteIn
	if h.Opcode != OpWrite || copy(BytesOf(&in), request) < len(BytesOf(&in)) || in.WriteFlags&fuse.WRITE_CACHE == 0 {
		return byteRange{}
	}
	return byteRange{in.Offset, in.Offset + uint64(in.Size)}
}

// awaitCopiedPages waits until the WRITEs of dirty pages that the kernel has sent for a part of a file have been
// served. The arguments are those of InvalidatePages. The wait also ends when nobody reads requests any more.
func (c *Conn) awaitCopiedPages(node uint64, from, length int64) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		defer cancel()
		for tasks.Sleep(ctx, quiesceAttempt) {
			if tasks.Closed(c.done) || c.isIdle() {
				return
			}
		}
	}()
	dropped := byteRange{uint64(from), uint64(from + length)}
	if length == 0 {
		dropped.to = math.MaxUint64
	}
	if c.awaitHeldBack(ctx, slices.Values([]uint64{node})) != nil {
		return
	}
	_ = c.background.await(ctx, func(r backgroundRequest) bool { // it fails only if ctx ends
		return r.Node == node && r.pagedOut.from < dropped.to && dropped.from < r.pagedOut.to
	})
}
