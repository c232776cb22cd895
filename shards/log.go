package shards

import (
	"errors"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/gc"
	"dfs/shards/repair"
	"dfs/shards/transfer"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// Log is the part of *versionlog.Log that a Node uses; the methods are documented there. Each
// component holds only the embedded interface that it needs.
type Log interface {
	appendLog
	readLog
	gc.Log
	repair.Log
	transfer.Log
	Size() (bytes int64, segments int)
}

// syncLog makes the log durable.
type syncLog interface {
	End() versionlog.LSN
	Sync() (versionlog.LSN, error)
}

// appendLog writes to the end of the log, which only the event loop may do.
type appendLog interface {
	syncLog
	metadataLog
	Append(recs []record.Record) ([]versionlog.LSN, error)
	ExpectErased()
	DiscardFailedAppend() error
	Reserve() error
	Reserved() bool
}

// metadataLog finds records and reads their metadata.
type metadataLog interface {
	End() versionlog.LSN
	Metadata(lsn versionlog.LSN) (record.Record, error)
	ScanMetadata(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error
	Find(v ids.Version) (versionlog.LSN, error)
	FindVersion(v ids.Version) (hlc.Timestamp, bool, error)
	Locate(v ids.Version) (versionlog.LSN, ids.Version)
	CompactionHorizon() (from versionlog.LSN, after ids.Version)
}

// readLog also reads and verifies data.
type readLog interface {
	metadataLog
	Scan(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error
}

// errStopScan ends a scan of the log early.
var errStopScan = errors.New("scan stopped")
