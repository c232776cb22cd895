package datadir

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
)

const (
	// minReserve is how much of the disk new data may not use, besides three segments: one for compaction,
	// and two for the log to record deletions. It covers IndexReserve and the engine's overdrafts. The
	// reserve also grows with a large index; see indexGrowth.
	minReserve = IndexReserve + 44<<20
	// newNodeSpace is the free space that a new data directory needs.
	newNodeSpace = 256 << 20
	// IndexReserve is the part of the reserve that the log leaves to the index.
	IndexReserve = 60 << 20
	// IndexHeadroom is the free space required before the index is asked to flush.
	IndexHeadroom = 48 << 20

	// A disk counts as full once it has no more than spareInodes, which are for the small files of a replica.
	spareInodes = 64
)

// The sizes of segments. Each log allocates some ahead, and a node has several logs.
const (
	rootSegment      = 2 << 20 // the root group logs only changes of the registry
	smallDisk        = 16 << 30
	smallDiskSegment = 8 << 20
	largeDiskSegment = 32 << 20

	// segmentPadding is about what large records leave unused at the end of a segment.
	segmentPadding = 1 << 20
)

// indexGrowth returns the part of the reserve that depends on the size of the indexes. Compacting
// an index, or a checkpoint that holds on to replaced tables, can take its size again, and deleting
// files makes it grow at first.
func indexGrowth(indexBytes int64) int64 {
	return max(0, indexBytes+min(indexBytes, 1<<30)-IndexReserve)
}

// Disk tracks the free space on one disk of a node, which the replicas on it share.
// The space for new data is the least that any of their logs can use. That of the root group does not
// count, because it takes no data and cannot use the segments that the others have allocated ahead.
type Disk struct {
	dir   string    // has the directory groupsName
	entry DiskEntry // when the watching began
	set   *Disks    // nil for the result of NewDisk
	condition

	writing sync.Mutex // held during a probe, and while the disk is wiped
	isWiped bool       // guarded by writing

	mu       sync.Mutex                     // held during a measurement
	monitors atomic.Pointer[[]*DiskMonitor] // replaced under mu

	total, growth, available atomic.Int64
	fullAt                   atomic.Pointer[time.Time] // of the last measurement with less than newNodeSpace
}

// NewDisk returns the disk of a data directory.
func NewDisk(dir string) *Disk { return &Disk{dir: dir} }

// DiskMonitor is one replica's view of the Disk.
type DiskMonitor struct {
	disk    *Disk
	storage *Storage
	reserve int64
	shared  atomic.Bool // another replica takes data
}

// replicas returns the monitors of the open replicas, without waiting for a measurement.
func (d *Disk) replicas() []*DiskMonitor {
	if all := d.monitors.Load(); all != nil {
		return *all
	}
	return nil
}

// space returns the size of the disk and its space for new data, as of the last measurement.
func (d *Disk) space() shards.Disk {
	return shards.Disk{Total: d.total.Load(), Available: d.available.Load() - d.growth.Load()}
}

// segmentSize returns the segment size for a new log of a group other than the root.
func (d *Disk) segmentSize() int64 {
	if d.total.Load() < smallDisk {
		return smallDiskSegment
	}
	return largeDiskSegment
}

// add starts to account for a replica, and measures the disk.
func (d *Disk) add(s *Storage) (*DiskMonitor, error) {
	from, to := s.Log.SegmentBounds(0)
	m := &DiskMonitor{disk: d, storage: s, reserve: minReserve + 3*int64(to-from)}
	d.mu.Lock()
	d.monitors.Store(new(append(slices.Clone(d.replicas()), m)))
	d.mu.Unlock()
	_ = d.Measure() // another replica may have lost its directory
	return m, s.Log.Measure()
}

func (d *Disk) remove(m *DiskMonitor) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.monitors.Store(new(slices.DeleteFunc(slices.Clone(d.replicas()), func(o *DiskMonitor) bool { return o == m })))
}

