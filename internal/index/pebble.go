package index

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"os"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"dfs/internal/leaf/errs"
)

// Defaults of PebbleConfig.
const (
	DefaultBlockCacheBytes = 32 << 20
	DefaultMemtableBytes   = 16 << 20
	DefaultBufferBytes     = 4 << 20
)

// stopMemtables is how many of Pebble's memtables may await a flush before commits stall.
const stopMemtables = 4

// PebbleConfig holds the settings of the on-disk store. The zero value selects the defaults.
type PebbleConfig struct {
	BlockCacheBytes int64 // size of the cache of uncompressed blocks
	MemtableBytes   int   // size of each of Pebble's own memtables, of which there are up to four
	BufferBytes     int   // size of a batch passed to Pebble; up to three times this is buffered
	MaxOpenFiles    int
	SharedCache     *BlockCache // if set, it is used instead of a cache of BlockCacheBytes

	// ReadOnly opens an existing store without changing its files.
	ReadOnly bool
	// Damaged is for a store that has corrupt tables and must serve nevertheless. It turns off automatic
	// compactions, because one that reads a corrupt block stops the store.
	Damaged bool

	// BeforeFlush must sync the log. It is called before earlier commits become durable (X7). If it
	// fails, the store stops writing to disk. It may run on any goroutine and must not use the
	// index.
	BeforeFlush func() error

	// FS is the file system, the operating system's if nil.
	FS vfs.FS
}

func (c *PebbleConfig) withDefaults() {
	if c.BlockCacheBytes == 0 {
		c.BlockCacheBytes = DefaultBlockCacheBytes
	}
	if c.MemtableBytes == 0 {
		c.MemtableBytes = DefaultMemtableBytes
	}
	if c.BufferBytes == 0 {
		c.BufferBytes = DefaultBufferBytes
	}
	if c.MaxOpenFiles == 0 {
		c.MaxOpenFiles = 256
	}
	if c.FS == nil {
		c.FS = vfs.Default
	}
}

// Validate returns an errs.Invalid error for each invalid setting, joined.
func (c PebbleConfig) Validate() error {
	c.withDefaults()
	var all []error
	if c.BlockCacheBytes < 1<<20 {
		all = append(all, errs.New(errs.Invalid, "BlockCacheBytes is %d, must be at least 1 MiB", c.BlockCacheBytes))
	}
	if c.MemtableBytes < 64<<10 || c.MemtableBytes > 1<<30 {
		all = append(all, errs.New(errs.Invalid, "MemtableBytes is %d, must be 64 KiB to 1 GiB", c.MemtableBytes))
	}
	if c.BufferBytes < 1<<10 || c.BufferBytes > 1<<30 {
		all = append(all, errs.New(errs.Invalid, "BufferBytes is %d, must be 1 KiB to 1 GiB", c.BufferBytes))
	}
	if c.MaxOpenFiles < 16 {
		all = append(all, errs.New(errs.Invalid, "MaxOpenFiles is %d, must be at least 16", c.MaxOpenFiles))
	}
	return errors.Join(all...)
}

// A BlockCache holds uncompressed blocks for several stores. Their memtables count against it.
type BlockCache struct{ cache *pebble.Cache }

// NewBlockCache returns a cache of the given size, which takes memory only as it fills.
func NewBlockCache(bytes int64) *BlockCache { return &BlockCache{pebble.NewCache(bytes)} }

// Close frees the cache once its stores are closed.
func (c *BlockCache) Close() { c.cache.Unref() }

// blockCache returns a reference to the store's cache.
func (c PebbleConfig) blockCache() *pebble.Cache {
	if c.SharedCache != nil {
		c.SharedCache.cache.Ref()
		return c.SharedCache.cache
	}
	// Pebble charges memtables to the cache; there are rarely more than two.
	return pebble.NewCache(c.BlockCacheBytes + 2*int64(c.MemtableBytes))
}

// pebbleKV is a KV on Pebble without its write-ahead log.
type pebbleKV struct {
	db  *pebble.DB
	fs  *stoppableFS
	dir string

	opened os.FileInfo // of dir; nil unless that is on the operating system's file system
}

