package fusefs

import (
	"context"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// asking is what a node knows of what the kernel knows about a file.
type kernelCacheState struct {
	minSize atomic.Int64 // the least length that it may take the file to have

	// telling is held while the kernel is told to forget pages. Who holds it waits for the kernel, which may wait for reads
	// and writes of pages to be answered: neither they nor a reader of requests may wait for it.
	invalidateMu killableMutex
}

// shorter notes that the kernel may take the file to be no longer than that.
func (a *kernelCacheState) lowerSize(size int64) {
	for old := a.minSize.Load(); size < old && !a.minSize.CompareAndSwap(old, size); old = a.minSize.Load() {
	}
}

// told is called with what the kernel will be told about a file. Who asks in order to read the pages that the kernel has
// must not find old ones afterwards.
func (g *pageInvalidator) beforeAttrReply(ctx context.Context, n *node, a *fuse.Attr, reads bool) {
	c, ok := ctx.(*caller)
	detached := ok && g.isDetached(c.unique)
	if end := n.file().eof.appending.Load(); end > 0 && detached {
		if n.kernel.invalidateMu.lock(ctx) == nil {
			n.kernel.invalidateMu.unlock()
		}
	} else if end > 0 { // asked before the append was submitted
		a.Size = min(a.Size, uint64(end-1))
	}
	n.kernel.lowerSize(int64(a.Size))
	if ok && g.revalidator.isCaller(c) { // he is waited for
		if u := n.state.Load(); u != nil {
			u.remote.revalidatedAt.Store(u.remote.last.Load())
		}
		return
	}
	if !reads || !g.isStale(n) {
		return // who asks to read will come
	}
	// A reader of requests may not wait for the kernel. What it answers came before the change was acknowledged (inline).
	if detached {
		g.invalidateIfStale(ctx, n)
		g.revalidateSize(ctx, n)
	}
}
