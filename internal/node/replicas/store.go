package replicas

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/views"
)

// A Store keeps the replicas of a node on its disks. OnDisk returns the real one; a simulator has its own.
// The methods without a comment are those of datadir.Disks. None waits for a disk that has been found to hang.
type Store interface {
	// Open precedes the first call of Dir. The function that it returns follows the last use.
	Open() (close func())
	// Dir returns the place of a group's replica on its present disk. The replica need not exist.
	Dir(ids.Group) Dir

	Groups() []ids.Group
	Place(ids.Group) arbiter.Place
	Receives(ids.Disk) bool
	Emptiest() ids.Disk
	Changed() <-chan struct{}

	Assign(ids.Group, ids.Disk) error
	Restore(ids.Group) error
	Replaced(ids.Group) error
	Copy(context.Context, ids.Group, ids.Disk) (finish func(commit bool) error, err error)
	DropLeftovers(ids.Group) error
	Forget(ids.Group) error
}

// A Dir holds a node's replica of one group. The methods without a comment are those of
// datadir.GroupDir. Between Open and Close, only SetRewind, ClearLostMarker, NoteDurable and Verify
// may be called.
type Dir interface {
	State() (datadir.GroupState, error)
	Adopt(epoch uint32, fn func(views.PersistentState) views.PersistentState) error
	SetRewind(epoch uint32, since hlc.Timestamp) error
	ClearLostMarker() error
	// Distrust marks a replica that is not open as an old copy, and logs what the operator can do.
	Distrust(log *slog.Logger) error
	// Delete removes the replica, and its entry in the Store.
	Delete() error
	// NoteDurable tells the Store, now and then, that the log is durable up to a version.
	NoteDurable(ids.Version)
	// Verify is shards.Node.Verify for a running replica.
	Verify(*Replica) error

	// These are the methods of datadir.Disk.
	Hold() (usable context.Context, release func())
	Blame(err error) bool

	// Open opens the log, the index and the view state for a run of the engine. It sets the fields of
	// c that refer to them, and a new incarnation. Close must follow even if Open fails.
	Open(r *Replica, c *shards.Config) error
	Close() error

	Files
	WithDiskHint(err error) error
}

// The memory of the replicas: ReplicaBytes for each, and one block cache. The first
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

// ReplicaBytes is about how much memory a replica with three members takes.
const ReplicaBytes = 40 << 20

// OnDisk returns the Store on a node's disks. The first run of each replica begins by verifying
// verifyBytes of its index.
func OnDisk(disks *datadir.Disks, verifyBytes int64) Store {
	return &diskStore{Disks: disks, verifyBytes: verifyBytes}
}

type diskStore struct {
	*datadir.Disks
	verifyBytes int64
	cache       *index.BlockCache // set by Open
	holders     sync.WaitGroup    // of its disks, who may still use the cache
}

func (s *diskStore) Open() (close func()) {
	s.cache = index.NewBlockCache(blockCacheBytes)
	return func() {
		go func() { // a supervisor that was left behind may never end
			s.holders.Wait()
			s.cache.Close()
		}()
	}
}

func (s *diskStore) Dir(g ids.Group) Dir {
	dir := s.GroupDir(g)
	return &diskDir{GroupDir: dir, FilesAt: FilesAt(dir.Path), store: s}
}

type diskDir struct {
	*datadir.GroupDir
	FilesAt
	store   *diskStore
	running *datadir.Dir     // set by Open
	storage *datadir.Storage // set by Open

	durable, noted ids.Version // see NoteDurable
	notedAt        time.Time
}

func (d *diskDir) Open(r *Replica, c *shards.Config) (err error) {
	sizes := datadir.StorageConfig{Unreplicated: r.sole, Damaged: r.tolerated != nil}
	if d.Group != group.First {
		sizes.MetadataCacheBytes = metadataCacheBytes
		sizes.Index.CacheBytes = valueCacheBytes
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
	r.Dir = d.running
	d.storage = r.Storage
	c.RingBytes = ringBytes
	c.Isolated = !d.InDataDir() // the node does not survive the disk of its data directory anyway
	if err := r.Storage.OpenFor(c, d.running, d.Disk, sizes); err != nil {
		return err
	}
	if last, _ := r.Storage.Log.Last(); !d.store.IsRolledBack(d.GroupDir, last) {
		return nil
	}
	if err := d.Close(); err != nil {
		return err
	}
	if err := d.Distrust(r.Logger); err != nil {
		return err
	}
	r.Storage = &datadir.Storage{}
	r.rolledBack = true
	return d.Open(r, c)
}

func (d *diskDir) Distrust(log *slog.Logger) error {
	if err := d.MarkRolledBack(); err != nil {
		return err
	}
	why := d.LogLostError(d.Identity.Node)
	log.Error("the disk has been rolled back", "err", why, "hint", hint.Of(why))
	return nil
}

func (d *diskDir) TruncateLog(cut *shards.TruncateError) error {
	if err := d.store.NoteDurable(d.GroupDir, 0); err != nil {
		return err
	}
	return d.FilesAt.TruncateLog(cut)
}

// durablePeriod is how often the data directory learns how far a replica on another disk is.
const durablePeriod = 5 * time.Second

func (d *diskDir) NoteDurable(v ids.Version) {
	d.durable = v
	if time.Since(d.notedAt) >= durablePeriod {
		d.saveDurable()
	}
}

// saveDurable ignores a failure, which only makes a rollback harder to detect.
func (d *diskDir) saveDurable() {
	if d.durable > d.noted && !d.InDataDir() && d.store.NoteDurable(d.GroupDir, d.durable) == nil {
		d.noted = d.durable
		d.notedAt = time.Now()
	}
}

func (d *diskDir) SetRewind(epoch uint32, since hlc.Timestamp) error {
	if d.storage != nil { // an open replica mends its files from memory, so it must know the change
		return d.running.SetRewind(epoch, since)
	}
	return d.GroupDir.SetRewind(epoch, since)
}

func (d *diskDir) Delete() error {
	if err := d.GroupDir.Delete(); err != nil {
		return err
	}
	return d.store.Deleted(d.GroupDir)
}

func (d *diskDir) Hold() (context.Context, func()) {
	usable, release := d.Disk.Hold()
	if usable == nil {
		return nil, nil
	}
	d.store.holders.Add(1)
	return usable, func() {
		release()
		d.store.holders.Done()
	}
}

func (d *diskDir) Blame(err error) bool    { return d.Disk.Blame(err) }
func (d *diskDir) Verify(r *Replica) error { return r.Engine.Verify() }

func (d *diskDir) Close() (err error) {
	if d.storage != nil {
		err = d.storage.Close()
	}
	d.saveDurable()
	d.storage = nil
	d.durable = 0
	d.noted = 0
	d.notedAt = time.Time{}
	return err
}

func (d *diskDir) ClearLostMarker() error       { return d.running.ClearLostMarker() }
func (d *diskDir) WithDiskHint(err error) error { return datadir.WithDiskHint(err, d.Path) }