// Pebble is the on-disk KV: a Pebble database with a memtable in front of it.
type Pebble struct {
	*memtable
	disk *pebbleKV
}

// Checkpoint creates a durable copy of everything applied so far in dir, which must not exist. The
// files are hard-linked, so the copy initially takes no space. A disk error, including lack of
// space, is fatal to the store.
func (p *Pebble) Checkpoint(dir string) error {
	if err := p.Flush(); err != nil {
		return err
	}
	if err := p.disk.db.Checkpoint(dir); err != nil {
		return wrapPebbleError(err, "checkpoint the index")
	}
	return p.disk.Err()
}

// Size returns the bytes that the store's current tables take on disk.
func (p *Pebble) Size() int64 { return int64(p.disk.db.Metrics().Table.Local.LiveSize) }

// Compact rewrites the store without the rows that were deleted before the last Flush. It needs up
// to Size bytes of free space.
func (p *Pebble) Compact(ctx context.Context) error {
	if err := p.disk.db.Compact(ctx, []byte{0}, []byte{0xff}, false); err != nil {
		return wrapPebbleError(err, "compact the index")
	}
	return p.disk.Err()
}

// OpenPebble opens or creates the store in dir. If the list of its tables is lost or damaged, it fails with
// errs.Corrupt and changes nothing.
func OpenPebble(dir string, cfg PebbleConfig) (*Pebble, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.withDefaults()
	if err := checkManifest(cfg.FS, dir); err != nil {
		return nil, wrapPebbleError(err, "open index "+dir)
	}
	kv := &pebbleKV{fs: newStoppableFS(cfg.FS, cfg.BeforeFlush), dir: dir}
	opts := cfg.options(kv.fs)
	defer opts.Cache.Unref()
	db, err := pebble.Open(dir, opts)
	if stopped := kv.fs.Err(); stopped != nil {
		// Report the disk failure, not Pebble's reaction to it.
		if err == nil {
			_ = db.Close()
		}
		return nil, stopped
	}
	if err != nil {
		return nil, wrapPebbleError(err, "open index "+dir)
	}
	kv.db = db
	if cfg.FS == vfs.Default {
		kv.opened, _ = os.Stat(dir)
	}
	return &Pebble{newMemtable(kv, cfg.BufferBytes), kv}, nil
}

func (c PebbleConfig) options(fs *stoppableFS) *pebble.Options {
	o := &pebble.Options{
		FS:                          fs,
		DisableWAL:                  true,
		ReadOnly:                    c.ReadOnly,
		FormatMajorVersion:          pebble.FormatTableFormatV6,
		Cache:                       c.blockCache(),
		MemTableSize:                uint64(c.MemtableBytes),
		MemTableStopWritesThreshold: stopMemtables,
		// with 2, an rm -r of 100,000 files rewrote each row five times and took a third longer
		L0CompactionThreshold:      8,
		L0StopWritesThreshold:      64,
		LBaseMaxBytes:              64 << 20,
		MaxOpenFiles:               c.MaxOpenFiles,
		CompactionConcurrencyRange: func() (int, int) { return 1, 2 },
		Logger:                     storeLog{},
		EventListener: &pebble.EventListener{
			BackgroundError: func(err error) { fs.stop(wrapPebbleError(err, "index flush or compaction")) },
			DataCorruption: func(info pebble.DataCorruptionInfo) {
				fs.stop(errs.New(errs.Corrupt, "index file %s: %v", info.Path, info.Details))
			},
		},
	}
	o.Experimental.CompactionScheduler = new(compactionScheduler)
	if c.Damaged {
		o.DisableAutomaticCompactions = true
		o.L0StopWritesThreshold = math.MaxInt32
	}
	for i := range o.Levels {
		o.Levels[i].IndexBlockSize = 256 << 10 // avoids two-level indexes
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
		o.Levels[i].Compression = func() *sstable.CompressionProfile { return sstable.SnappyCompression }
	}
	// The newest tables are short-lived and read most.
	o.Levels[0].Compression = func() *sstable.CompressionProfile { return sstable.NoCompression }
	return o
}

