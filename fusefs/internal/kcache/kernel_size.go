package kcache

import "sync"

// KernelSize follows the size that the kernel has for a file. The kernel ignores the size in a reply
// that races with a change, and does not say so. Only two bounds are therefore certain.
//
// The main use is to recognize appends (isAppend in package fusefs). A WRITE does not show
// RWF_APPEND, but the kernel sends an append with its own size as the offset. So a WRITE below the
// lower bound is an overwrite. If the bound is too low, the mount merely has to look at the caller's
// system call more often. If the bound is too high, the mount takes a write with RWF_APPEND for an
// overwrite, which may replace the bytes that another mount has appended.
//
// Likewise, a truncation to a size outside of the bounds is not the kernel's own (rollback.go in
// package fusefs).
type KernelSize struct {
	mu     sync.Mutex
	known  bool
	least  int64
	likely int64
	most   int64
}

// Get returns the lower bound, and the size if the kernel has ignored no reply.
func (s *KernelSize) Get() (least, likely int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.least, s.likely
}

// MayBe reports whether a size lies within the bounds.
func (s *KernelSize) MayBe(size int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.least <= size && size <= s.most
}

func (s *KernelSize) upperBound() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.most
}

// Offered must be called before a reply from which the kernel may take a size.
func (s *KernelSize) Offered(size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.known || size < s.least {
		s.least = size
	}
	s.known = true
	s.likely = size
	s.most = max(s.most, size)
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
}

// MayBeAsLowAs takes back the calls of Reached for a write that has failed as a whole.
func (s *KernelSize) MayBeAsLowAs(size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.least = min(s.least, size)
}

// Accepted must be called before a reply whose size replaces the kernel's size in any case.
func (s *KernelSize) Accepted(size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.known = true
	s.least = size
	s.likely = size
	s.most = size
}

// forgetUpperBound is for the state after a live upgrade.
func (s *KernelSize) forgetUpperBound() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.most = unknownSize
}
