package shards

import (
	"errors"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// Log is the part of *versionlog.Log that a Node uses; the methods are documented there. Each
// component holds only the embedded interface that it needs.
type Log interface {
	appendLog
	readLog
	repairLog
	compactLog
	exportLog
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
	Record(lsn versionlog.LSN) (record.Record, error)
	ReadData(lsn versionlog.LSN, off int, p []byte) error
	ReadMany(ranges []versionlog.DataRange) (rest []versionlog.DataRange)
}

// repairLog also rewrites corrupt records.
type repairLog interface {
	readLog
	verifyLog
	Repair(lsn versionlog.LSN, rec record.Record) error
	Gap(lsn versionlog.LSN) (versionlog.Gap, error)
	RepairGap(g versionlog.Gap, ops []record.Record, copies map[versionlog.LSN]record.Record) error
}

// compactLog inspects and compacts segments.
type compactLog interface {
	syncLog
	Compactable(upTo ids.Version) []uint64
	Compact(segment uint64, how versionlog.CompactOptions) (freed int64, settled bool, err error)
	EstimateCompaction(segment uint64, how versionlog.CompactOptions) (versionlog.CompactionEstimate, error)
	HasDeadData(segment uint64, how versionlog.CompactOptions) (bool, error)
	MetadataBytes(segment uint64) int64
	Active() uint64
	Seal(segment uint64) error
	SegmentBounds(segment uint64) (from, to versionlog.LSN)
	SegmentEndTime(segment uint64) hlc.Timestamp
}

// verifyLog checks all that is stored.
type verifyLog interface {
	End() versionlog.LSN
	Scan(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error
	VerifyFiles() error
}

// exportLog reads the segment files for a state transfer.
type exportLog interface {
	syncLog
	verifyLog
	Size() (bytes int64, segments int)
	Export() (*versionlog.Export, error)
}

// errStopScan ends a scan of the log early.
var errStopScan = errors.New("scan stopped")

// corruption returns the report of a corrupt record in err's chain, or nil.
func corruption(err error) (report *versionlog.CorruptionError) {
	errors.As(err, &report)
	return report
}

// isMetadataOnly reports whether a read failed because the record was logged without its data.
func isMetadataOnly(err error) bool { return errors.As(err, new(*versionlog.MetadataOnlyError)) }
