package fusefs

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// forgetter makes this node's kernel forget the pages of files that other nodes change (U2).
//
// The kernel asks for a file's attributes before it reads pages that it has, but what it is told is not enough: it ignores
// attributes that it has asked for before it got others of the same file, or before a write of its own ended, even if
// those others are older. So a note is kept of each file that was changed, and whoever asks next gets the answer after
// the kernel was told to forget the pages. What the kernel reads after that is new, and attributes that it has asked for
// before it ignores. Only the length it must be told as well: it may believe in a shorter one.
//
// What is left are mappings that nobody asks about. For these the kernel is told a moment after the change, or when a program
// gets a lock of the file.
type pageInvalidator struct {
	f                *filesystem
	notifyInvalidate func(ino ids.Ino, from int64) error // the kernel, that it forgets the pages from an offset on
	extendSize       func(ino ids.Ino, size int64) error // has the kernel take the file to be at least so long
	revalidator      *sizeRevalidator
	isDetached       func(unique uint64) bool // says that a request may wait for the kernel
	wake             chan struct{}
	count            atomic.Int32 // len(stale)
	appends          atomic.Int32 // calls of append

	mu    sync.Mutex
	seq   uint64 // of the last note
	stale map[ids.Ino]staleMark
}

// note is that a file was changed by another node.
type staleMark struct {
	seq   uint64
	due   time.Time
	since hlc.Timestamp // of the first change that the kernel's pages lack; 0 if unknown
}

// forgetDelay is how long a mapping may show what it was. Meanwhile whoever reads the file has most likely asked for its
// attributes, and of many changes the kernel is told once.
const invalidateDelay = 10 * time.Millisecond

func newPageInvalidator(f *filesystem, tell func(ino ids.Ino, from int64) error) *pageInvalidator {
	return &pageInvalidator{
		f: f, notifyInvalidate: tell, extendSize: func(ids.Ino, int64) error { return nil }, revalidator: &sizeRevalidator{mountPoint: f.cfg.MountPoint, requests: make(chan revalidation)}, isDetached: func(uint64) bool { return true },
		wake: make(chan struct{}, 1), stale: map[ids.Ino]staleMark{},
	}
}

// applied is called with each operation in order of delivery, by the engine: it must not block.
func (p *pageInvalidator) applied(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	if sub == ids.Namespace {
		p.f.locks.onApply(op)
		if namespace.ChangesFlags(op) || namespace.ChangesQuotas(op) {
			p.f.ruleChanges.Add(1)
			p.f.quotas.reset()
		}
		p.f.reaper.poke() // it may have made an orphan; looking costs less than reading each operation
		return
	}
	if origin == p.f.store.Self() {
		return // the kernel that wrote it has it
	}
	o, err := objects.Decode(op)
	if err != nil {
		return
	}
	if ino := objects.Writes(o); ino != 0 {
		if n := p.f.nodes.findLive(ino); n != nil {
			_, truncated := o.(objects.Truncate)
			p.recordRemoteChange(n, at, truncated)
			p.f.writeback.markShared(n)
		}
		p.markStaleAt(ino, at)
	}
	if o, ok := o.(objects.Closed); ok {
		p.f.onRemoteClose(o.Inos)
	}
}

// note has the kernel forget a file's pages soon. The change shows already, and who must see it has not been answered.
func (p *pageInvalidator) markStale(ino ids.Ino) { p.markStaleAt(ino, 0) }

// noteAt is note for a change whose time is known.
func (p *pageInvalidator) markStaleAt(ino ids.Ino, at hlc.Timestamp) {
	if p.f.nodes.findLive(ino) == nil {
		return
	}
	p.mu.Lock()
	s, known := p.stale[ino]
	if !known {
		p.count.Add(1)
		s.due = time.Now().Add(invalidateDelay)
	}
	p.seq++
	s.seq, s.since = p.seq, cmp.Or(s.since, at)
	p.stale[ino] = s
	p.mu.Unlock()
	if !known {
		poke(p.wake)
	}
}

