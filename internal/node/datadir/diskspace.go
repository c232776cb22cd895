package datadir

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/index"
	"dfs/internal/node/config"
	"dfs/shards"
	"dfs/versionlog"
)

const (
	// reserve is how much of the disk new data may not use: one segment for compaction, two for the
	// log to record deletions, and IndexReserve. It grows with a large index (see reserveFor).
	reserve = 256 << 20
	// IndexReserve is the part of reserve that the log leaves to the index.
	IndexReserve = 60 << 20
	// IndexHeadroom is the free space required before the index is asked to flush.
	IndexHeadroom = 48 << 20
)

// reserveFor returns the reserve for an index of a size. Compacting the index, or a checkpoint that
// holds on to replaced tables, can take its size again, and deleting files makes it grow at first.
func reserveFor(indexBytes int64) int64 {
	return reserve + max(0, indexBytes+min(indexBytes, 1<<30)-IndexReserve)
}

// DiskMonitor tracks the free space on the disk of the data directory.
type DiskMonitor struct {
	dir   string
	log   *versionlog.Log
	index *index.Pebble

	total, reserve atomic.Int64
}

// NewDiskMonitor returns a monitor that has taken its first measurement.
func NewDiskMonitor(dir string, log *versionlog.Log, index *index.Pebble) (*DiskMonitor, error) {
	s := &DiskMonitor{dir: dir, log: log, index: index}
	return s, s.Measure()
}

// Measure refreshes the measurement.
func (s *DiskMonitor) Measure() error {
	total, _, err := StatDisk(s.dir)
	if err != nil {
		return err
	}
	s.total.Store(total)
	s.reserve.Store(reserveFor(s.index.Size()))
	return s.log.Measure()
}

// Disk returns the size of the disk and the space available for new data.
func (s *DiskMonitor) Disk() shards.Disk {
	return shards.Disk{Total: s.total.Load(), Available: s.log.Available() - s.reserve.Load()}
}

// NearlyFull reports whether reclaiming space takes precedence over readers of discarded history.
func (s *DiskMonitor) NearlyFull() bool {
	d := s.Disk()
	return d.Available < d.Total/32
}

// StatDisk returns the size and the free bytes of the disk of a directory. Blocks that only root
// may use count for neither.
func StatDisk(dir string) (total, free int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, errs.Wrap(errs.IO, err, "statfs %s", dir)
	}
	bytes := func(blocks uint64) int64 { return int64(min(blocks*uint64(st.Bsize), math.MaxInt64/2)) }
	return bytes(st.Blocks - st.Bfree + st.Bavail), bytes(st.Bavail), nil
}

// NeedFree fails with errs.NoSpace unless the disk of dir has the given number of free bytes.
func NeedFree(dir string, bytes int64) error {
	_, free, err := StatDisk(dir)
	if err == nil && free < bytes {
		err = errs.New(errs.NoSpace, "the disk of %s is full", dir)
	}
	return err
}

// checkDiskSpace fails if the disk has too little space for a new data directory.
func checkDiskSpace(dir string, needed uint64) error {
	_, free, err := StatDisk(dir)
	if err == nil && uint64(free) < needed {
		err := errs.New(errs.NoSpace, "the disk of %s has %v free, a new node needs more than %v",
			dir, config.Size(free>>20<<20), config.Size(needed))
		return hint.Add(err, "choose a data directory on a larger disk with --data; see: df -h")
	}
	return err
}

// WithDiskHint adds a hint for a full, failing, read-only or inaccessible disk, unless err already
// has one.
func WithDiskHint(err error, dir string) error {
	if err == nil || hint.Of(err) != "" {
		return err
	}
	quoted := hint.Quote(dir)
	_, empty := os.Stat((&Dir{Path: dir}).Segments())
	switch {
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT), errors.Is(err, errs.NoSpace):
		return hint.Add(errs.Wrap(errs.NoSpace, err, "the disk of %s is full", dir),
			"free some space, then start again; see: df -h %s", quoted)
	case errors.Is(err, unix.EIO), errors.Is(err, unix.EROFS) && empty == nil: // remounted after I/O errors
		return hint.Add(err, "dmesg | tail   (the disk of %s may be failing)", quoted)
	case errors.Is(err, unix.EROFS), errors.Is(err, unix.ENOTDIR):
		return hint.Add(err, "choose a directory on a writable disk with --data")
	case errors.Is(err, fs.ErrPermission):
		return hint.Add(err, "run as the owner of the directory, or choose a writable one")
	}
	return err
}
