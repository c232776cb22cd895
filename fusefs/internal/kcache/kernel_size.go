package kcache

import "sync"

// KernelSize follows the size that the kernel has for a file. The kernel ignores the size in a reply
// that races with a change, and does not say so. Only a lower bound is therefore certain.
//
// The main use is to recognize appends (isAppend in package fusefs). A WRITE does not show
// RWF_APPEND, but the kernel sends an append with its own size as the offset. So a WRITE below the
// lower bound is an overwrite. If the bound is too low, the mount merely has to look at the caller's
// system call more often. If the bound is too high, the mount takes a write with RWF_APPEND for an
// overwrite, which may replace the bytes that another mount has appended.
type KernelSize struct {
	mu     sync.Mutex
	known  bool
	least  int64
	likely int64
}

// Get returns the lower bound, and the size if the kernel has ignored no reply.
func (s *KernelSize) Get() (least, likely int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.least, s.likely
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
}
