package node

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
	"dfs/shards"
	"dfs/versionlog"
)

const (
	// reserve is how much of the disk new data may not use: one segment for compaction, two for the
	// log to record deletions, and indexReserve. It grows with a large index (see reserveFor).
	reserve = 256 << 20
	// indexReserve is the part of reserve that the log leaves to the index.
	indexReserve = 60 << 20
	// indexHeadroom is the free space required before the index is asked to flush.
	indexHeadroom = 48 << 20
)

// reserveFor returns the reserve for an index of a size. Compacting the index, or a checkpoint that
// holds on to replaced tables, can take its size again, and deleting files makes it grow at first.
func reserveFor(indexBytes int64) int64 {
	return reserve + max(0, indexBytes+min(indexBytes, 1<<30)-indexReserve)
}

// diskMonitor tracks the free space on the disk of the data directory.
type diskMonitor struct {
	dir   string
	log   *versionlog.Log
	index *index.Pebble

	total, reserve atomic.Int64
}

// newDiskMonitor returns a monitor that has taken its first measurement.
func newDiskMonitor(dir string, log *versionlog.Log, index *index.Pebble) (*diskMonitor, error) {
	s := &diskMonitor{dir: dir, log: log, index: index}
	return s, s.measure()
}

// measure refreshes the measurement.
func (s *diskMonitor) measure() error {
	total, _, err := statDisk(s.dir)
	if err != nil {
		return err
	}
	s.total.Store(total)
	s.reserve.Store(reserveFor(s.index.Size()))
	return s.log.Measure()
}

// disk returns the size of the disk and the space available for new data.
func (s *diskMonitor) disk() shards.Disk {
	return shards.Disk{Total: s.total.Load(), Room: s.log.Room() - s.reserve.Load()}
}

// nearlyFull reports whether reclaiming space takes precedence over readers of discarded history.
func (s *diskMonitor) nearlyFull() bool {
	d := s.disk()
	return d.Room < d.Total/32
}

// statDisk returns the size and the free bytes of the disk of a directory. Blocks that only root may
// use count for neither.
func statDisk(dir string) (total, free int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, errs.Wrap(errs.IO, err, "statfs %s", dir)
	}
	bytes := func(blocks uint64) int64 { return int64(min(blocks*uint64(st.Bsize), math.MaxInt64/2)) }
	return bytes(st.Blocks - st.Bfree + st.Bavail), bytes(st.Bavail), nil
}

// needFree fails with errs.NoSpace unless the disk of dir has the given number of free bytes.
func needFree(dir string, bytes int64) error {
	_, free, err := statDisk(dir)
	if err == nil && free < bytes {
		err = errs.New(errs.NoSpace, "the disk of %s is full", dir)
	}
	return err
}

// checkDiskSpace fails if the disk has too little space for a new data directory.
func checkDiskSpace(dir string, needed uint64) error {
	_, free, err := statDisk(dir)
	if err == nil && uint64(free) < needed {
		err := errs.New(errs.NoSpace, "the disk of %s has %v free, a new node needs more than %v", dir, Size(free>>20<<20), Size(needed))
		return hint.Add(err, "choose a data directory on a larger disk with --data; see: df -h")
	}
	return err
}

// withDiskHint adds a hint for a full, failing, read-only or inaccessible disk, unless err already
// has one.
func withDiskHint(err error, dir string) error {
	if err == nil || hint.Of(err) != "" {
		return err
	}
	quoted := hint.Quote(dir)
	_, empty := os.Stat((&DataDir{Path: dir}).Segments())
	switch {
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT), errors.Is(err, errs.NoSpace):
		return hint.Add(errs.Wrap(errs.NoSpace, err, "the disk of %s is full", dir), "free some space, then start again; see: df -h %s", quoted)
	case errors.Is(err, unix.EIO), errors.Is(err, unix.EROFS) && empty == nil: // remounted after I/O errors
		return hint.Add(err, "dmesg | tail   (the disk of %s may be failing)", quoted)
	case errors.Is(err, unix.EROFS), errors.Is(err, unix.ENOTDIR):
		return hint.Add(err, "choose a directory on a writable disk with --data")
	case errors.Is(err, fs.ErrPermission):
		return hint.Add(err, "run as the owner of the directory, or choose a writable one")
	}
	return err
}
