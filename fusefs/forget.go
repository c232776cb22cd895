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
type forgetter struct {
	f        *filesystem
	tell     func(ino ids.Ino, from int64) error // the kernel, that it forgets the pages from an offset on
	lengthen func(ino ids.Ino, size int64) error // has the kernel take the file to be at least so long
	measurer *measurer
	apart    func(unique uint64) bool // says that a request may wait for the kernel
	wake     chan struct{}
	count    atomic.Int32 // len(stale)
	appends  atomic.Int32 // calls of append

	mu    sync.Mutex
	seq   uint64 // of the last note
	stale map[ids.Ino]note
}

// note is that a file was changed by another node.
type note struct {
	seq   uint64
	due   time.Time
	since hlc.Timestamp // of the first change that the kernel's pages lack; 0 if unknown
}

// forgetDelay is how long a mapping may show what it was. Meanwhile whoever reads the file has most likely asked for its
// attributes, and of many changes the kernel is told once.
const forgetDelay = 10 * time.Millisecond

func newForgetter(f *filesystem, tell func(ino ids.Ino, from int64) error) *forgetter {
	return &forgetter{
		f: f, tell: tell, lengthen: func(ids.Ino, int64) error { return nil }, measurer: &measurer{mountPoint: f.cfg.MountPoint, wanted: make(chan measurement)}, apart: func(uint64) bool { return true },
		wake: make(chan struct{}, 1), stale: map[ids.Ino]note{},
	}
}

// applied is called with each operation in order of delivery, by the engine: it must not block.
func (g *forgetter) applied(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	if sub == ids.Namespace {
		g.f.locks.applied(op)
		if namespace.ChangesFlags(op) || namespace.ChangesQuotas(op) {
			g.f.ruleChanges.Add(1)
			g.f.quotas.forget()
		}
		g.f.reaper.poke() // it may have made an orphan; looking costs less than reading each operation
		return
	}
	if origin == g.f.store.Self() {
		return // the kernel that wrote it has it
	}
	o, err := objects.Decode(op)
	if err != nil {
		return
	}
	if ino := objects.Writes(o); ino != 0 {
		if n := g.f.nodes.known(ino); n != nil {
			_, cut := o.(objects.Truncate)
			g.changed(n, at, cut)
			g.f.writeback.shared(n)
		}
		g.noteAt(ino, at)
	}
	if o, ok := o.(objects.Closed); ok {
		g.f.closedElsewhere(o.Inos)
	}
}

// note has the kernel forget a file's pages soon. The change shows already, and who must see it has not been answered.
func (g *forgetter) note(ino ids.Ino) { g.noteAt(ino, 0) }

// noteAt is note for a change whose time is known.
func (g *forgetter) noteAt(ino ids.Ino, at hlc.Timestamp) {
	if g.f.nodes.known(ino) == nil {
		return
	}
	g.mu.Lock()
	s, known := g.stale[ino]
	if !known {
		g.count.Add(1)
		s.due = time.Now().Add(forgetDelay)
	}
	g.seq++
	s.seq, s.since = g.seq, cmp.Or(s.since, at)
	g.stale[ino] = s
	g.mu.Unlock()
	if !known {
		poke(g.wake)
	}
}

// run tells the kernel of what nobody asks about, until the mount is gone.
func (g *forgetter) run(ctx context.Context) {
	pause := time.NewTimer(0)
	defer pause.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.wake:
		case <-pause.C:
		}
		due, next := g.due(time.Now())
		for _, ino := range due {
			if n := g.f.nodes.known(ino); n != nil {
				g.remind(g.f.ctx, n) // whole, also if run is to end for a pause
				g.shorten(g.f.ctx, n)
			} else {
				g.drop(ino, math.MaxUint64)
			}
		}
		if next > 0 {
			pause.Reset(next)
		}
	}
}

// due returns the files that the kernel is to be told of now, and when to look again, if there are others.
func (g *forgetter) due(now time.Time) (due []ids.Ino, next time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for ino, s := range g.stale {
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
func (g *forgetter) remind(ctx context.Context, n *node) {
	if n.asked.telling.lock(ctx) != nil {
		return
	}
	defer n.asked.telling.unlock()
	if s, noted := g.noted(n.ino); noted {
		g.insist(ctx, n)
		g.drop(n.ino, s.seq)
	}
}

// renew returns when mappings of a file show all that was acknowledged before it was called, and the kernel knows where the file ends.
func (g *forgetter) renew(ctx context.Context, n *node) {
	if _, err := g.f.contents(ctx, n); err != nil {
		return // who reads is told so
	}
	if _, noted := g.noted(n.ino); noted {
		g.remind(ctx, n)
	}
	g.shorten(ctx, n)
}

// renewOpen returns when the mappings of all files show the changes applied here so far.
func (g *forgetter) renewOpen(ctx context.Context) {
	if g.count.Load() == 0 {
		return
	}
	g.mu.Lock()
	stale := slices.Collect(maps.Keys(g.stale))
	g.mu.Unlock()
	for _, ino := range stale {
		if n := g.f.nodes.known(ino); n != nil && g.f.nodes.isOpen(n) {
			g.remind(ctx, n)
			g.shorten(ctx, n)
		}
	}
}

// insist makes the kernel forget a file's pages now, and know of at least the length that the file has: it may ignore the
// answer that says so. That the file is shorter it sees by what it reads. The caller has n.asked.telling.
func (g *forgetter) insist(ctx context.Context, n *node) {
	g.forget(n, 0)
	a, err := g.f.fileAttr(ctx, n)
	if err != nil || a.Size <= n.asked.size.Load() {
		return // an error is the next reader's, too
	}
	if g.lengthen(n.ino, a.Size) == nil { // else the end of the file is seen by the next read
		n.asked.size.Store(a.Size)
	}
}

func (g *forgetter) forget(n *node, from int64) {
	if err := g.tell(n.ino, from); err != nil && g.f.ctx.Err() == nil {
		g.f.limited.warn("the kernel could not be told to forget pages", "inode", n.ino, "error", err)
	}
}

// noted returns the note of a file.
func (g *forgetter) noted(ino ids.Ino) (note, bool) {
	if g.count.Load() == 0 {
		return note{}, false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	s, ok := g.stale[ino]
	return s, ok
}

// behind reports whether the kernel may not know yet of what others did to a file.
func (g *forgetter) behind(n *node) bool {
	_, noted := g.noted(n.ino)
	return noted || n.file().changes.doubtful()
}

// drop takes a note away. If there was a change after it, that is due anew: nobody was woken for it.
func (g *forgetter) drop(ino ids.Ino, seq uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	s, ok := g.stale[ino]
	if !ok {
		return
	}
	if s.seq <= seq {
		delete(g.stale, ino)
		g.count.Add(-1)
		return
	}
	s.due, s.since = time.Now().Add(forgetDelay), 0
	g.stale[ino] = s
	poke(g.wake)
}
