package node

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/internal/node/rebalance"
	"dfs/shards"
)

// spacePeriod is how often a disk with little space is measured. In between, the log counts what it appends.
const spacePeriod = 250 * time.Millisecond

// startVerifyBytes is how much of the index of each replica a start verifies. Damage that a read finds
// later makes the applications wait for the repair, unless another replica serves them.
const startVerifyBytes = 256 << 20

// The memory of the root group's replica, which holds only the registry.
const (
	rootRingBytes  = 2 << 20 // must be the same on all nodes; a registry entry takes at most a quarter
	rootCacheBytes = 1 << 20
)

// storage is the open files of the root group's replica in one incarnation.
type storage struct {
	datadir.Storage
	data *datadir.Dir
	log  *slog.Logger

	disk   *datadir.Disk // shared with the other groups
	viewed bool          // this incarnation has been in a view
}

// open opens the files for the engine that will have the configuration engine. The caller must call Close
// even if it fails.
func (s *storage) open(engine *shards.Config, c datadir.StorageConfig) error {
	s.disk, engine.RingBytes = datadir.NewDisk(s.data.Path), rootRingBytes
	c.MetadataCacheBytes, c.Index.CacheBytes, c.VerifyBytes = rootCacheBytes, rootCacheBytes, startVerifyBytes
	c.Store = index.PebbleConfig{
		BlockCacheBytes: 4 * rootCacheBytes, MemtableBytes: rootCacheBytes, BufferBytes: rootCacheBytes / 4,
	}
	err := s.OpenFor(engine, s.data, s.disk, c)
	if s.LogLost {
		s.log.Warn("the log was lost or replaced; fetching the missing data from peers")
	}
	return err
}

// failure returns why the index has failed or the log is detached, or nil.
func (s *storage) failure() error { return cmp.Or(s.Log.Detached(), s.Index.Err()) }

// watchDisk measures the disk until ctx ends.
func (s *storage) watchDisk(ctx context.Context) {
	for period := spacePeriod; tasks.Sleep(ctx, tasks.Aligned(period)); {
		_ = s.disk.Measure() // the log reports a failing disk
		if period = spacePeriod; s.Space.Disk().Available > rebalance.AmpleSpace {
			period = time.Second
		}
	}
}

// onView ends the recovery from a lost log, since a member of a view has caught up. It works in the
// background, because verifying the new log can take long.
func (s *storage) onView(background *sync.WaitGroup, verify func() error) {
	if s.viewed {
		return
	}
	s.viewed = true
	background.Go(func() {
		if err := s.data.ClearLostMarker(); err != nil {
			s.log.Error("failed to clear the lost-log marker; the next start will treat the log as lost", "err", err)
		}
		s.data.DropAside(verify, s.log)
	})
}
