package nvm

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// prefetcher detects regions of a file that receive many small reads in a short time and are
// therefore worth reading whole. A random reader with a cold cache, such as a database that has
// just started, then waits for the disk a few times per region instead of once per page. Sparse
// reads, as in a file much larger than memory, trigger nothing. InnoDB calls this random
// read-ahead.
type prefetcher struct {
	mu      sync.Mutex
	regions []region
}

// region is the read history of one aligned range of regionBytes.
type region struct {
	windowStart  time.Time // start of the current counting window
	reads        int       // small reads since windowStart
	backoffUntil time.Time // reads are ignored until this time
	backoff      time.Duration
}

const (
	regionBytes = 4 << 20
	// fadviseBytes is the size of one read-ahead request. The kernel truncates requests to the
	// device's limit, and every device accepts this much. Small requests also shorten the wait for
	// any single page.
	fadviseBytes = 128 << 10
	// maxSmallRead is the largest read that is counted. The kernel's own read-ahead handles larger
	// ones.
	maxSmallRead = 32 << 10
	// burstReads small reads within burstWindow trigger a prefetch.
	burstReads  = 8
	burstWindow = time.Second
	// A prefetched region is assumed to stay cached for minBackoff. The time doubles with each
	// further prefetch, because prefetching hurts if the working set does not fit in memory.
	minBackoff = 10 * time.Second
	maxBackoff = time.Hour
)

// recordRead counts a read of n bytes at off and reports whether to prefetch its region now.
func (s *prefetcher) recordRead(off int64, n int, now time.Time) bool {
	if off < 0 || n > maxSmallRead {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	i := int(off / regionBytes)
	if i >= len(s.regions) {
		s.regions = append(s.regions, make([]region, i+1-len(s.regions))...)
	}
	at := &s.regions[i]
	if now.Before(at.backoffUntil) {
		return false
	}
	if now.Sub(at.windowStart) > burstWindow {
		at.windowStart = now
		at.reads = 0
	}
	at.reads++
	if at.reads < burstReads {
		return false
	}
	at.backoff = min(max(2*at.backoff, minBackoff), maxBackoff)
	at.reads = 0
	at.backoffUntil = now.Add(at.backoff)
	return true
}

// prefetch starts read-ahead of the region that contains off. Issuing the requests takes about a
// millisecond, so it should run in the background.
func (f *osFile) prefetch(off int64) {
	start := off - off%regionBytes
	// This is only a hint, so errors are ignored.
	_ = withFD(f.File, func(fd int) error {
		for at := start; at < start+regionBytes; at += fadviseBytes {
			if err := unix.Fadvise(fd, at, fadviseBytes, unix.FADV_WILLNEED); err != nil {
				return err
			}
		}
		return nil
	})
}
