package vfs

import (
	"context"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// A mount keeps its new files in one group, because its writes are ordered, and each change of groups
// therefore costs a sync. But a group has only one disk on each node. So where nodes have several, the
// mount looks for bulk files: those that get large writes. It puts simultaneous ones into groups on
// different disks, and sends their writes with SubmitOptions.Parallel.
const (
	bulkWrite = 128 << 10 // the least bytes in one write to a bulk file
	// largeFile is the size from which a closed or preallocated file counts as a bulk file too. Programs
	// often create such files one after another, and then use them at the same time.
	largeFile = 16 << 20
	bulkIdle  = time.Second // after which a file is no longer a bulk file

	// The group of a file is fixed when it is created, and programs that start together create their files
	// before any has written. So a creation waits up to firstWriteWait for the first write to the file that
	// another thread has just created, and before that up to creationWait for its creation. If that write
	// is small, no creation waits for smallFilesFor. While a bulk file is open, creations do not wait
	// either, and each new file counts as a bulk file until its first write.
	firstWriteWait = 50 * time.Millisecond
	creationWait   = 200 * time.Millisecond
	smallFilesFor  = 2 * time.Second
	maxBulkFiles   = 64 // from which on new files no longer count as bulk files
)

// bulkFiles tracks the bulk files of a mount. It is idle unless Writer.SpareShards has any.
type bulkFiles struct {
	mu     sync.Mutex
	active []*bulkFile

	creator    uint32        // the thread that has created the latest file
	decided    chan struct{} // closed at the first write to that; nil if nobody should wait for it
	decideBy   time.Time
	smallUntil time.Time
	// Until this time another bulk file may be about to start. Its creation would wait for all that the
	// first has queued.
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

// noteGrowth records that bytes are about to be written or allocated through a handle. It reports whether that
// is a write to a bulk file, and another one is writing to a different group or about to.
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

// noteClose records that a descriptor of a handle has been closed. Others may remain.
func (s *bulkFiles) noteClose(h *Handle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.active {
		f.closed = f.closed || f.h == h
	}
}
