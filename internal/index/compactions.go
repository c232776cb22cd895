package index

import (
	"context"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"dfs/internal/leaf/tasks"
)

// regrantPeriod is how often a waiting compaction is reconsidered. Pebble allows more compactions as
// its backlog grows, and does not announce that.
const regrantPeriod = 100 * time.Millisecond

// A compactionScheduler runs as many compactions as its store allows, like Pebble's default. Unlike that
// one, it has no timer while no compaction waits, so an idle store does not wake the process.
type compactionScheduler struct {
	db       pebble.DBForCompaction
	wake     chan struct{} // capacity 1
	stop     context.CancelFunc
	granting sync.WaitGroup

	mu      sync.Mutex
	running int
	stopped bool
}

// Register implements pebble.CompactionScheduler.
func (s *compactionScheduler) Register(_ int, db pebble.DBForCompaction) {
	ctx, stop := context.WithCancel(context.Background())
	s.db = db
	s.wake = make(chan struct{}, 1)
	s.stop = stop
	s.granting.Go(func() {
		var runtime *tasks.Scheduler
		for timeout := time.Duration(0); ; {
			runtime.Select(ctx, timeout, s.wake, nil, nil)
			if ctx.Err() != nil {
				return
			}
			timeout = 0
			if !s.grantAll() {
				timeout = regrantPeriod
			}
		}
	})
}

// grantAll starts the waiting compactions, and reports whether none remains.
func (s *compactionScheduler) grantAll() bool {
	for {
		if waiting, _ := s.db.GetWaitingCompaction(); !waiting {
			return true
		}
		if !s.acquire() {
			return false
		}
		if !s.db.Schedule(s) {
			s.release()
			return false
		}
	}
}

func (s *compactionScheduler) acquire() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped || s.running >= s.db.GetAllowedWithoutPermission() {
		return false
	}
	s.running++
	return true
}

func (s *compactionScheduler) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
}

// Unregister implements pebble.CompactionScheduler.
func (s *compactionScheduler) Unregister() {
	s.mu.Lock()
	s.stopped = true
	s.mu.Unlock()
	s.stop()
	s.granting.Wait()
}

// TrySchedule implements pebble.CompactionScheduler.
func (s *compactionScheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	if s.acquire() {
		return true, s
	}
	tasks.Poke(s.wake) // the compaction waits now
	return false, nil
}

// UpdateGetAllowedWithoutPermission implements pebble.CompactionScheduler.
func (s *compactionScheduler) UpdateGetAllowedWithoutPermission() { tasks.Poke(s.wake) }

// Done implements pebble.CompactionGrantHandle.
func (s *compactionScheduler) Done() {
	s.release()
	tasks.Poke(s.wake)
}

// The other methods of pebble.CompactionGrantHandle are for schedulers that pace compactions.

func (*compactionScheduler) Started()                                          {}
func (*compactionScheduler) MeasureCPU(pebble.CompactionGoroutineKind)         {}
func (*compactionScheduler) CumulativeStats(pebble.CompactionGrantHandleStats) {}
