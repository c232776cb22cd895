package versionlog

import (
	"errors"

	"dfs/internal/leaf/errs"
	"dfs/nvm"
)

// Bounds and defaults of Config.
const (
	DefaultSegmentSize        = 64 << 20
	MinSegmentSize            = 64 << 10
	MaxSegmentSize            = 1 << 30
	DefaultMetadataCacheBytes = 4 << 20
	DefaultMaxOpenFiles       = 64
)

// Config holds the settings of a Log. Only Dir is required; zero values select the defaults.
type Config struct {
	Dir nvm.Dir
	// SegmentSize is the size in bytes of a new log's segment files. An existing log retains its
	// size. A record can be at most SegmentSize-64 bytes long.
	SegmentSize int64
	// ReserveBytes is the space at the end of the last segment that only records without data may
	// use when no further segment can be allocated. The default is a quarter of a segment.
	ReserveBytes int64
	// Free returns the free bytes of the disk. If it is set, the log tracks Available and protects
	// the space that Compact needs.
	Free func() (int64, error)
	// KeepFree is how many bytes new segments leave to other files, on top of the space for
	// Compact.
	KeepFree int64
	// MetadataCacheBytes bounds the cache of block checksums of recently used records.
	MetadataCacheBytes int
	// MaxOpenFiles bounds the files open for reading.
	MaxOpenFiles int
	// VerifyAll makes Open verify the whole log, not just the tail that a crash may have torn.
	VerifyAll bool
	// Unreplicated means that no other replica exists to repair corrupt record metadata (see
	// RepairGap), so Open fails when it finds any.
	Unreplicated bool
}

func (c *Config) withDefaults() {
	if c.SegmentSize == 0 {
		c.SegmentSize = DefaultSegmentSize
	}
	if c.ReserveBytes == 0 {
		c.ReserveBytes = c.SegmentSize / 4
	}
	if c.MetadataCacheBytes == 0 {
		c.MetadataCacheBytes = DefaultMetadataCacheBytes
	}
	if c.MaxOpenFiles == 0 {
		c.MaxOpenFiles = DefaultMaxOpenFiles
	}
}

// Validate returns an errs.Invalid error for each invalid setting, joined.
func (c Config) Validate() error {
	c.withDefaults()
	var all []error
	if c.Dir == nil {
		all = append(all, errs.New(errs.Invalid, "Dir is missing"))
	}
	if c.SegmentSize < MinSegmentSize || c.SegmentSize > MaxSegmentSize || c.SegmentSize%4096 != 0 {
		all = append(all, errs.New(errs.Invalid, "SegmentSize is %d, must be a multiple of 4096 from %d to %d",
			c.SegmentSize, MinSegmentSize, MaxSegmentSize))
	}
	if c.ReserveBytes < 0 || c.ReserveBytes > c.SegmentSize {
		all = append(all, errs.New(errs.Invalid, "ReserveBytes is %d, must be from 0 to SegmentSize", c.ReserveBytes))
	}
	if c.MetadataCacheBytes < 0 {
		all = append(all, errs.New(errs.Invalid, "MetadataCacheBytes is %d, must not be negative",
			c.MetadataCacheBytes))
	}
	if c.MaxOpenFiles < 1 {
		all = append(all, errs.New(errs.Invalid, "MaxOpenFiles is %d, must be at least 1", c.MaxOpenFiles))
	}
	return errors.Join(all...)
}