// storeLog is a pebble.Logger that discards messages.
type storeLog struct{}

func (storeLog) Infof(string, ...any)  {}
func (storeLog) Errorf(string, ...any) {}

// Fatalf is called when one of Pebble's invariants is violated. stoppableFS keeps disk failures
// from reaching it.
func (storeLog) Fatalf(format string, args ...any) { panic("index: " + fmt.Sprintf(format, args...)) }

// wrapPebbleError wraps err with the matching errs.Kind and the name of the operation.
func wrapPebbleError(err error, what string) error {
	kind := errs.KindOf(err)
	switch {
	case vfs.IsNoSpaceError(err):
		kind = errs.NoSpace
	case pebble.IsCorruptionError(err), errors.Is(err, os.ErrNotExist):
		kind = errs.Corrupt
	}
	if info := pebble.ExtractDataCorruptionInfo(err); info != nil { // err has a second line for Pebble's own use
		return errs.Wrap(kind, info.Details, "%s: read %s", what, info.Path)
	}
	return errs.Wrap(kind, err, "%s", what)
}

// Get uses a prefix seek because Pebble's Get skips the Bloom filters of the lowest level, and most
// keys that miss the cache do not exist.
func (kv *pebbleKV) Get(key []byte) (value []byte, ok bool, err error) {
	it, err := kv.db.NewIter(&pebble.IterOptions{UseL6Filters: true})
	if err != nil {
		return nil, false, wrapPebbleError(err, "index get")
	}
	if it.SeekPrefixGE(key) && bytes.Equal(it.Key(), key) {
		value = append([]byte{}, it.Value()...)
		ok = true
	}
	if err := it.Close(); err != nil {
		return nil, false, wrapPebbleError(err, "index get")
	}
	return value, ok, nil
}

func (kv *pebbleKV) Iter(from, to []byte) (Iter, error) {
	it, err := kv.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return nil, wrapPebbleError(err, "index iterator")
	}
	return pebbleIter{it}, nil
}

// pebbleIter adds an errs.Kind to the error from Close.
type pebbleIter struct{ *pebble.Iterator }

func (i pebbleIter) Close() error {
	if err := i.Iterator.Close(); err != nil {
		return wrapPebbleError(err, "index iterator")
	}
	return nil
}

func (kv *pebbleKV) Err() error { return kv.fs.Err() }

// Apply writes one batch. A batch never spans Pebble's memtables, which are flushed atomically and
// in order (X1, X2).
func (kv *pebbleKV) Apply(changes []Change) error {
	if err := kv.fs.Err(); err != nil {
		return err
	}
	b := kv.db.NewBatch()
	for _, c := range changes {
		// Finish cannot fail on an unindexed batch.
		if c.Delete {
			op := b.DeleteDeferred(len(c.Key))
			copy(op.Key, c.Key)
			_ = op.Finish()
			continue
		}
		op := b.SetDeferred(len(c.Key), len(c.Value))
		copy(op.Key, c.Key)
		copy(op.Value, c.Value)
		_ = op.Finish()
	}
	if err := b.Commit(pebble.NoSync); err != nil {
		return wrapPebbleError(err, "index commit")
	}
	if err := b.Close(); err != nil {
		return wrapPebbleError(err, "index commit")
	}
	// A stalled commit may have resumed only because a failure redirected writes to memory.
	return kv.fs.Err()
}

func (kv *pebbleKV) Flush() error {
	if err := kv.db.Flush(); err != nil {
		return wrapPebbleError(err, "index flush")
	}
	return kv.fs.Err()
}

// Close first stops disk writes, as a failure would. Otherwise Pebble would wait for running
// compactions, which can take minutes.
func (kv *pebbleKV) Close() error {
	failed := kv.fs.Err()
	kv.fs.closing.Store(true)
	kv.fs.stop(errs.New(errs.Unavailable, "the index is closed"))
	defer kv.fs.closeAbandoned()
	if err := kv.db.Close(); err != nil {
		return wrapPebbleError(err, "close index")
	}
	return failed
}
