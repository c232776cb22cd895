package kcache

import (
	"context"
	"sync"
	"time"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
)

// KernelSize follows the size that the kernel has for a file. The kernel ignores the size in a reply
// that races with a change, and does not say so. Only two bounds are therefore certain.
//
// The main use is to recognize appends (isAppend in package fusefs). A WRITE does not show
// RWF_APPEND, but the kernel sends an append with its own size as the offset. So a WRITE below the
// lower bound is an overwrite. If the bound is too low, the mount merely has to look at the caller's
// system call more often. If the bound is too high, the mount takes a write with RWF_APPEND for an
// overwrite, which may replace the bytes that another mount has appended.
//
// The bounds also help to recognize the kernel's own truncations; see MayHaveSize.
type KernelSize struct {
	mu     sync.Mutex
	known  bool
	least  int64
	likely int64
	most   int64
	loose  bool  // see isLoose
	coming int64 // see expect

	largest   int64  // see largestKnown
	offered   int64  // see MayBeOffered
	lockCount uint64 // see LockCount
}

// Get returns the lower bound, and the size if the kernel has ignored no reply.
func (s *KernelSize) Get() (least, likely int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.least, s.likely
}

// mayBe reports whether a size lies within the bounds.
func (s *KernelSize) mayBe(size int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.least <= size && size <= s.most
}

// isLoose reports whether the bounds differ, and either another mount has made the file grow or loosen
// was called. The bounds also differ if a GETATTR has raced with a write here. That does not count,
// because a revalidation for each such race would keep emptying the page cache.
func (s *KernelSize) isLoose() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loose
}

// loosen makes isLoose true if the bounds differ for any reason.
func (s *KernelSize) loosen() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.loose = s.least < s.most
}

func (s *KernelSize) upperBound() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.most
}

// largestKnown returns the largest size that the kernel was given, since Accepted or forgetLargest. Unlike the
// upper bound, that leaves out the earlier sizes of a file that was closed during a live upgrade. It is
// unknownSize for a file that was open during an upgrade from release 0.2.0.
func (s *KernelSize) largestKnown() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.largest
}

// forgetLargest assumes that the kernel has taken the latest size.
func (s *KernelSize) forgetLargest() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.largest = s.likely
	s.coming = 0
}

// Offered must be called before a reply from which the kernel may take a size.
func (s *KernelSize) Offered(size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.known || size < s.least {
		s.least = size
	}
	s.loose = s.loose || s.known && size > s.most
	s.known = true
	s.likely = size
	s.most = max(s.most, size)
	s.largest = max(s.largest, size)
	s.offered = max(s.offered, size)
}

// extended is Offered for a notification of the size that the pending reply to a write will also bring.
func (s *KernelSize) extended(size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.offered = max(s.offered, size)
}

// MayBeOffered reports whether the kernel may have got a size without the inode's lock, and so in the middle of a write.
func (s *KernelSize) MayBeOffered(size int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return size <= s.offered
}

// LockCount counts the calls of Accepted. Their requests hold the inode's lock, and so does a write that makes
// the file longer. So the count does not change during such a write.
func (s *KernelSize) LockCount() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lockCount
}

// Reached records a change, such as a write, after which the kernel's size is at least end.
//
// Reached must be called before the reply to the change. After the reply the kernel may send a
// truncation, and a late call would raise the lower bound above the truncated size.
func (s *KernelSize) Reached(end int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.least = max(s.least, end)
	s.likely = max(s.likely, end)
	s.most = max(s.most, end)
	s.largest = max(s.largest, end)
	s.loose = s.loose && s.least < s.most
}

// expect records that the reply to a write may raise the kernel's size to end, at a time that the mount
// does not learn. The record lasts until the next such write, or until another request has the inode's lock.
func (s *KernelSize) expect(end int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.coming = end
}

// expectIfLarger calls expect if end may exceed the kernel's size, and reports whether it does.
func (s *KernelSize) expectIfLarger(end int64) bool {
	least, _ := s.Get()
	if end > least {
		s.expect(end)
	}
	return end > least
}

// expected returns the end of the latest expect, or 0.
func (s *KernelSize) expected() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.coming
}

// MayBeAsLowAs takes back the calls of Reached for a write that has failed as a whole.
func (s *KernelSize) MayBeAsLowAs(size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.least = min(s.least, size)
}

