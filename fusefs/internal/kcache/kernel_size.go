package kcache

import "sync"

// KernelSize follows the size that the kernel has for a file. The kernel ignores the size in a reply that
// races with a change, and does not say so. Only a lower bound is therefore certain.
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

// Reached must be called before the reply to a change after which the kernel's size is at least end.
func (s *KernelSize) Reached(end int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.least = max(s.least, end)
	s.likely = max(s.likely, end)
}
