package node

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/node/datadir"
	"dfs/internal/node/maintenance"
	"dfs/nvm"
	"dfs/versionlog"
)

// spacePeriod is how often the disk is measured. In between, the log counts what it appends.
const spacePeriod = 250 * time.Millisecond

// storage is the open log and index of one incarnation.
type storage struct {
	data *datadir.Dir
	log  *slog.Logger

	vlog   *versionlog.Log
	kv     *index.Pebble // the store below index
	index  *index.Index
	space  *datadir.DiskMonitor
	medium string // describes the device that holds the log

	logLost         bool // the log was lost, and the node has not been in a view since
	indexUnreadable bool // opening the index failed because it is corrupt
}

// open opens the log and the index, and registers their cleanup. If inUse reports true at that
// time, they are flushed but stay open.
func (s *storage) open(alone bool, cleanup *cleanupStack, inUse func() bool) error {
	lost, err := s.data.DetectLostLog() // before opening creates an empty log
	if err != nil {
		return err
	}
	s.logLost = lost
	if lost {
		s.log.Warn("the log was lost or replaced; fetching the missing data from peers")
	}
	dir, how, err := nvm.OpenBest(s.data.Segments())
	if err != nil {
		return err
	}
	s.medium = how
	s.vlog, err = versionlog.Open(versionlog.Config{
		Dir: dir, Unreplicated: alone, KeepFree: datadir.IndexReserve,
		Free: func() (int64, error) { _, free, err := datadir.StatDisk(s.data.Segments()); return free, err },
	})
	if err != nil {
		return err
	}
	cleanup.push("log", func() error {
		_, err := s.vlog.Sync()
		if inUse() {
			return err
		}
		return errors.Join(err, s.vlog.Close())
	})
	if err := datadir.RestoreIndex(s.data.Path); err != nil {
		return err
	}
	s.kv, err = index.OpenPebble(s.data.Index(), index.PebbleConfig{
		BeforeFlush: func() error { _, err := s.vlog.Sync(); return err },
	})
	if err != nil {
		s.indexUnreadable = datadir.IsIndexCorrupt(err)
		return err
	}
	s.index = index.New(s.kv, index.Config{})
	cleanup.push("index", func() error {
		err := s.index.Flush()
		if inUse() {
			return err
		}
		return errors.Join(err, s.index.Close())
	})
	s.space, err = datadir.NewDiskMonitor(s.data.Segments(), s.vlog, s.kv)
	return err
}

// indexDamaged reports whether the index failed verification.
func (s *storage) indexDamaged() bool {
	return s.indexUnreadable || s.index != nil && errs.KindOf(s.index.Err()) == errs.Corrupt
}

// checkpoint implements shards.Config.Checkpoint.
func (s *storage) checkpoint() (commit func(upTo ids.Version) error, err error) {
	return datadir.WriteCheckpoint(s.data.Path, s.kv)
}

// watchDisk measures the disk until ctx ends.
func (s *storage) watchDisk(ctx context.Context) {
	maintenance.Every(ctx, spacePeriod, func() { _ = s.space.Measure() }) // the log reports a failing disk
}

// onView clears the lost-log marker, since a member of a view has caught up. It does so in the
// background: deleting a log that was set aside can take long, and would stall the event loop.
func (s *storage) onView(background *sync.WaitGroup) {
	if !s.logLost {
		return
	}
	s.logLost = false
	background.Go(func() {
		if err := s.data.ClearLostMarker(); err != nil {
			s.log.Error("failed to clear the lost-log marker; the next start will treat the log as lost", "err", err)
		}
	})
}
