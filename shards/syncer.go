package shards

import (
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/linux/sched"
	"dfs/versionlog"
)

// eagerSyncFor is how long a request for persistence is expected to be followed by another: an
// application that calls fsync tends to call it again.
const eagerSyncFor = 20 * time.Millisecond

// A disk counts as hung when a sync has taken hungSyncFactor times Config.SuspectAfter, plus the
// time to write its bytes at minDiskRate.
const (
	hungSyncFactor = 10
	minDiskRate    = 4 << 20 // bytes per second
)

// syncer decides when to sync the log, and keeps at most one background sync in flight (group
// commit). It uses Config.Monotonic, since a wall clock that is set back would postpone syncs.
type syncer struct {
	cfg   *Config
	log   syncLog
	timer *time.Timer // fires after Config.SyncAfter; nil unless Run drives the node

	durable         versionlog.LSN // the local log is durable below this position
	eagerUntil      time.Duration  // until then, every delivery is synced at once
	expectCallUntil time.Duration  // until then, outgoing messages ask the peers to sync

	inFlight bool
	began    time.Duration // start of the sync in flight
	elapsed  time.Duration // age of the sync in flight, excluding pauses of this node
	bytes    int64         // size of the sync in flight
}

// request starts a sync unless one is in flight. The step that sees it finish requests the next.
func (s *syncer) request() {
	if !s.inFlight {
		s.inFlight = true
		s.elapsed = 0
		s.bytes = int64(s.log.End() - s.durable)
		s.began = s.cfg.Monotonic()
		if s.cfg.Sync != nil { // Start can end a view, before Run has called startThread
			s.cfg.Sync()
		}
	}
}

// age returns how long the sync in flight has taken so far, or 0 if there is none.
func (s *syncer) age(now time.Duration) time.Duration {
	if !s.inFlight {
		return 0
	}
	return now - s.began
}

// requestIfDue starts a sync if an unsynced record is awaited or older than Config.SyncAfter.
func (s *syncer) requestIfDue(o *order) {
	now := s.cfg.Monotonic()
	if o.mc.NeedsSync() {
		s.eagerUntil = now + eagerSyncFor
	}
	if o.unsynced.len() > 0 && (now < s.eagerUntil || now-o.unsyncedSince >= s.cfg.SyncAfter) {
		s.request()
	}
}

// startDelay starts the Config.SyncAfter delay for the oldest unsynced record of o.
func (s *syncer) startDelay(o *order) {
	o.unsyncedSince = s.cfg.Monotonic()
	resetTimer(s.timer, s.cfg.SyncAfter)
}

// onSyncCall notes that a local caller is waiting in Node.Sync.
func (s *syncer) onSyncCall() {
	s.eagerUntil = s.cfg.Monotonic() + eagerSyncFor
	s.expectCallUntil = s.eagerUntil
}

func (s *syncer) onSynced(lsn versionlog.LSN) {
	s.inFlight = false
	s.elapsed = 0
	s.durable = max(s.durable, lsn)
}

// tick ages the sync in flight and reports whether the disk is hung.
func (s *syncer) tick(elapsed time.Duration) (hung bool) {
	if s.inFlight {
		s.elapsed += elapsed
	}
	return s.elapsed > hungSyncFactor*s.cfg.SuspectAfter+time.Duration(s.bytes/minDiskRate)*time.Second
}

// startThread provides the default Config.Sync: a goroutine that syncs on request and passes each
// result to done.
func (s *syncer) startThread(done func(versionlog.LSN, error)) (stop func(), err error) {
	bell, err := sched.NewBell()
	if err != nil {
		return nil, err
	}
	s.cfg.Sync = bell.Ring
	if s.inFlight {
		bell.Ring()
	}
	var stopping atomic.Bool
	var thread sync.WaitGroup
	thread.Go(func() {
		defer sched.Reserve(1)()
		var scheduler sched.Rescheduler
		for bell.Wait(); !stopping.Load(); bell.Wait() {
			done(s.log.Sync())
			scheduler.MaybeYield()
		}
	})
	return func() {
		stopping.Store(true)
		bell.Ring()
		thread.Wait()
		_ = bell.Close()
	}, nil
}
