package replicas

import (
	"log/slog"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/views"
)

// A Store keeps the replicas of a node. OnDisk returns the real one; a simulator has its own.
type Store interface {
	// Open returns the groups that have a replica. If it succeeds, Close follows the last use.
	Open() ([]ids.Group, error)
	Close()
	// Dir returns the place of a group's replica, which need not exist.
	Dir(ids.Group) Dir
}

// A Dir holds a node's replica of one group. The methods without a comment are those of
// datadir.GroupDir. Between Open and Close, only SetRewind and ClearLostMarker may be called.
type Dir interface {
	State() (datadir.GroupState, error)
	Adopt(epoch uint32, fn func(views.PersistentState) views.PersistentState) error
	SetRewind(epoch uint32, since hlc.Timestamp) error
	ClearLostMarker() error
	Delete() error

	// Open opens the log, the index and the view state for a run of the engine. It sets the fields of
	// c that refer to them, and a new incarnation. Close must follow even if Open fails.
	Open(r *Replica, c *shards.Config) error
	Close() error

	Files
	WithDiskHint(err error) error
}

// The memory of the replicas: about 40 MiB for each with three members, and one block cache. The first
// group keeps the larger defaults of package index instead, because it normally has the namespace, where most
// rows change. With memtables this small it would spend more than twice the time on compactions.
const (
	ringBytes          = 8 << 20 // must be the same on all nodes; a record takes at most a quarter
	valueCacheBytes    = 8 << 20
	metadataCacheBytes = 2 << 20
	bufferBytes        = 2 << 20
	memtableBytes      = 4 << 20 // counts against the block cache
	blockCacheBytes    = 80 << 20
)

// OnDisk returns the Store in a node's data directory. The first run of each replica begins by verifying
// verifyBytes of its index.
func OnDisk(data *datadir.Dir, disk *datadir.Disk, verifyBytes int64, logger *slog.Logger) Store {
	return &diskStore{data: data, disk: disk, verifyBytes: verifyBytes, logger: logger}
}

type diskStore struct {
	data        *datadir.Dir
	disk        *datadir.Disk
	verifyBytes int64
	logger      *slog.Logger
	cache       *index.BlockCache // set by Open
}

func (s *diskStore) Open() ([]ids.Group, error) {
	existing, err := datadir.Groups(s.data.Path)
	if err != nil {
		return nil, err
	}
	s.cache = index.NewBlockCache(blockCacheBytes)
	if err := s.data.FinishDeletions(); err != nil {
		s.logger.Warn("cannot remove a deleted replica", "err", err)
	}
	return existing, nil
}

func (s *diskStore) Close() { s.cache.Close() }

func (s *diskStore) Dir(g ids.Group) Dir {
	dir := s.data.GroupDir(g)
	return &diskDir{GroupDir: dir, FilesAt: FilesAt(dir.Path), store: s}
}

type diskDir struct {
	*datadir.GroupDir
	FilesAt
	store   *diskStore
	running *datadir.Dir     // set by Open
	storage *datadir.Storage // set by Open
}

func (d *diskDir) Open(r *Replica, c *shards.Config) (err error) {
	sizes := datadir.StorageConfig{Unreplicated: r.sole, Damaged: r.tolerated != nil}
	if d.Group != group.First {
		sizes.MetadataCacheBytes, sizes.Index.CacheBytes = metadataCacheBytes, valueCacheBytes
		sizes.Store = index.PebbleConfig{
			SharedCache: d.store.cache, MemtableBytes: memtableBytes, BufferBytes: bufferBytes,
		}
	}
	if d.running == nil {
		sizes.VerifyBytes = d.store.verifyBytes
	}
	if d.running, err = d.Start(); err != nil {
		return err
	}
	r.Dir, d.storage, c.RingBytes = d.running, r.Storage, ringBytes
	return r.Storage.OpenFor(c, d.running, d.store.disk, sizes)
}

func (d *diskDir) Close() (err error) {
	if d.storage != nil {
		err = d.storage.Close()
	}
	d.storage = nil
	return err
}

func (d *diskDir) ClearLostMarker() error       { return d.running.ClearLostMarker() }
func (d *diskDir) WithDiskHint(err error) error { return datadir.WithDiskHint(err, d.store.data.Path) }
