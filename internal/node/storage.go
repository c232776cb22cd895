package node

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/internal/node/maintenance"
	"dfs/versionlog"
)

// spacePeriod is how often the disk is measured. In between, the log counts what it appends.
const spacePeriod = 250 * time.Millisecond

// startVerifyBytes is how much of the root group's index a start verifies. Damage that a read finds
// later interrupts the mount.
const startVerifyBytes = 256 << 20

// storage is the open log and index of the root group in one incarnation.
type storage struct {
	data *datadir.Dir
	log  *slog.Logger

	disk   *datadir.Disk // shared with the other groups
	root   datadir.Storage
	vlog   *versionlog.Log
	kv     *index.Pebble // the store below index
	index  *index.Index
	space  *datadir.DiskMonitor
	medium string // describes the device that holds the log

	logLost bool // the log was lost or replaced before this incarnation
	viewed  bool // this incarnation has been in a view
}

// open opens the log and the index, and registers their cleanup. If inUse reports true at that
// time, they are flushed but stay open.
func (s *storage) open(c datadir.StorageConfig, cleanup *cleanupStack, inUse func() bool) error {
	s.disk = datadir.NewDisk(s.data.Path)
	r := &s.root
	cleanup.push("storage", func() error {
		if inUse() {
			return r.Flush()
		}
		return r.Close()
	})
	err := r.Open(s.data, s.disk, c)
	s.vlog, s.kv, s.index, s.space, s.medium, s.logLost = r.Log, r.KV, r.Index, r.Space, r.Medium, r.LogLost
	if s.logLost {
		s.log.Warn("the log was lost or replaced; fetching the missing data from peers")
	}
	return err
}

// failure returns why the index has failed or the log is detached, or nil. It is cheap enough to call for
// every request.
func (s *storage) failure() error { return cmp.Or(s.vlog.Detached(), s.index.Err()) }

// indexDamaged reports whether the index failed verification.
func (s *storage) indexDamaged() bool { return s.root.IndexDamaged() }

// checkpoint implements shards.Config.Checkpoint.
func (s *storage) checkpoint() (commit func(upTo ids.Version) error, err error) {
	return datadir.WriteCheckpoint(s.data.Path, s.kv)
}

// watchDisk measures the disk until ctx ends.
func (s *storage) watchDisk(ctx context.Context) {
	maintenance.Every(ctx, spacePeriod, func() { _ = s.disk.Measure() }) // the log reports a failing disk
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
