package node

import (
	"cmp"
	"log/slog"
	"sync"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/shards"
)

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

	disks  *datadir.Disks
	viewed bool // this incarnation has been in a view
}

// open opens the files for the engine that will have the configuration engine. The caller must call Close
// even if it fails.
func (s *storage) open(engine *shards.Config, c datadir.StorageConfig) error {
	engine.RingBytes = rootRingBytes
	engine.OtherDisks = func() map[ids.Disk]shards.Disk { return otherDisks(s.disks) }
	c.MetadataCacheBytes = rootCacheBytes
	c.Index.CacheBytes = rootCacheBytes
	c.VerifyBytes = startVerifyBytes
	c.Store = index.PebbleConfig{
		BlockCacheBytes: 4 * rootCacheBytes, MemtableBytes: rootCacheBytes, BufferBytes: rootCacheBytes / 4,
	}
	err := s.OpenFor(engine, s.data, s.disks.Home(), c)
	if s.LogLost {
		s.log.Warn("the log was lost or replaced; fetching the missing data from peers")
	}
	return err
}

// failure returns why the index has failed or the log is detached, or nil.
func (s *storage) failure() error { return cmp.Or(s.Log.Detached(), s.Index.Err()) }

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
