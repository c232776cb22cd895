package kcache

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// pageInvalidator drops the kernel's pages of the files that other mounts change (U2).
//
// The kernel fetches a file's attributes before it reads cached pages, and drops the pages if the
// mtime has changed. The mount cannot rely on that. The kernel ignores the reply if a local write
// has completed meanwhile, or if other attributes have arrived, even older attributes. The read
// would then return the old pages.
//
// So the mount marks each changed file as stale, and the next GETATTR waits until the mount has
// dropped the pages itself. The drop makes the kernel ignore the reply to that GETATTR too, so the
// mount also raises the kernel's size by a notification.
//
// An access through a mapping sends no request. For mappings, the mount drops the pages after
// invalidateDelay, when a program locks the file, or when the writer recalls the pages
// (recalls.go).
type pageInvalidator struct {
	ctx    context.Context // ends with the mount
	store  Store
	reads  *vfs.FileReader
	nodes  Nodes
	log    *slog.Logger
	kernel Kernel
	// awaitProgress is proc.AwaitProgress, except in tests.
	awaitProgress func(thread uint32, deadline time.Time)

	revalidator *sizeRevalidator
	wake        chan struct{}
	count       atomic.Int32 // len(stale)
	sawTruncate atomic.Bool  // another node has ever truncated a file that was open here

	mu    sync.Mutex
	seq   uint64 // sequence number of the latest mark
	stale map[ids.Ino]staleMark
}

// staleMark records that a file's cached pages are out of date.
type staleMark struct {
	seq   uint64
	due   time.Time
	since hlc.Timestamp // time of the first change missing from the cache; 0 if unknown
	taken bool          // run has started to invalidate the file
}

// invalidateDelay is how long a mapping may show stale data. The delay merges bursts of changes,
// and a reader of the file usually triggers the invalidation sooner.
const invalidateDelay = 10 * time.Millisecond

func newPageInvalidator(ctx context.Context, cfg *Config) *pageInvalidator {
	p := &pageInvalidator{
		ctx: ctx, store: cfg.Store, reads: cfg.FS.Reads, nodes: cfg.Nodes, log: cfg.Logger, kernel: cfg.Kernel,
		wake: make(chan struct{}, 1), stale: map[ids.Ino]staleMark{}, awaitProgress: proc.AwaitProgress,
	}
	p.revalidator = newSizeRevalidator(cfg.OpenRoot, p.markStale)
	return p
}

// markStale schedules the invalidation of a file's pages. Call it after the change is applied and
// before replying to any request that must observe it.
func (p *pageInvalidator) markStale(ino ids.Ino) { p.markStaleAt(ino, 0) }

// markStaleAt is markStale for a change with a known timestamp.
func (p *pageInvalidator) markStaleAt(ino ids.Ino, at hlc.Timestamp) {
	if p.nodes.Inode(ino) == nil {
		return
	}
	p.mu.Lock()
	s, known := p.stale[ino]
	if !known {
		p.count.Add(1)
		s.due = time.Now().Add(invalidateDelay)
	}
	p.seq++
	s.seq = p.seq
	if at != 0 {
		s.since = min(cmp.Or(s.since, at), at)
	}
	p.stale[ino] = s
	p.mu.Unlock()
	if !known {
		tasks.Poke(p.wake)
	}
}

// run invalidates files whose delay has elapsed, until ctx ends.
func (p *pageInvalidator) run(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var running sync.WaitGroup
	defer running.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
		case <-timer.C:
		}
		due, next := p.due(time.Now())
		for _, ino := range due {
			switch n := p.nodes.Inode(ino); {
			case n == nil:
				p.clearMark(ino, math.MaxUint64)
			case p.store.Colocated(p.store.DataShard(ino)) && !n.SizeMayBeStale():
				p.invalidateIfStale(p.ctx, n) // the mount's context: finish even if a pause stops run
				if n.SizeMayBeStale() || n.needsNarrowing() {
					running.Go(func() { p.refresh(p.ctx, n) })
				}
			default: // an unavailable group, or the lock of an inode, must not delay other files
				running.Go(func() { p.refresh(p.ctx, n) })
			}
		}
		if next > 0 {
			timer.Reset(next)
		}
	}
}

// due returns the files to invalidate now, and the time until the next one is due, or 0 if there is
// none.
func (p *pageInvalidator) due(now time.Time) (due []ids.Ino, next time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for ino, s := range p.stale {
		switch wait := s.due.Sub(now); {
		case s.taken:
		case wait <= 0:
			s.taken = true
			p.stale[ino] = s
			due = append(due, ino)
		case next == 0 || wait < next:
			next = wait
		}
	}
	return due, next
}

