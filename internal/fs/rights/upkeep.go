package rights

import (
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const (
	// renewAfter is the age of a term from which the mount renews the term.
	renewAfter = namespace.LeaseTerm * 2 / 5
	// fileIdleTime is how long the mount keeps unused rights to a single file. The time is short,
	// because one stat(2) here keeps the file's writer from buffering for that long.
	fileIdleTime = time.Second
	// The mount keeps the unused rights to a directory for these times. Privileges go sooner, because
	// every reader must recall them.
	usesIdleTime, privilegesIdleTime = time.Minute, 5 * time.Second

	sweepInterval = time.Second
)

// keepRenewed renews the term for as long as a file is open for reading. The kernel serves
// sendfile(2) from its pages without a request, so the mount cannot tell whether the rights are in
// use. If the term ends, a writer may revoke the rights and change the file, so keepRenewed drops
// the pages (LE9).
func (s *Sharer) keepRenewed(ctx context.Context) error {
	s.mu.Lock()
	pause := s.tasks.Aligned(namespace.LeaseTerm / 4)
	if left := s.safeTermLocked().Left(s.cfg.Monotonic()); left > 0 {
		pause = min(pause, left+time.Millisecond)
	}
	s.mu.Unlock()
	_ = s.tasks.Sleep(ctx, pause)

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.readers == 0 || s.cfg.Disabled {
		return nil
	}
	now := s.cfg.Monotonic()
	if s.term.Age(now) > renewAfter {
		s.renewLocked()
	}
	if s.safeTermLocked().Left(now) == 0 {
		s.dropPagesLocked()
	}
	s.jobs.StartLocked(&s.renewer)
	return nil
}

// Losses returns how often the mount has learned that it had lost all its rights. It does not block.
func (s *Sharer) Losses() uint64 { return s.losses.Load() }

// Fetched must be called before the kernel gets the pages of a read. The caller passes the result
// of Losses from before its call of Cache, and the time that has passed since. Fetched does not
// block.
//
// Fetched returns false if the mount has learned meanwhile that it had lost its rights. The caller
// must then not let the kernel keep the pages. Another mount may have written after the shard has
// answered the read. This mount has dropped its pages for the loss, but the pages of this read were
// not in the kernel yet.
func (s *Sharer) Fetched(f namespace.FileRef, losses uint64, took time.Duration) (valid bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	file := s.fileLocked(f)
	file.cached = true // even if dropPagesLocked has run during the read
	if losses != s.Losses() {
		return false
	}
	file.fetchedAt = s.cfg.Monotonic()
	file.fetchTook = took
	return true
}

// isFetchingLocked reports whether a file keeps its pages although the term has ended.
//
// If reads fill the mount's link, renewals queue behind them, and the term ends although the mount is not cut off.
// Dropping what was read ahead would then cause more reads, and a program might never get to the end of its file.
// So the pages stay for twice as long as the latest read took, unless a prompt renewal a term later shows that the
// link is free. Meanwhile sendfile(2) sees a remote write only when the data shard's report gets through.
func (s *Sharer) isFetchingLocked(file *fileRights) bool {
	recent := s.cfg.Monotonic()-file.fetchedAt < min(2*file.fetchTook, namespace.MaxStall)
	return recent && s.promptAt < file.fetchedAt+namespace.LeaseTerm
}

// dropPagesLocked starts to drop the pages of the files that are open for reading, except after a slow read.
func (s *Sharer) dropPagesLocked() {
	drop := s.observer.DropPages
	for f, file := range s.allFilesLocked() {
		if file.cached && file.readers > 0 && !s.isFetchingLocked(file) {
			file.cached = false
			s.tasks.Go(func() { drop(f.Ino) })
		}
	}
}

// sweep gives up the rights that have not been used for a while. It starts itself again for as long
// as anything is left.
func (s *Sharer) sweep(ctx context.Context) error {
	_ = s.tasks.Sleep(ctx, s.tasks.Aligned(sweepInterval))
	s.mu.Lock()
	defer s.mu.Unlock()
	for home, dir := range s.dirs {
		s.sweepDirLocked(home, dir)
	}
	s.coverReadersLocked()
	if len(s.dirs) > 0 {
		s.jobs.StartLocked(&s.sweeper)
	}
	return nil
}

func (s *Sharer) sweepDirLocked(home ids.Ino, dir *dirRights) {
	now := s.cfg.Monotonic()
	for ino, file := range dir.files {
		before := file.usable
		buffers := file.opens > 0 && file.usable&namespace.MayBuffer != 0
		if now-file.used >= fileIdleTime && file.readers == 0 && !buffers {
			file.usable = 0
		}
		if file.usable != before {
			s.returnLocked(home)
		}
		s.pruneLocked(namespace.FileRef{Home: home, Ino: ino})
	}
	idle := usesIdleTime
	if dir.usable&namespace.Privileges != 0 || len(s.dirs) > namespace.MaxLeases {
		idle = privilegesIdleTime
	}
	if dir.usable != 0 && now-dir.used >= idle {
		s.splitLocked(home)
	}
	if dir.recorded == 0 && len(dir.files) == 0 && now >= dir.sharedUntil {
		delete(s.dirs, home)
	}
}

// coverReadersLocked asks for the uses of each file that is open for reading and lacks them, and
// returns the requests. Such a file was created in the queue, was opened before a live upgrade, or
// has lost its rights. Without the uses, a writer would not wait for this mount's kernel.
func (s *Sharer) coverReadersLocked() (made []*request) {
	if s.readers == 0 || s.isRefusedLocked() {
		return nil
	}
	for f, file := range s.allFilesLocked() {
		covered := (s.dirs[f.Home].usable|file.usable)&namespace.CachesSize != 0
		if file.readers == 0 || covered || s.cfg.IsQueued(f.Ino) {
			continue
		}
		q := namespace.FileRequest{File: f, Uses: namespace.Uses}
		if i := slices.IndexFunc(s.requests, func(r *request) bool { return r.FileRequest == q }); i >= 0 {
			made = append(made, s.requests[i])
		} else {
			made = append(made, s.queueLocked(q))
		}
	}
	return made
}

// RecordReaders returns once the namespace knows of all files that are open for reading. No
// other mount can reach a queued file, so the creator opens the file without rights. The creator
// must have the rights before its exclusive lease ends, or the next writer would not refresh the
// creator's kernel.
func (s *Sharer) RecordReaders(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	made := s.coverReadersLocked()
	return s.awaitLocked(ctx, func() bool {
		return !slices.ContainsFunc(made, func(r *request) bool { return r.state < requestWaiting })
	})
}

// AnnouncePause tells the namespace that the mount is about to be upgraded; see
// namespace.Share.Pausing. The kernel keeps its pages while no process answers recalls, so writers
// must wait for the new process instead of revoking. AnnouncePause does not block. ReturnAll
// waits until the namespace knows.
func (s *Sharer) AnnouncePause() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.readers > 0 {
		s.pausing = true
		s.speak = true
		s.jobs.StartLocked(&s.exchanger)
	}
}

// ReturnAll gives up all rights but the uses of the open files.
func (s *Sharer) ReturnAll(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.yieldPrivilegesLocked()
	return s.awaitLocked(ctx, func() bool {
		return len(s.dirty) == 0 && !s.pausing && s.inFlight == nil && !s.isDrainingLocked()
	})
}

// allFilesLocked iterates over all files, in a fixed order.
func (s *Sharer) allFilesLocked() iter.Seq2[namespace.FileRef, *fileRights] {
	return func(yield func(namespace.FileRef, *fileRights) bool) {
		for _, home := range slices.Sorted(maps.Keys(s.dirs)) {
			files := s.dirs[home].files
			for _, ino := range slices.Sorted(maps.Keys(files)) {
				if !yield(namespace.FileRef{Home: home, Ino: ino}, files[ino]) {
					return
				}
			}
		}
	}
}
