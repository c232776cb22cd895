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
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// pageInvalidator performs page cache invalidation for files that other nodes change (U2).
//
// The kernel fetches a file's attributes before it reads cached pages, but returning new ones is
// not enough: it ignores the reply if other attributes arrived, even older ones, or a local write
// completed after it sent the request. So each changed file is marked stale, and the next attribute
// request waits until the pages are invalidated. From then on the kernel reads fresh data and
// ignores replies to earlier requests. It must also be sent the file size, because its cached size
// may be too small.
//
// Accesses through mappings send no requests. For them, the pages are invalidated after
// invalidateDelay, when an application locks the file, or when the writer recalls them (recalls.go).
type pageInvalidator struct {
	ctx    context.Context // ends with the mount
	store  vfs.Store
	reads  *vfs.StateReader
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
		ctx: ctx, store: cfg.FS.Store(), reads: cfg.FS.Reads, nodes: cfg.Nodes, log: cfg.Logger, kernel: cfg.Kernel,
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
				if n.SizeMayBeStale() {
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
	vfs.WillWait(ctx)
	p.invalidateIfStale(ctx, n)
	if n.SizeMayBeStale() {
		p.revalidateSize(ctx, n)
		p.invalidateIfStale(ctx, n) // READs have returned an earlier state meanwhile
	}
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

// invalidateNow invalidates a file's pages and raises the kernel's cached size to the actual size,
// since the kernel may ignore the size in a reply. It detects a smaller size by a short read. The
// caller holds n.invalidateMu.
//
// The kernel fills the rest of a page with zeros, so its size must never exceed that of the state from
// which it has read a page. The size is therefore taken before the pages are invalidated, and is left
// to revalidateSize while reads show the state before a truncation.
func (p *pageInvalidator) invalidateNow(ctx context.Context, n *Inode) {
	if vfs.IsRemote(p.store, p.store.DataShard(n.Ino)) && !n.IsOpen() {
		p.dropPages(n, 0)
		return // the kernel fetches the size after the next open
	}
	before, err := p.reads.ReportedAttr(ctx, &n.File)
	p.dropPadding(ctx, n, 0)
	if n.file().remote.sizeInReply.Load() && n.IsOpen() { // the reply to a truncation may yet lower minSize
		p.askForRevalidation(n)
	}
	if err != nil || before.Size <= n.minSize.Load() {
		return // the next read reports any error
	}
	p.protectDirectAppends(n, before.Size)
	n.NoteSize(before.Size)                          // raises maxSize before the kernel can have that size
	old := n.minSize.Swap(before.Size)               // first, so that a concurrent NoteSize prevails
	after, err := p.reads.ReportedAttr(ctx, &n.File) // a local truncation may have come in between
	size := min(before.Size, after.Size)
	if err != nil || size == 0 || n.file().remote.sizeMayBeStale() && p.revalidator.running.Load() ||
		p.kernel.ExtendSize(n.Node, size) != nil { // on failure, the next read finds the end of file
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

// clearMark removes a file's mark unless it is newer than seq. A newer mark is rescheduled, because
// updating a mark does not wake run.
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
	s.due, s.since, s.taken = time.Now().Add(invalidateDelay), 0, false
	p.stale[ino] = s
	tasks.Poke(p.wake)
}