// refresh brings the kernel's pages and size of a file up to date with the changes reported so far.
func (p *pageInvalidator) refresh(ctx context.Context, n *Inode) {
	state.WillWait(ctx)
	p.invalidateIfStale(ctx, n)
	if n.SizeMayBeStale() {
		p.revalidateSize(ctx, n)
		p.invalidateIfStale(ctx, n) // READs may have cached an earlier state meanwhile; see preTruncateState
	}
	p.narrowSize(ctx, n)
}

// invalidateIfStale invalidates a file's pages if it is marked stale. It waits for the kernel.
func (p *pageInvalidator) invalidateIfStale(ctx context.Context, n *Inode) {
	if n.invalidateMu.Lock(ctx) != nil {
		return
	}
	defer n.invalidateMu.Unlock()
	if s, marked := p.findMark(n.Ino); marked {
		p.noticeEarlierTruncate(n)
		p.invalidateNow(ctx, n)
		p.clearMark(n.Ino, s.seq)
	}
}

// invalidateNow drops a file's pages, and raises the kernel's size to the file's size. It cannot
// lower the size; the kernel finds an earlier end by a short read. The caller holds n.invalidateMu.
//
// The kernel's size must never exceed the size of the state from which a cached page was read, or
// read(2) returns the padding of that page. So invalidateNow reads the size before it drops the
// pages. In the other order, a page could be read after the drop, an append could follow, and the
// new size would cover that page's padding. For the same reason it leaves the size to
// revalidateSize while READs return the state from before a truncation.
func (p *pageInvalidator) invalidateNow(ctx context.Context, n *Inode) {
	if state.IsRemote(p.store, p.store.DataShard(n.Ino)) && !n.IsOpen() {
		p.dropPages(n, 0)
		return // the kernel fetches the size after the next open
	}
	before, err := p.reads.ReportedAttr(ctx, &n.File)
	p.dropPadding(ctx, n, 0)
	// A reply that is on its way may still set the size back; see ExpectSizeReply.
	if n.file().remote.sizeInReply.Load() && n.IsOpen() {
		p.askForRevalidation(n)
	}
	if err != nil || before.Size <= n.minSize.Load() {
		return // the next read reports any error
	}
	p.protectDirectAppends(n, before.Size)
	n.NoteSize(before.Size)                          // raises maxSize before the kernel can have that size
	old := n.minSize.Swap(before.Size)               // before the read, so that a concurrent truncation's NoteSize prevails
	after, err := p.reads.ReportedAttr(ctx, &n.File) // a local truncation may have come in between
	size := min(before.Size, after.Size)
	if err != nil || size == 0 || n.file().remote.sizeMayBeStale() && p.revalidator.running.Load() ||
		p.extendSize(n, size) != nil { // on failure, the next read finds the end of file
		size = min(size, old)
	}
	n.NoteSize(size)
}

func (p *pageInvalidator) dropPages(n *Inode, from int64) {
	if err := p.kernel.InvalidatePages(n.Node, from, 0); err != nil && p.ctx.Err() == nil {
		p.log.Warn("page cache invalidation failed", "inode", n.Ino, "error", err)
	}
}

// findMark returns a file's stale mark, if it has one.
func (p *pageInvalidator) findMark(ino ids.Ino) (staleMark, bool) {
	if p.count.Load() == 0 {
		return staleMark{}, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s, ok := p.stale[ino]
	return s, ok
}

// isStale reports whether a file's cached pages or size may lack a remote change.
func (p *pageInvalidator) isStale(n *Inode) bool {
	_, marked := p.findMark(n.Ino)
	return marked || n.SizeMayBeStale()
}

// clearMark removes a file's mark, unless the mark is newer than seq. A newer mark stands for a
// change during the invalidation, which pages that were read meanwhile may lack. clearMark
// schedules such a file again, because updating a mark does not wake run.
func (p *pageInvalidator) clearMark(ino ids.Ino, seq uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s, ok := p.stale[ino]
	if !ok {
		return
	}
	if s.seq <= seq {
		delete(p.stale, ino)
		p.count.Add(-1)
		return
	}
	s.due = time.Now().Add(invalidateDelay)
	s.since = 0
	s.taken = false
	p.stale[ino] = s
	tasks.Poke(p.wake)
}
