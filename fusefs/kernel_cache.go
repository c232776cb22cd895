package fusefs

import (
	"context"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/vfs"
)

// kernelCacheState tracks what the kernel has cached about a regular file.
type kernelCacheState struct {
	minSize atomic.Int64 // lower bound on the kernel's cached file size
	// truncatedClosed is set if another node has truncated the file since it was last open here.
	truncatedClosed atomic.Bool

	// invalidateMu is held during page cache invalidation. The kernel may block the holder until
	// page reads and writes have replies, so neither their handlers nor a reader of requests may
	// wait for it.
	invalidateMu vfs.Mutex
}

// lowerSize records that the kernel's cached file size may be as small as size.
func (a *kernelCacheState) lowerSize(size int64) {
	for old := a.minSize.Load(); size < old && !a.minSize.CompareAndSwap(old, size); old = a.minSize.Load() {
	}
}

// beforeAttrReply is called with the attributes that are about to be sent to the kernel. If reads
// is set, the kernel may go on to read cached pages, so stale ones are invalidated first.
func (p *pageInvalidator) beforeAttrReply(ctx context.Context, n *node, a *fuse.Attr, reads bool) {
	c, ok := ctx.(*vfs.Caller)
	detached := ok && p.isDetached(c.Request)
	if ok {
		if r := p.revalidator.of(c.Thread); r != nil && r.n == n && r.isLocked() {
			r.sending(a)
			return
		}
	}
	if end := n.file().eof.appending.Load(); end > 0 && detached {
		if n.kernel.invalidateMu.Lock(ctx) == nil {
			n.kernel.invalidateMu.Unlock()
		}
	} else if end > 0 { // the request predates the append
		a.Size = min(a.Size, uint64(end-1))
	}
	n.kernel.lowerSize(int64(a.Size))
	if n.file().remote.sizeMayBeStale() && !p.revalidator.unusable.Load() {
		p.invalidateAttr(n.id) // makes the kernel ignore the size in this reply; see sizeRevalidator
	}
	if !reads || !p.isStale(n) {
		return // a read will send its own GETATTR
	}
	// A reader of requests must not wait for the kernel. It need not: a request that is served
	// inline arrived before the change was acknowledged (see canServeInline).
	if detached {
		p.refresh(ctx, n)
	}
}
