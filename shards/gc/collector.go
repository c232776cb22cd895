package gc

import (
	"sync/atomic"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/capacity"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/loop"
	"dfs/shards/internal/wire"
	"dfs/shards/statemachine"
	"dfs/versionlog"
)

// Log is the part of *versionlog.Log that inspects and compacts segments.
type Log interface {
	End() versionlog.LSN
	Sync() (versionlog.LSN, error)
	Compactable(upTo ids.Version) []uint64
	Compact(segment uint64, how versionlog.CompactOptions) (freed int64, settled bool, err error)
	EstimateCompaction(segment uint64, how versionlog.CompactOptions) (versionlog.CompactionEstimate, error)
	HasDeadData(segment uint64, how versionlog.CompactOptions) (bool, error)
	Compacted(segment uint64) bool
	CompressionPays(segment uint64) (bool, error)
	Compress(segment uint64, throttle func(bytes int) error) error
	TakeSmallReads() (segments map[uint64]bool)
	MetadataBytes(segment uint64) int64
	Active() uint64
	Seal(segment uint64) error
	SegmentBounds(segment uint64) (from, to versionlog.LSN)
	SegmentEndTime(segment uint64) hlc.Timestamp
}

// Config is what a Collector needs from its engine. It calls the functions off the event loop.
type Config struct {
	Log Log

	// These are described at shards.Config.
	Index      *index.Index
	Machine    statemachine.Machine
	Shards     int
	CatchUp    time.Duration
	Checkpoint func() (install func(upTo ids.Version) error, err error)
	Physical   func() hlc.Timestamp
	Disk       func() capacity.Disk

	Applied func() hlc.Timestamp // the timestamp of the last applied operation
	Durable func() wire.Position // the last operation that all members have persisted
	Sending func() bool          // a state transfer is reading the log, so no record may be dropped
	Repair  func(cause error)    // starts to repair the corruption that a read has found
}

// A Collector holds the state of a replica's garbage collection that outlives a Run. Its methods are
// safe for concurrent use.
type Collector struct {
	cfg    Config
	loop   *loop.Loop
	copies logmeta.Copies

	adopted        atomic.Pointer[wire.Position] // see AdoptDurable
	checkpointLost atomic.Bool                   // see ForgetCheckpoint

	// Owned by the goroutine that drives the Run and the Compression.
	compacted  map[uint64]*compactedSegment
	checkpoint checkpoint
	expiry     earlyExpiry

	endAtCompression versionlog.LSN // of the log, when the latest Compression began
}

// New returns a collector, which does nothing until its owner begins a Run.
func New(l *loop.Loop, cfg Config) *Collector {
	return &Collector{
		cfg: cfg, loop: l, copies: logmeta.Copies{Index: cfg.Index}, compacted: map[uint64]*compactedSegment{},
	}
}

// AdoptDurable takes over the durable position of a fetch source, so that a node that is too full
// to catch up can collect garbage. The position is valid here because the local log, which ends at
// last, is a prefix of the source's (G11).
func (c *Collector) AdoptDurable(source, last wire.Position) {
	c.adopted.Store(&wire.Position{Version: min(source.Version, last.Version), Time: min(source.Time, last.Time)})
}

// DurableEverywhere returns the last local operation that all members of a view have persisted.
func (c *Collector) DurableEverywhere() wire.Position {
	own := c.cfg.Durable()
	if adopted := c.adopted.Load(); adopted != nil && adopted.Version > own.Version {
		return *adopted
	}
	return own
}
