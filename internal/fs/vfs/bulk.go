package vfs

import (
	"context"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// A mount normally creates all files in one group. The mount's operations must stay in order across
// a crash, so each switch between groups costs a sync. But a group uses only one disk on each node,
// and four programs that write large files would share that disk while the other disks are idle.
//
// So where nodes have several disks, the mount looks for bulk files: files that get large writes.
// It puts simultaneous bulk files into groups on different disks, and sends their writes with
// SubmitOptions.Parallel.
const (
	bulkWrite = 128 << 10 // bytes; a write of this size makes a bulk file
	// largeFile is the size from which a closed or preallocated file counts as a bulk file too. Programs
	// often create such files one after another, and then use them at the same time.
	largeFile = 16 << 20
	bulkIdle  = time.Second // a bulk file expires after this time without a large write

	// The group of a file is fixed when the file is created. Programs that start together create
	// their files before any of them has written, when no bulk file is known yet. So if another
	// thread has just begun to create a file, a creation waits to see that file's first write: up
	// to creationWait until the file exists, and then up to firstWriteWait.
	//
	// Such waits must not slow down programs with many small files. If the first write is small or
	// does not come, no creation waits during the next smallFilesFor. Creations do not wait either
	// while a bulk file is open. Each new file then counts as a bulk file until its first write.
	firstWriteWait = 50 * time.Millisecond
	creationWait   = 200 * time.Millisecond
	smallFilesFor  = 2 * time.Second
	maxBulkFiles   = 64 // beyond this number, unwritten files no longer count as bulk files
)

// bulkFiles tracks the bulk files of a mount. It is idle unless Writer.SpareShards returns further
// groups.
type bulkFiles struct {
	mu     sync.Mutex
	active []*bulkFile

	creator    uint32        // the thread that has created the latest file
	decided    chan struct{} // closed at the first write to that file; nil if nobody should wait
	decideBy   time.Time
	smallUntil time.Time
	// Until crowdedUntil, a second bulk file may be about to start, so the writes to the first bulk
	// file are parallel already. Otherwise the creation of the second file would wait behind all
	// buffered writes of the first file.
	crowdedUntil time.Time
}

type bulkFile struct {
	h      *Handle // nil for a new file that has not been written yet
	group  ids.Group
	bytes  int64
	last   time.Time
	closed bool
}

// expireLocked drops the files that are no longer bulk files.
func (s *bulkFiles) expireLocked() {
	s.active = slices.DeleteFunc(s.active, func(f *bulkFile) bool {
		return time.Since(f.last) > bulkIdle || f.closed && f.bytes < largeFile
	})
}

// writingLocked reports whether a bulk file is open.
func (s *bulkFiles) writingLocked() bool {
	return slices.ContainsFunc(s.active, func(f *bulkFile) bool { return f.h != nil && !f.closed })
}

// decideLocked ends the wait for a first write.
func (s *bulkFiles) decideLocked(isBulk bool) {
	if !isBulk {
		s.smallUntil = time.Now().Add(smallFilesFor)
		s.active = slices.DeleteFunc(s.active, func(f *bulkFile) bool { return f.h == nil })
	}
	if s.decided != nil {
		close(s.decided)
		s.decided = nil
	}
}

// spreadShards returns the data shards for a file that the caller creates: those of the group with the
// fewest bulk files.
func (fs *FS) spreadShards(ctx *Caller) []ids.Subgroup {
	best := fs.store.PreferredShards()
	spare := fs.store.SpareShards()
	s := &fs.bulkFiles
	if len(spare) == 0 || len(best) == 0 {
		return best
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expireLocked()
	for s.decided != nil && s.creator != ctx.Thread && !s.writingLocked() {
		decided := s.decided
		wait := time.Until(s.decideBy)
		if wait <= 0 {
			s.decideLocked(false)
			break
		}
		s.crowdedUntil = s.decideBy
		tasks.Unlocked(&s.mu, func() {
			WillWait(ctx)
			(*tasks.Scheduler)(nil).Select(context.Background(), min(wait, firstWriteWait), decided, nil, nil)
		})
	}
	now := time.Now()
	mayBeBulk := now.After(s.smallUntil)
	if mayBeBulk {
		s.decideLocked(true)
		s.creator = ctx.Thread
		s.decided = make(chan struct{})
		s.decideBy = now.Add(creationWait)
	}
	load := func(shards []ids.Subgroup) (count int) {
		group, _ := fs.store.Locate(shards[0])
		for _, f := range s.active {
			if f.group == group {
				count++
			}
		}
		return count
	}
	for _, shards := range spare {
		if load(shards) < load(best) {
			best = shards
		}
	}
	if mayBeBulk && s.writingLocked() {
		group, _ := fs.store.Locate(best[0])
		s.crowdedUntil = s.decideBy
		s.active = append(s.active, &bulkFile{group: group, last: now})
		if len(s.active) > maxBulkFiles { // a program is creating empty files
			s.decideLocked(false)
		}
	}
	return best
}

// noteCreated records that a handle has created its file.
func (fs *FS) noteCreated(h *Handle) {
	if len(fs.store.SpareShards()) == 0 {
		return
	}
	s := &fs.bulkFiles
	s.mu.Lock()
	defer s.mu.Unlock()
	s.decideBy = time.Now().Add(firstWriteWait)
	h.unwritten.Store(true)
}

// noteGrowth records that bytes are about to be written or allocated through a handle. It reports
// whether the write should use SubmitOptions.Parallel: the write is large, and another bulk file is
// open in a different group or may be about to start.
func (fs *FS) noteGrowth(h *Handle, bytes int64, isBulk bool) (parallel bool) {
	first := h.unwritten.Load() && h.unwritten.Swap(false)
	if !first && !isBulk || len(fs.store.SpareShards()) == 0 {
		return false
	}
	s := &fs.bulkFiles
	s.mu.Lock()
	defer s.mu.Unlock()
	if first {
		s.decideLocked(isBulk)
	}
	if !isBulk {
		return false
	}
	s.expireLocked()
	group := fs.GroupOf(h.File.Ino)
	i := slices.IndexFunc(s.active, func(f *bulkFile) bool { return f.h == h || first && f.h == nil && f.group == group })
	if i < 0 {
		i = len(s.active)
		s.active = append(s.active, &bulkFile{})
	}
	f := s.active[i]
	f.h = h
	f.group = group
	f.bytes += bytes
	f.last = time.Now()
	f.closed = false
	return f.last.Before(s.crowdedUntil) ||
		slices.ContainsFunc(s.active, func(o *bulkFile) bool { return o.group != f.group && !o.closed })
}

// noteClose records that a descriptor of a handle has been closed. The handle may have other
// descriptors, so a further large write marks the file as open again.
func (s *bulkFiles) noteClose(h *Handle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.active {
		f.closed = f.closed || f.h == h
	}
}
