package conn

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// requestNames maps opcodes (linux/fuse.h) to metric labels. It omits requests that have no reply
// or occur only once.
var requestNames = [...]string{
	1: "lookup", 3: "getattr", 4: "setattr", 5: "readlink", 6: "symlink", 8: "mknod",
	9: "mkdir", 10: "unlink", 11: "rmdir", 12: "rename", 13: "link", 14: "open",
	15: "read", 16: "write", 17: "statfs", 18: "release", 20: "fsync", 21: "setxattr",
	22: "getxattr", 23: "listxattr", 24: "removexattr", 25: "flush", 27: "opendir", 28: "readdir",
	29: "releasedir", 30: "fsyncdir", 31: "getlk", 32: "setlk", 33: "setlkw", 34: "access",
	35: "create", 39: "ioctl", 43: "fallocate", 44: "readdirplus", 45: "rename2", 46: "lseek",
	47: "copy_file_range", 50: "syncfs", 51: "tmpfile", 52: "statx",
}

// LatencyBuckets are the inclusive upper bounds of the request latency histogram.
var LatencyBuckets = [...]time.Duration{
	50 * time.Microsecond, 100 * time.Microsecond, 200 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2 * time.Millisecond, 5 * time.Millisecond, 10 * time.Millisecond,
	50 * time.Millisecond, 200 * time.Millisecond, time.Second, 5 * time.Second,
}

// RequestCount is the latency histogram of one type of request, measured from reading the request
// to its reply. Total is the sum of the Count latencies.
type RequestCount struct {
	Name    string
	Count   uint64
	Total   time.Duration
	Buckets [len(LatencyBuckets)]uint64 // cumulative count for each of LatencyBuckets
}

// requestMetrics holds a latency histogram for each opcode.
type requestMetrics [len(requestNames)]struct {
	total atomic.Int64 // nanoseconds
	took  [len(LatencyBuckets) + 1]atomic.Uint64
}

func (m *requestMetrics) count(opcode uint32, took time.Duration) {
	if opcode >= uint32(len(m)) {
		return
	}
	i := 0
	for i < len(LatencyBuckets) && took > LatencyBuckets[i] {
		i++
	}
	m[opcode].total.Add(int64(took))
	m[opcode].took[i].Add(1)
}

// Requests returns a histogram for each type of request that has been served at least once.
func (c *Conn) Requests() (all []RequestCount) {
	for opcode, name := range requestNames {
		if name == "" {
			continue
		}
		m := &c.metrics[opcode]
		count := RequestCount{Name: name}
		for i := range m.took {
			count.Count += m.took[i].Load()
			if i < len(LatencyBuckets) {
				count.Buckets[i] = count.Count
			}
		}
		count.Total = time.Duration(m.total.Load())
		if count.Count > 0 {
			all = append(all, count)
		}
	}
	return all
}

// failureErrors are the errors that point at the cluster, and not at what a program has asked for.
var failureErrors = [...]unix.Errno{unix.EIO, unix.ENOSPC, unix.EDQUOT}

// failureCounts has a counter for each of failureErrors.
type failureCounts [len(failureErrors)]atomic.Uint64

func (f *failureCounts) count(status fuse.Status) {
	if i := slices.Index(failureErrors[:], unix.Errno(status)); i >= 0 {
		f[i].Add(1)
	}
}

// Failures returns how many requests have failed with EIO, ENOSPC and EDQUOT, by those names.
func (c *Conn) Failures() map[string]uint64 {
	all := map[string]uint64{}
	for i, errno := range failureErrors {
		all[unix.ErrnoName(errno)] = c.failures[i].Load()
	}
	return all
}

// Stats holds the counters and gauges of a connection.
type Stats struct {
	Inline, Detached uint64 // requests served inline; requests served detached or answered later
	Interrupted      uint64 // requests that ended with EINTR
	Readers          int    // goroutines that read requests or serve them inline
	Waiting          int    // requests that are being served detached
}

// Stats returns the current statistics. A request counts as inline until it is detached.
func (c *Conn) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	detached := c.detachedCount.Load()
	return Stats{
		Inline: max(c.requests.Load(), detached) - detached, Detached: detached, Interrupted: c.interrupted.Load(),
		Readers: c.reading, Waiting: len(c.detachedReqs),
	}
}
