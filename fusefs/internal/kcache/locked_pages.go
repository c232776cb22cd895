package kcache

import (
	"cmp"
	"context"
	"math"
	"os"
	"slices"
	"sync"
	"time"

	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// When a lock is granted while the group of an open file is down, the mount drops the file's pages, so
// that a mapping waits for the group instead of showing old bytes (U24). But the kernel locks a page that
// has no contents yet until its READ or WRITE is answered, and an invalidation stops there. So the mount
// remembers those pages, and drops the ones around them.

// lockedPages holds the requests for which the kernel may have locked pages of a file. The zero value is
// ready to use.
type lockedPages struct {
	mu       sync.Mutex
	requests []*pageRequest
}

type pageRequest struct {
	from, to int64 // whole pages
	write    bool
	skipped  bool // an invalidation has left out the pages; guarded by lockedPages.mu
}

// add records a request for the bytes in [from, to).
func (l *lockedPages) add(from, to int64, write bool) *pageRequest {
	page := int64(os.Getpagesize())
	r := &pageRequest{
		from: from &^ (page - 1), to: (min(to, math.MaxInt64-page) + page - 1) &^ (page - 1), write: write,
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests = append(l.requests, r)
	return r
}

// remove forgets a request, and reports whether an invalidation has left out its pages.
func (l *lockedPages) remove(r *pageRequest) (skipped bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests = slices.DeleteFunc(l.requests, func(other *pageRequest) bool { return other == r })
	return r.skipped
}

// skip marks all requests as skipped, and returns them as they were before, ordered by offset.
func (l *lockedPages) skip() (all []pageRequest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.requests {
		all, r.skipped = append(all, *r), true
	}
	slices.SortFunc(all, func(a, b pageRequest) int { return cmp.Compare(a.from, b.from) })
	return all
}

// dropAllPages drops the cached pages of a file, whether or not its group is down.
func (p *pageInvalidator) dropAllPages(n *Inode) {
	if vfs.IsDown(p.store, p.store.DataShard(n.Ino)) {
		p.dropUnverified(p.ctx, n)
	} else {
		p.dropPages(n, 0)
	}
}

// dropUnverified drops the cached pages of a file whose group is down. It waits for the group if a page
// is dirty, because the kernel writes that back first.
func (p *pageInvalidator) dropUnverified(ctx context.Context, n *Inode) {
	locked, done := &n.mutableFile().remote.locked, make(chan struct{}, 1)
	poll := time.NewTicker(vfs.OutagePollInterval)
	defer poll.Stop()
	drop := func(busy []pageRequest) {
		from := int64(0)
		for _, r := range busy {
			if r.from > from {
				_ = p.kernel.InvalidatePages(n.Node, from, r.from-from)
			}
			from = max(from, r.to)
		}
		p.dropPages(n, from)
		tasks.Poke(done)
	}
	isNew := func(r pageRequest) bool { return !r.skipped }
	_ = vfs.WaitKillable(ctx, func(ctx context.Context) error {
		for first := true; ; first = false {
			busy := locked.skip()
			for _, r := range busy {
				if r.write && isNew(r) {
					p.dropUnlessLocked(n, r)
				}
			}
			if first || slices.ContainsFunc(busy, isNew) { // a new request may have stopped the last attempt
				go drop(busy)
			}
			select {
			case <-done:
				return nil
			case <-ctx.Done():
				return errs.Wrap(errs.Interrupted, ctx.Err(), "dropping pages")
			case <-poll.C:
			}
		}
	})
}

// dropUnlessLocked drops the page of a WRITE. The kernel has locked it only if it has no contents.
func (p *pageInvalidator) dropUnlessLocked(n *Inode, r pageRequest) {
	limited, cancel := context.WithTimeout(p.ctx, vfs.DownAfter)
	defer cancel()
	_ = awaitKernel(limited, func() { _ = p.kernel.InvalidatePages(n.Node, r.from, r.to-r.from) })
}
