package kcache

import (
	"cmp"
	"context"
	"math"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// The kernel locks a page that has no contents yet until the page's READ or WRITE is answered, and
// an invalidation blocks at such a page. At times the mount must drop a file's pages although it
// cannot answer that request, for example:
//
//   - The file's group is down, and a program has got a lock. Its mapping must not show old bytes
//     (U24).
//   - The WRITE is waiting for another mount, which is in turn waiting for this drop (recalls.go).
//
// So the mount remembers the pages of the requests in progress, and drops the ranges around those
// pages.

// lockedPages holds the requests for which the kernel may have locked pages of a file. The zero value is
// ready to use.
type lockedPages struct {
	mu       sync.Mutex
	requests []*pageRequest
	added    uint64 // see count
}

type pageRequest struct {
	from, to int64 // whole pages
	write    bool
	held     bool // see hold; guarded by lockedPages.mu
	repeat   bool // see repeatReads; guarded by lockedPages.mu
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
	l.added++
	return r
}

// remove forgets a request, and reports whether repeatReads was called meanwhile.
func (l *lockedPages) remove(r *pageRequest) (repeat bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests = slices.DeleteFunc(l.requests, func(other *pageRequest) bool { return other == r })
	return r.repeat
}

// hold makes a READ wait until a channel is closed. The READ must then be repeated, so a drop need
// not wait for its pages. A drop must not either: the READ may be waiting for a truncation, that for
// another mount's write, and that write for the drop.
func (l *lockedPages) hold(ctx context.Context, r *pageRequest, until <-chan struct{}) error {
	l.mu.Lock()
	r.held = true
	l.added++
	l.mu.Unlock()
	return state.WaitKillable(ctx, func(ctx context.Context) error {
		select {
		case <-until:
			return nil
		case <-ctx.Done():
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for a truncation")
		}
	})
}

// repeatReads makes the READs in progress fetch their bytes again before they reply.
func (l *lockedPages) repeatReads() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.requests {
		r.repeat = true
	}
}

// A requestFilter selects the requests whose pages a drop leaves out.
type requestFilter func(*pageRequest) bool

func heldReads(r *pageRequest) bool          { return r.held }
func writesAndHeldReads(r *pageRequest) bool { return r.write || r.held }
func allRequests(*pageRequest) bool          { return true }

// list returns some of the requests, ordered by offset.
func (l *lockedPages) list(wanted requestFilter) (all []pageRequest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.requests {
		if wanted(r) {
			all = append(all, *r)
		}
	}
	slices.SortFunc(all, func(a, b pageRequest) int { return cmp.Compare(a.from, b.from) })
	return all
}

// count returns the number of calls of add and hold.
func (l *lockedPages) count() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.added
}

// dropAllPages drops the cached pages of a file, whether or not its group is down.
func (p *pageInvalidator) dropAllPages(n *Inode) {
	if state.IsDown(p.store, p.store.DataShard(n.Ino)) {
		p.dropDuringOutage(p.ctx, n)
	} else {
		p.dropPages(n, 0)
	}
}

// dropDuringOutage drops the cached pages of a file, and makes the READs in progress fetch their
// bytes again.
func (p *pageInvalidator) dropDuringOutage(ctx context.Context, n *Inode) {
	n.mutableFile().remote.locked.repeatReads()
	p.dropAroundRequests(ctx, n, allRequests)
}

// dropAroundRequests drops the cached pages of a file without waiting for some of the file's requests.
// It does wait for a dirty page, which the kernel first writes out.
func (p *pageInvalidator) dropAroundRequests(ctx context.Context, n *Inode, around requestFilter) {
	locked := &n.mutableFile().remote.locked
	done := make(chan struct{}, 1)
	attempt := func() {
		p.dropAround(n, locked.list(around))
		tasks.Poke(done)
	}
	known := locked.count()
	go attempt()
	_ = state.WaitKillable(ctx, func(ctx context.Context) error {
		for pause := time.Millisecond; ; pause = min(2*pause, state.OutagePollInterval) {
			select {
			case <-done:
				return nil
			case <-ctx.Done():
				return errs.Wrap(errs.Interrupted, ctx.Err(), "dropping pages")
			case <-time.After(pause):
			}
			if count := locked.count(); count != known { // a new request may have stopped the last attempt
				known = count
				go attempt()
			}
		}
	})
}

func (p *pageInvalidator) dropAround(n *Inode, busy []pageRequest) {
	from := int64(0)
	for _, r := range busy {
		if r.from > from {
			_ = p.kernel.InvalidatePages(n.Node, from, r.from-from)
		}
		if r.write {
			p.dropUnlessLocked(n, r.from)
		}
		from = max(from, r.to)
	}
	p.dropPages(n, from)
}

// dropUnlessLocked drops the last page of a WRITE. If that page had contents before the write, the
// page is unlocked and must go now. Otherwise the kernel keeps the page locked, and no reader can
// see it. The request does not say which is the case, so dropUnlessLocked tries.
func (p *pageInvalidator) dropUnlessLocked(n *Inode, page int64) {
	untilBlocked(func() { _ = p.kernel.InvalidatePages(n.Node, page, int64(pageSize)) })
}

// maxBlockedCheck bounds the wait of untilBlocked if this process cannot see the state of its own
// threads.
const maxBlockedCheck = 200 * time.Millisecond

// untilBlocked makes a call that locks one page. It returns when the call has returned, or is waiting for
// the lock. The call then goes on as soon as the page is unlocked.
func untilBlocked(call func()) {
	started := make(chan uint32, 1)
	done := make(chan struct{})
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer close(done)
		started <- uint32(unix.Gettid())
		call()
	}()
	thread := <-started
	deadline := time.Now().Add(maxBlockedCheck)
	for {
		blocked, known := proc.IsBlocked(thread)
		if blocked || !known && time.Now().After(deadline) {
			return
		}
		select {
		case <-done:
			return
		case <-time.After(100 * time.Microsecond):
		}
	}
}
