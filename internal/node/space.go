package node

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/index"
	"dfs/shards"
	"dfs/versionlog"

	"golang.org/x/sys/unix"
)

const (
	// reserve is how much of the disk new data may not use: one segment for compaction, two for the
	// log to record deletions, and indexReserve. It grows with a large index (see reserveFor).
	reserve = 256 << 20
	// indexReserve is the part of it that the log leaves to the index.
	indexReserve = 60 << 20
	// indexRoom is the free space required before the index is asked to flush.
	indexRoom = 48 << 20
)

// spacePeriod is how often the disk is measured. In between, the log counts what it appends.
const spacePeriod = 250 * time.Millisecond

// reserveFor returns the reserve for an index of a size. Compacting the index, or a checkpoint that
// holds on to replaced tables, can take its size again, and deleting files makes it grow at first.
func reserveFor(indexBytes int64) int64 {
	return reserve + max(0, indexBytes+min(indexBytes, 1<<30)-indexReserve)
}

// space watches the room on the disk of the data directory.
type space struct {
	dir   string
	log   *versionlog.Log
	index *index.Pebble

	total, reserve atomic.Int64
}

// newSpace measures the disk for the first time.
func newSpace(dir string, log *versionlog.Log, index *index.Pebble) (*space, error) {
	s := &space{dir: dir, log: log, index: index}
	return s, s.measure()
}

func (s *space) measure() error {
	total, _, err := statDisk(s.dir)
	if err != nil {
		return err
	}
	s.total.Store(total)
	s.reserve.Store(reserveFor(s.index.Size()))
	return s.log.Measure()
}

// watch measures the disk until ctx ends.
func (s *space) watch(ctx context.Context) {
	every(ctx, spacePeriod, func() { s.measure() }) // a disk that does not answer fails the log soon enough
}

// disk returns the size of the disk and its room for new data.
func (s *space) disk() shards.Disk {
	return shards.Disk{Total: s.total.Load(), Room: s.log.Room() - s.reserve.Load()}
}

// nearlyFull reports whether reclaiming space takes precedence over readers of discarded history.
func (s *space) nearlyFull() bool {
	d := s.disk()
	return d.Room < d.Total/32
}

// statDisk returns the size and the free bytes of the disk of a directory. Blocks that only root may
// use count for neither.
func statDisk(dir string) (total, free int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, errs.Wrap(errs.IO, err, "look at the disk of %s", dir)
	}
	bytes := func(blocks uint64) int64 { return int64(min(blocks*uint64(st.Bsize), math.MaxInt64/2)) }
	return bytes(st.Blocks - st.Bfree + st.Bavail), bytes(st.Bavail), nil
}

// needFree fails with errs.NoSpace unless the disk of a directory has so many free bytes.
func needFree(dir string, bytes int64) error {
	_, free, err := statDisk(dir)
	if err == nil && free < bytes {
		err = errs.New(errs.NoSpace, "the disk of %s is full", dir)
	}
	return err
}

// checkRoom fails if the disk has no room for a new data directory.
func checkRoom(dir string, needed uint64) error {
	_, free, err := statDisk(dir)
	if err == nil && uint64(free) < needed {
		err := errs.New(errs.NoSpace, "the disk of %s has %v free, a new node needs more than %v", dir, Size(free>>20<<20), Size(needed))
		return hint.Add(err, "choose a data directory on a larger disk with --data; see: df -h")
	}
	return err
}
