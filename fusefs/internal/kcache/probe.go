package kcache

import (
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
)

// A Probe observes and steers a Cache, for tests that need a real kernel and so cannot be in this package.
type Probe struct{ c *Cache }

// Probe returns a Probe of the cache.
func (c *Cache) Probe() Probe { return Probe{c} }

// HasAttrWarranty reports whether the kernel may cache the attributes of an inode.
func (p Probe) HasAttrWarranty(ino ids.Ino) bool {
	p.c.warranties.mu.Lock()
	defer p.c.warranties.mu.Unlock()
	_, ok := p.c.warranties.granted[ino]
	return ok
}

// HasShortName reports whether the kernel has a name for a short term.
func (p Probe) HasShortName(name Name) bool {
	return p.c.names.remaining(func(at Name) bool { return at == name }, time.Now()) > 0
}

// EndBackoff lets names be warranted again after an operation has waited for one.
func (p Probe) EndBackoff() {
	l := p.c.names
	l.mu.Lock()
	defer l.mu.Unlock()
	l.backoffUntil = time.Time{}
}

// IsStale reports whether a file's cached pages or size may lack a remote change.
func (p Probe) IsStale(n *Inode) bool { return p.c.pages.isStale(n) }

// IsRevalidating reports whether a revalidation of a file's size has begun and not ended.
func (p Probe) IsRevalidating(n *Inode) bool { return n.file().remote.revalidation.Load() != nil }

// HasLockedPages reports whether a READ or WRITE is in progress for which the kernel may have locked pages.
func (p Probe) HasLockedPages(n *Inode) bool {
	locked := &n.mutableFile().remote.locked
	locked.mu.Lock()
	defer locked.mu.Unlock()
	return len(locked.requests) > 0
}

// InvalidateMu returns the mutex that is held while a file's pages are invalidated.
func (p Probe) InvalidateMu(n *Inode) *state.Mutex { return &n.invalidateMu }

// IdleRevalidator returns the ID of a thread that waits for a size to revalidate, or 0.
func (p Probe) IdleRevalidator() (thread uint32) { return p.threadOf(nil) }

func (p Probe) threadOf(r *revalidation) uint32 {
	for thread, current := range p.c.pages.revalidator.threads.Range {
		if current == r {
			return thread.(uint32)
		}
	}
	return 0
}

// MissTruncation marks the kernel's size of a file as stale, but leaves its pages alone.
func (p Probe) MissTruncation(n *Inode) { p.c.pages.askForRevalidation(n) }

// Revalidate starts to tell the kernel a file's size. thread returns the ID of the thread that does so, or 0.
func (p Probe) Revalidate(n *Inode) (thread func() uint32, done <-chan struct{}) {
	r, _ := p.c.pages.revalidator.join(n)
	return func() uint32 { return p.threadOf(r) }, r.done
}

// RevalidateByName makes revalidations open files as a process without privileges does.
func (p Probe) RevalidateByName() { p.c.pages.revalidator.byName.Store(true) }

// FailRevalidations makes revalidations work as if they could not open files.
func (p Probe) FailRevalidations() {
	p.c.pages.revalidator.openRoot.Store(new(func() (int, error) { return -1, unix.EACCES }))
}

// PageOutByFsync makes PageOut work as on kernels before 6.16.
func (p Probe) PageOutByFsync() {
	p.c.pageOut.exclusively(func() { p.c.pageOut.needsFsync = true })
}

// PageOutByInvalidation makes PageOut work as if it could not open files.
func (p Probe) PageOutByInvalidation() {
	p.c.pageOut.exclusively(func() { p.c.pageOut.openRoot = func() (int, error) { return -1, unix.EACCES } })
}

// HoldsRead reports whether a READ is waiting for the kernel's size to shrink.
func (p Probe) HoldsRead(n *Inode) bool {
	return len(n.mutableFile().remote.locked.list(heldReads)) > 0
}
