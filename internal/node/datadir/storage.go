package datadir

import (
	"errors"
	"sync"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/versionlog"
	"dfs/views"
)

// StorageConfig holds the settings of a Storage. Zero sizes select the defaults of the log and the
// index.
type StorageConfig struct {
	Unreplicated       bool  // see versionlog.Config
	MetadataCacheBytes int   // see versionlog.Config
	VerifyBytes        int64 // how much of the index Open verifies
	Damaged            bool  // the index is known to be damaged, and is opened all the same
	Store              index.PebbleConfig
	Index              index.Config
}

// Storage is the open files of one replica.
type Storage struct {
	Log     *versionlog.Log
	KV      *index.Pebble // the store below Index
	Index   *index.Index
	Space   *DiskMonitor
	Medium  string // describes the device that holds the log
	LogLost bool   // when it was opened, the log was lost and the replica not yet in a view again

	View       *ViewFile
	Floor      *FloorFile
	ViewState  views.PersistentState // as Open found it
	SavedFloor hlc.Timestamp         // as Open found it

	dir          *Dir
	indexDamaged bool // Open has found that

	checking         sync.Mutex // serializes CheckFiles
	segments, tables dirChanges
	untilListing     int // calls of CheckFiles before it may list the segments again
}

// Open opens the files in d. The caller must call Close even if it fails.
func (s *Storage) Open(d *Dir, disk *Disk, c StorageConfig) (err error) {
	s.dir = d
	if s.LogLost, err = d.DetectLostLog(); err != nil { // before opening creates an empty log
		return err
	}
	log := versionlog.Config{
		Unreplicated: c.Unreplicated, MetadataCacheBytes: c.MetadataCacheBytes, KeepFree: IndexReserve,
		Free: func() (int64, error) {
			_, free, err := StatDisk(d.Segments())
			return free, err
		},
	}
	log.SegmentSize = rootSegment
	if d.Group != group.Root {
		log.SegmentSize = disk.segmentSize()
	}
	if c.Damaged {
		c.Store.Damaged = true
		c.Index.Damaged = true
		c.VerifyBytes = 0
	}
	if log.Dir, s.Medium, err = nvm.OpenBest(d.Segments()); err != nil {
		return err
	}
	if s.Log, err = versionlog.Open(log); err != nil {
		return err
	}
	if err := RestoreIndex(d.Path); err != nil {
		return err
	}
	c.Store.BeforeFlush = func() error {
		_, err := s.Log.Sync()
		return err
	}
	if s.KV, err = index.OpenPebble(d.Index(), c.Store); err != nil {
		s.indexDamaged = IsIndexCorrupt(err)
		return err
	}
	s.Index = index.New(s.KV, c.Index)
	if _, _, err := s.KV.Verify(0, c.VerifyBytes); err != nil {
		s.indexDamaged = errors.Is(err, errs.Corrupt)
		return err
	}
	if s.View, s.ViewState, err = d.OpenView(); err != nil {
		return err
	}
	if s.Floor, s.SavedFloor, err = d.OpenFloor(); err != nil {
		return err
	}
	if s.Space, err = disk.add(s); err != nil {
		return err
	}
	return d.kept.remember(d.Path, identityName, disksName, AuthorityKeyPath,
		keysName+"/"+authorityCrtName, keysName+"/"+nodeCrtName, keysName+"/"+nodeKeyName, keysName+"/"+ringName)
}

// OpenFor is Open for a run of an engine. It sets the fields of engine that refer to the files.
func (s *Storage) OpenFor(engine *shards.Config, d *Dir, disk *Disk, c StorageConfig) error {
	if err := s.Open(d, disk, c); err != nil {
		return err
	}
	engine.Self.Incarnation = d.Incarnation
	engine.Shards = d.Shards
	engine.Log = s.Log
	engine.Index = s.Index
	engine.LogLost = s.LogLost
	engine.Disk = s.Space.Disk
	engine.ViewState = s.ViewState
	engine.SaveState = s.View.Save
	engine.Floor = s.SavedFloor
	engine.SaveFloor = s.Floor.Save
	engine.Staging = d.Staging()
	engine.Checkpoint = func() (func(ids.Version) error, error) { return WriteCheckpoint(d.Path, s.KV) }
	return nil
}

// IndexDamaged reports whether the index failed verification. An index that could not be flushed because
// the log is detached does not count. cause is why the run of the engine has ended.
func (s *Storage) IndexDamaged(cause error) bool {
	// An index that has lost all of its files, or the end of its manifest, opens as an older one.
	if errors.Is(cause, shards.ErrLogCompacted) && HasCheckpoint(s.dir.Path) {
		return true
	}
	return s.indexDamaged || s.Index != nil && errs.KindOf(s.Index.Err()) == errs.Corrupt && s.Log.Detached() == nil
}

// Flush makes the index and the log durable.
func (s *Storage) Flush() (err error) {
	if s.Index != nil {
		err = s.Index.Flush()
	}
	if s.Log != nil {
		_, syncErr := s.Log.Sync()
		err = errors.Join(err, syncErr)
	}
	return err
}

// Close flushes and closes whatever Open has opened.
func (s *Storage) Close() error {
	if s.Space != nil {
		s.Space.disk.remove(s.Space)
	}
	err := s.Flush()
	if s.Index != nil {
		err = errors.Join(err, s.Index.Close())
	}
	if s.Log != nil {
		err = errors.Join(err, s.Log.Close())
	}
	if s.View != nil {
		err = errors.Join(err, s.View.Close())
	}
	if s.Floor != nil {
		err = errors.Join(err, s.Floor.Close())
	}
	return err
}