// Measure refreshes the measurement.
func (d *Disk) Measure() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	total, free, err := StatDisk(d.dir)
	if err != nil {
		return err
	}
	if free < newNodeSpace {
		d.fullAt.Store(new(time.Now()))
	}
	indexBytes := int64(0)
	available := int64(math.MaxInt64)
	withData := 0
	for _, m := range d.replicas() {
		indexBytes += m.storage.KV.Size()
		err = errors.Join(err, m.storage.Log.Measure())
		if m.takesData() {
			available = min(available, m.storage.Log.Available()-m.reserve)
			withData++
		}
	}
	d.total.Store(total)
	if withData == 0 {
		available = free - minReserve - 3*d.segmentSize()
	}
	d.growth.Store(indexGrowth(indexBytes))
	d.available.Store(available)
	for _, m := range d.replicas() {
		m.shared.Store(withData > 1 || withData == 1 && !m.takesData())
	}
	return err
}

// room measures how much data the disk could take if its replicas were empty.
func (d *Disk) room() int64 {
	// The logs come first. Space that garbage collection frees meanwhile then counts twice, rather than not at all.
	var used int64
	segment := d.segmentSize()
	d.mu.Lock()
	for _, m := range d.replicas() {
		if m.takesData() {
			log := m.storage.Log
			from, to := log.SegmentBounds(0)
			bytes, segments := log.Size()
			unwritten := int64(segments)*int64(to-from) - int64(log.End())
			used += bytes - unwritten + m.storage.KV.Size()
		}
	}
	d.mu.Unlock()
	_ = d.Measure() // the watcher of the disk reports its faults
	room := d.available.Load() + used
	return room - int64(float64(room)*segmentPadding/float64(segment))
}

// Room measures, for each disk that works, how many bytes of data it could take if its replicas were empty.
func (s *Disks) Room() map[ids.Disk]int64 {
	room := map[ids.Disk]int64{}
	for _, info := range s.List() {
		if d := s.disk(info.Number); d != nil && info.State == DiskWorks {
			room[info.Number] = d.room()
		}
	}
	return room
}

// overfull reports whether so much of the reserve is gone that the logs are about to stop, or have stopped.
func (d *Disk) overfull() bool {
	return d.available.Load() < IndexReserve-minReserve-smallDiskSegment/2
}

// IsNoSpace reports whether err says that a disk is full, or that a quota on it is used up.
func IsNoSpace(err error) bool {
	return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, errs.NoSpace)
}

func (s *DiskMonitor) takesData() bool { return s.storage.dir.Group != group.Root }

// Disk returns the size of the disk and the space available for new data. What other replicas write
// counts from the next measurement on.
func (s *DiskMonitor) Disk() shards.Disk {
	available := s.storage.Log.Available() - s.reserve
	switch shared := s.shared.Load(); {
	case shared && s.takesData():
		available = min(available, s.disk.available.Load())
	case shared:
		available = s.disk.available.Load()
	}
	return shards.Disk{Total: s.disk.total.Load(), Available: available - s.disk.growth.Load()}
}

// StatDisk returns the size and the free bytes of the disk of a directory. Blocks that only root
// may use count for neither. Blocks are not free if too few inodes are left to store segments in them.
func StatDisk(dir string) (total, free int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, errs.Wrap(errs.IO, err, "statfs %s", dir)
	}
	bytes := func(blocks uint64) int64 { return int64(min(blocks*uint64(st.Bsize), math.MaxInt64/2)) }
	free = bytes(st.Bavail)
	if st.Files > 0 && st.Ffree < math.MaxInt32 { // btrfs reports no inodes
		free = min(free, max(int64(st.Ffree)-spareInodes, 0)*smallDiskSegment)
	}
	return bytes(st.Blocks - st.Bfree + st.Bavail), free, nil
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
	case IsNoSpace(err):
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