// run tells the kernel of what nobody asks about, until the mount is gone.
func (p *pageInvalidator) run(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
		case <-timer.C:
		}
		due, next := p.due(time.Now())
		for _, ino := range due {
			if n := p.f.nodes.findLive(ino); n != nil {
				p.invalidateIfStale(p.f.ctx, n) // whole, also if run is to end for a pause
				p.revalidateSize(p.f.ctx, n)
			} else {
				p.clearMark(ino, math.MaxUint64)
			}
		}
		if next > 0 {
			timer.Reset(next)
		}
	}
}

// due returns the files that the kernel is to be told of now, and when to look again, if there are others.
func (p *pageInvalidator) due(now time.Time) (due []ids.Ino, next time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for ino, s := range p.stale {
		switch wait := s.due.Sub(now); {
		case wait <= 0:
			due = append(due, ino)
		case next == 0 || wait < next:
			next = wait
		}
	}
	return due, next
}

// remind makes the kernel forget a file's pages, unless somebody else has since the last change. It waits for the kernel.
func (p *pageInvalidator) invalidateIfStale(ctx context.Context, n *node) {
	if n.kernel.invalidateMu.lock(ctx) != nil {
		return
	}
	defer n.kernel.invalidateMu.unlock()
	if s, marked := p.findMark(n.ino); marked {
		p.invalidateNow(ctx, n)
		p.clearMark(n.ino, s.seq)
	}
}

// renew returns when mappings of a file show all that was acknowledged before it was called, and the kernel knows where the file ends.
func (p *pageInvalidator) revalidate(ctx context.Context, n *node) {
	if _, err := p.f.contents(ctx, n); err != nil {
		return // who reads is told so
	}
	if _, marked := p.findMark(n.ino); marked {
		p.invalidateIfStale(ctx, n)
	}
	p.revalidateSize(ctx, n)
}

// renewOpen returns when the mappings of all files show the changes applied here so far.
func (p *pageInvalidator) revalidateOpenFiles(ctx context.Context) {
	if p.count.Load() == 0 {
		return
	}
	p.mu.Lock()
	stale := slices.Collect(maps.Keys(p.stale))
	p.mu.Unlock()
	for _, ino := range stale {
		if n := p.f.nodes.findLive(ino); n != nil && p.f.nodes.isOpen(n) {
			p.invalidateIfStale(ctx, n)
			p.revalidateSize(ctx, n)
		}
	}
}

// insist makes the kernel forget a file's pages now, and know of at least the length that the file has: it may ignore the
// answer that says so. That the file is shorter it sees by what it reads. The caller has n.asked.telling.
func (p *pageInvalidator) invalidateNow(ctx context.Context, n *node) {
	p.dropPages(n, 0)
	a, err := p.f.fileAttr(ctx, n)
	if err != nil || a.Size <= n.kernel.minSize.Load() {
		return // an error is the next reader's, too
	}
	if p.extendSize(n.ino, a.Size) == nil { // else the end of the file is seen by the next read
		n.kernel.minSize.Store(a.Size)
	}
}

func (p *pageInvalidator) dropPages(n *node, from int64) {
	if err := p.notifyInvalidate(n.ino, from); err != nil && p.f.ctx.Err() == nil {
		p.f.throttled.warn("the kernel could not be told to forget pages", "inode", n.ino, "error", err)
	}
}

// noted returns the note of a file.
func (p *pageInvalidator) findMark(ino ids.Ino) (staleMark, bool) {
	if p.count.Load() == 0 {
		return staleMark{}, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s, ok := p.stale[ino]
	return s, ok
}

// behind reports whether the kernel may not know yet of what others did to a file.
func (p *pageInvalidator) isStale(n *node) bool {
	_, marked := p.findMark(n.ino)
	return marked || n.file().remote.sizeMayBeStale()
}

// drop takes a note away. If there was a change after it, that is due anew: nobody was woken for it.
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
	s.due, s.since = time.Now().Add(invalidateDelay), 0
	p.stale[ino] = s
	poke(p.wake)
}
