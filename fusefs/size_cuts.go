package fusefs

import (
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// cutLifetime bounds the time between a reply and the last WRITE that the kernel may have damaged for it.
const cutLifetime = 10 * time.Second

// sizeCuts protects the writes to a file that another node has truncated.
//
// When a reply tells the kernel that a file has shrunk, it zeroes the cached page after the new end. It
// does so without the inode's lock, and even if a write has just filled that page and is about to send
// it (fuse_change_attributes and fuse_fill_write_pages in Linux's fs/fuse). The WRITE then has zeros in
// place of the application's bytes. Nothing tells them from real zeros, so the mount accepts such a WRITE
// only up to the cut. The application sees a short write, and writes the rest again.
type sizeCuts struct {
	any   atomic.Bool // until is not empty
	mu    sync.Mutex
	until map[int64]time.Time // by size
}

// add notes that the kernel is about to hear of a size that may be smaller than its own.
func (c *sizeCuts) add(size int64) {
	if size%int64(os.Getpagesize()) == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.expireLocked(); c.until == nil {
		c.until = map[int64]time.Time{}
	}
	c.until[size] = time.Now().Add(cutLifetime)
	c.any.Store(true)
}

func (c *sizeCuts) expireLocked() {
	now := time.Now()
	maps.DeleteFunc(c.until, func(_ int64, until time.Time) bool { return now.After(until) })
	c.any.Store(len(c.until) > 0)
}

// intact returns the part of a WRITE from the page cache that precedes the zeros after a cut. It is never
// empty, because the kernel turns an empty write into EIO. A write that begins at or after the cut is therefore
// not protected. The kernel zeroes that too, if the page was cached.
func (c *sizeCuts) intact(off int64, data []byte) []byte {
	if !c.any.Load() {
		return data
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expireLocked()
	page := int64(os.Getpagesize())
	for _, size := range slices.Sorted(maps.Keys(c.until)) {
		cut, end := size-off, min(size-size%page+page-off, int64(len(data)))
		if 0 < cut && cut < end && !slices.ContainsFunc(data[cut:end], func(b byte) bool { return b != 0 }) {
			return data[:cut]
		}
	}
	return data
}
