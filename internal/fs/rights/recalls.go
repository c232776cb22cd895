package rights

import (
	"context"
	"slices"
	"time"

	"dfs/internal/fs/recall"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// A yield is a recall that this mount is answering. A yield without a Waiter stands for rights that
// the mount gives up of its own accord.
type yield struct {
	namespace.FileRecall
	term     recall.Term // the recall did not exist when this term began
	began    time.Duration
	rerouted bool
	done     bool // the Observer has done its part
}

// A pendingRecall is a recall by this mount that has no answer yet.
type pendingRecall struct {
	namespace.FileRecall
	learned  time.Duration
	since    time.Duration // when the holder's RevokeAfter began
	restarts int           // how often since was moved; see maxRestarts
	// timed says that another Share has followed the recall. A gateway does not trust a client's
	// clock, and counts the holder's time from that Share.
	timed   bool
	overdue bool
}

// adoptRecallsLocked starts to answer the recalls that are new, and forgets those that are over.
func (s *Sharer) adoptRecallsLocked(recalls []namespace.FileRecall) {
	s.yields = slices.DeleteFunc(s.yields, func(y *yield) bool {
		return (y.done || y.File == namespace.AllFiles) && !slices.Contains(recalls, y.FileRecall)
	})
	for _, r := range recalls {
		if slices.ContainsFunc(s.yields, func(y *yield) bool { return y.FileRecall == r }) {
			continue
		}
		s.stats.Recalls++
		if r.File == namespace.AllFiles {
			s.addYieldLocked(r)
			s.jobs.StartLocked(&s.drainer)
		} else {
			if dir := s.dirLocked(r.File.Home); dir.usable&namespace.Privileges != 0 {
				dir.sharedUntil = s.cfg.Monotonic() + fileIdleTime
			}
			s.splitLocked(r.File.Home)
			s.yieldLocked(r)
		}
	}
}

// splitLocked replaces the rights to a whole directory by rights to the files that are open. It
// also gives up the rights to all closed files, which a program such as ls -l on another mount
// would go on to recall one by one.
func (s *Sharer) splitLocked(home ids.Ino) {
	dir := s.dirLocked(home)
	for _, file := range dir.files {
		file.inherited |= dir.usable
		file.usable |= dir.usable
		file.dropUnneeded()
	}
	dir.usable = 0
	s.returnLocked(home)
}

// dropUnneeded stops the use of the rights that no handle needs. The next open checks whether the
// kernel's pages of a closed file are still current.
func (file *fileRights) dropUnneeded() {
	if file.readers == 0 {
		file.usable &^= namespace.Caches
	}
	if file.opens == 0 {
		file.usable = 0
	}
}

// returnLocked makes the next Share give up the rights in a directory that are no longer usable.
func (s *Sharer) returnLocked(home ids.Ino) {
	s.dirty[home] = true
	s.jobs.StartLocked(&s.exchanger)
}

// yieldLocked stops the use of the rights that a recall names, and has the Observer drain or
// refresh the file. The caller must have split the rights to the directory.
//
// Each recall has its own goroutine, because answering in order could deadlock. To drop the pages
// of file A, the kernel waits for a read of A. That read may be waiting for another mount, which in
// turn is waiting for this mount to answer a recall of file B.
func (s *Sharer) yieldLocked(r namespace.FileRecall) {
	y := s.addYieldLocked(r)
	lost := r.Rights &^ namespace.CachesSize
	file := s.fileLocked(r.File)
	file.usable &^= lost
	// The mount may have missed a grant, if the file's creator was killed before the Create had its
	// result. Assume so, or else the namespace would keep the grant for as long as the mount runs.
	if file.opens == 0 && file.recorded|file.inherited == 0 {
		file.recorded = namespace.Uses | namespace.Privileges
	}
	for _, q := range s.requests {
		if q.File == r.File {
			q.granted &^= lost
		}
	}
	var comply func(ids.Ino) error
	switch {
	case r.Rights&namespace.Caches != 0 && file.readers > 0:
		refresh := s.observer.Refresh
		comply = func(ino ids.Ino) error { return refresh(ino, r.Rights == truncation) }
	case r.Rights&namespace.MayBuffer&(file.recorded|file.inherited) != 0 && file.opens > 0:
		comply = s.observer.Drain
	default:
		y.done = true
		return
	}
	s.complyThen(comply, r.File.Ino, func() {
		y.done = true
		s.returnLocked(r.File.Home)
	})
}

// drainAll answers the recalls of namespace.AllFiles, which snapshots make. The mount drains its
// open files, and keeps its rights. A recall that arrives meanwhile needs the next run, because
// more writes may have returned since this run began. All such recalls share that run, so a flood
// of snapshots does not multiply the work.
func (s *Sharer) drainAll(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	answered := slices.DeleteFunc(slices.Clone(s.yields), func(y *yield) bool { return y.File != namespace.AllFiles })
	left := 0
	drained := make(chan struct{})
	for f, file := range s.allFilesLocked() {
		held := s.dirs[f.Home].recorded | file.recorded | file.inherited
		if held&namespace.MayBuffer != 0 && file.opens > 0 {
			left++
			s.complyThen(s.observer.Drain, f.Ino, func() {
				left--
				if left == 0 {
					close(drained)
				}
			})
		}
	}
	if left > 0 {
		tasks.Unlocked(&s.mu, func() { _ = s.tasks.Wait(ctx, drained) }) // the ctx of a job never ends
	}
	for _, y := range answered {
		y.done = true
	}
	s.jobs.StartLocked(&s.exchanger)
	return nil
}

func (s *Sharer) addYieldLocked(r namespace.FileRecall) *yield {
	y := &yield{FileRecall: r, term: s.term, began: s.cfg.Monotonic()}
	s.yields = append(s.yields, y)
	return y
}

// complyThen starts a goroutine that repeats a call of the Observer until the call succeeds.
func (s *Sharer) complyThen(comply func(ids.Ino) error, ino ids.Ino, doneLocked func()) {
	s.tasks.Go(func() {
		pause := time.Millisecond
		for comply(ino) != nil && s.router.Err() == nil {
			_ = s.tasks.Sleep(context.Background(), pause)
			pause = min(2*pause, recall.RetryInterval)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		doneLocked()
	})
}

// yieldPrivilegesLocked gives up all rights but the uses of the open files.
func (s *Sharer) yieldPrivilegesLocked() {
	for home := range s.dirs {
		s.splitLocked(home)
	}
	for f, file := range s.allFilesLocked() {
		if file.usable&namespace.Privileges != 0 {
			s.yieldLocked(namespace.FileRecall{Grant: namespace.Grant{File: f, Rights: namespace.Privileges}})
		}
	}
}

// isDrainingLocked reports whether the mount is giving up the right to buffer a file.
func (s *Sharer) isDrainingLocked() bool {
	return slices.ContainsFunc(s.yields, func(y *yield) bool { return !y.done && y.Rights&namespace.MayBuffer != 0 })
}

// adoptWaitsLocked records which of the mount's own recalls have no answer yet.
func (s *Sharer) adoptWaitsLocked(waits []namespace.FileRecall) {
	known := map[namespace.FileRecall]*pendingRecall{}
	var silent ids.NodeID
	for _, w := range s.waits {
		known[w.FileRecall] = w
		if w.overdue && w.Rights != 0 && !slices.Contains(waits, w.FileRecall) {
			silent = w.Holder
			if w.File == namespace.AllFiles {
				s.cfg.Logger.Warn("a snapshot may lack the last writes of a slow mount",
					"holder", recall.MountName(w.Holder))
			}
		}
	}
	if silent != 0 {
		recall.ReportSilent(s.cfg.Logger, silent)
		s.stats.Revocations++
	}
	now := s.cfg.Monotonic()
	s.waits = nil
	for _, r := range waits {
		if known[r] == nil {
			known[r] = &pendingRecall{FileRecall: r, learned: now, since: now}
		}
		s.waits = append(s.waits, known[r])
	}
}

// maxRestarts limits how often a stall of the namespace gives a holder its time again. A dead holder
// could otherwise hide behind a namespace that is always slow.
const maxRestarts = 3

// watchRecalls looks after the recalls that take long, as a holder and as a waiter. As a waiter,
// the mount marks a recall as overdue after RevokeAfter, and tells the namespace whether it sees a
// group stall. The namespace then decides whether to revoke. The job starts itself again for as
// long as any recall is unanswered.
func (s *Sharer) watchRecalls(ctx context.Context) error {
	_ = s.tasks.Sleep(ctx, recall.RetryInterval)
	longest, reroute := s.reviewRecalls()
	if reroute { // see endDelegation in package lease
		s.router.Foreground().Reroute()
	}
	if longest < namespace.StallTime {
		return nil
	}
	began := s.cfg.Monotonic()
	err := s.router.PeekLatest(index.NewScope(ctx), ids.Namespace)
	namespaceStalled := err != nil || s.cfg.Monotonic()-began > namespace.StallTime
	stall := recall.FindStall(ctx, s.router, s.tasks)

	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.cfg.Monotonic()
	if stall.Err != nil {
		s.failOverdueLocked(stall.Err)
	}
	s.patience.Note(stall, longest, now)
	if namespaceStalled {
		s.patience.Excuse(now)
	}
	for _, w := range s.waits {
		if namespaceStalled && w.restarts < maxRestarts { // the holder could not have answered
			w.restarts++
			w.since = now
		}
		w.overdue = now-w.since >= namespace.RevokeAfter
		s.speak = s.speak || w.overdue
	}
	s.jobs.StartLocked(&s.exchanger)
	return nil
}

// reviewRecalls makes a mount that is slow to answer say that it is draining, so that its waiter
// does not take it for dead. reviewRecalls returns the age of the oldest recall for which this
// mount is waiting, and whether the mount's writes should try another gateway.
func (s *Sharer) reviewRecalls() (longest time.Duration, reroute bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.cfg.Monotonic()
	for _, y := range s.yields {
		if y.done || now-y.began < namespace.StallTime {
			continue
		}
		if !y.rerouted || now-s.spokeAt > namespace.LeaseTerm {
			s.speak = true
			s.jobs.StartLocked(&s.exchanger)
		}
		reroute = reroute || !y.rerouted
		y.rerouted = true
	}
	for _, w := range s.waits {
		longest = max(longest, now-w.learned)
		if !w.timed && now-w.learned > recall.RetryInterval/2 {
			w.timed = true
			s.speak = true
			s.jobs.StartLocked(&s.exchanger)
		}
	}
	if len(s.yields)+len(s.waits) > 0 {
		s.jobs.StartLocked(&s.monitor)
	}
	return longest, reroute
}

// failOverdueLocked fails the calls that are waiting for an overdue holder. It spares SettleAll,
// which goes on without the holder after a limit of its own.
func (s *Sharer) failOverdueLocked(err error) {
	for _, w := range s.waits {
		for _, r := range s.requests {
			if w.overdue && w.File != namespace.AllFiles && slices.Contains(r.waits, w.FileRecall) {
				r.err = err
			}
		}
	}
	s.changed.Broadcast()
}