// Accepted must be called before a reply whose size replaces the kernel's size under the inode's lock.
func (s *KernelSize) Accepted(size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.known = true
	s.least = size
	s.likely = size
	s.most = size
	s.largest = size
	s.loose = false
	s.coming = 0
	s.offered = 0
	s.lockCount++
}

// A SavedSize is the state of a KernelSize.
type SavedSize struct{ Least, Likely, Most, Largest int64 }

func (s *KernelSize) save() *SavedSize {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &SavedSize{s.least, s.likely, s.most, s.largest}
}

func (s *KernelSize) restore(saved *SavedSize) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.least = saved.Least
	s.likely = saved.Likely
	s.most = saved.Most
	s.offered = saved.Most
	s.largest = saved.Largest
}

// forgetUpperBound is for a file of which a live upgrade has passed on no SavedSize.
func (s *KernelSize) forgetUpperBound() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.most = unknownSize
}

// MayHaveSize reports whether a truncation that is being served may name the kernel's own size of the
// file (cleanup.go in package fusefs).
//
// The kernel reads its size some time before it sends the request. It holds the inode's lock
// meanwhile, but a notification or the reply to a GETATTR changes the size without that lock. So the
// present size does not decide. The bounds cover the earlier sizes too, because only a request that
// holds the inode's lock narrows them.
//
// The bounds can in turn miss the present size. For example, the kernel sets its size to 0 some time
// after the OPEN for O_TRUNC, and a write may have raised the lower bound in between.
func (c *Cache) MayHaveSize(ctx context.Context, n *Inode, size int64) bool {
	if n.Size.mayBe(size) {
		return true
	}
	state.WillWait(ctx)
	present, known := c.pages.revalidator.kernelSize(ctx, n, byHandleOrName)
	return known && present == size
}

// RefuseSize must be called before the reply that refuses a truncation to a size that the kernel may
// have. It gives the kernel the true size, so that MayHaveSize is false for a repetition. If canShrink is
// false, that works only for a size below the true size.
func (c *Cache) RefuseSize(ctx context.Context, n *Inode, size int64) (canShrink bool) {
	n.Size.MayBeAsLowAs(size)
	if n.isReachable() {
		c.pages.correctSize(n)
		c.pages.revalidator.getAhead(ctx, n)
		return true
	}
	// This request holds the inode's lock. So no later request names a size from before an
	// invalidation that has ended.
	if _, marked := c.pages.findMark(n.Ino); !marked {
		n.Size.Reached(n.MinSize())
		c.pages.markStale(n.Ino)
	}
	return false
}

// needsNarrowing reports whether wide bounds could make the ftruncate(2) of a hidden program fail.
//
// For example, a program opens an empty lock file, and waits for the lock. The holder on another mount
// writes its process ID. The kernel's size grows, but the bounds still include 0. So the program's
// truncation to 0 would look like the kernel's own. A revalidation makes the bounds exact. It costs
// several requests, so the mount makes one only for a file that a hidden program has opened for writing.
func (n *Inode) needsNarrowing() bool { return n.file().hiddenWriters.Load() > 0 && n.Size.isLoose() }

// NarrowSize must be called before the reply to a request that has widened the bounds: an open with
// O_TRUNC, or a direct write that has failed. Otherwise a hidden program could not cut off the record that
// it has failed to write.
func (c *Cache) NarrowSize(ctx context.Context, n *Inode) {
	n.Size.loosen()
	c.pages.narrowSize(ctx, n)
}

// narrowSize revalidates the size of a file if needsNarrowing is true.
func (p *pageInvalidator) narrowSize(ctx context.Context, n *Inode) {
	// A revalidation that is already in progress may have missed the last growth.
	for range 2 {
		if !n.needsNarrowing() || !n.isReachable() || !p.revalidator.getAhead(ctx, n) {
			return
		}
	}
}

// getAhead starts or joins a revalidation, and waits a moment until that has ended or has queued for the
// inode's lock. The caller may be holding that lock. Its next system call then usually follows the
// revalidation.
func (m *sizeRevalidator) getAhead(ctx context.Context, n *Inode) (ended bool) {
	state.WillWait(ctx)
	r, _ := m.join(n)
	for deadline := time.Now().Add(maxBlockedCheck); !r.wait(ctx, pollInterval); {
		blocked, _ := proc.IsBlocked(r.chowning.Load())
		if blocked && !r.hasInodeLock.Load() || time.Now().After(deadline) {
			return false
		}
	}
	return true
}
