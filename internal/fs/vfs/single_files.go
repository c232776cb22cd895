package vfs

import (
	"sync/atomic"
)

// A file that is created outside of a burst changes the namespace and then its data shard. If those
// are in different groups, the mount waits for a sync before each step. So it creates single small
// files in the namespace's group (Writer.NamespaceShards). The write of such a file costs that
// group about as much as the sync that it replaces.
//
// But a file's shard is fixed before its first write. Suppose that all mounts put all new files
// there, and then use them as databases. One group would do the work of all, and a measurement of
// its load at the time of the creations would have shown nothing. So a mount must earn each place
// in the namespace's group, by writing and closing a new file that has stayed small. Of the files
// that it creates in a row and then keeps open or fills, at most maxPlaces get there.
const (
	smallFileBytes = 256 << 10
	minWriteBytes  = 4 << 10 // a smaller write counts as this much
	maxPlaces      = 4       // so many threads can create single files at the same time
)

// singleFiles counts the places that a mount has earned.
type singleFiles struct{ places atomic.Int32 }

// add changes the number of places unless the result is out of range, and reports whether it did.
func (s *singleFiles) add(delta int32) bool {
	for {
		old := s.places.Load()
		if old+delta < 0 || old+delta > maxPlaces {
			return false
		}
		if s.places.CompareAndSwap(old, old+delta) {
			return true
		}
	}
}

// noteWrite counts a write through a handle that has created its file.
func (s *singleFiles) noteWrite(h *Handle, bytes int) {
	if h.mayEarn.Load() && h.written.Add(int64(max(bytes, minWriteBytes))) > smallFileBytes {
		h.mayEarn.Store(false)
	}
}

// noteClose earns a place if the handle has created and written a small file. A close before the
// first write says nothing: a shell closes one descriptor of each file to which it redirects.
func (s *singleFiles) noteClose(h *Handle) {
	if h.written.Load() > 0 && h.mayEarn.Swap(false) {
		s.add(1)
	}
}
