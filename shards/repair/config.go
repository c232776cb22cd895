package repair

import (
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/internal/logmeta"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// Log is the part of *versionlog.Log that reads, verifies and rewrites records.
type Log interface {
	VerifyLog
	Find(v ids.Version) (versionlog.LSN, error)
	CompactionHorizon() (from versionlog.LSN, after ids.Version)
	Metadata(lsn versionlog.LSN) (record.Record, error)
	Record(lsn versionlog.LSN) (record.Record, error)
	ReadData(lsn versionlog.LSN, off int, p []byte) error
	DataInfo(lsn versionlog.LSN) (record.DataInfo, error)
	CompressedLen(lsn versionlog.LSN) (bytes int64, ok bool)
	ReadMany(ranges []versionlog.DataRange) (rest []versionlog.DataRange)
	Repair(lsn versionlog.LSN, rec record.Record) error
	Gap(lsn versionlog.LSN) (versionlog.Gap, error)
	RepairGap(g versionlog.Gap, ops []record.Record, copies map[versionlog.LSN]record.Record) error
}

// VerifyLog is the part of Log that Verify needs.
type VerifyLog interface {
	End() versionlog.LSN
	Scan(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error
	VerifyFiles() error
}

// Config is what this package needs from an engine. Any goroutine may call the functions.
type Config struct {
	Log       Log
	Copies    logmeta.Copies
	Subgroups int
	// Timeout limits the wait for an absent replica, to no less than five seconds. 0 means no limit.
	Timeout  time.Duration
	Counters *Counters // may be nil
	// Scheduler is told when a read waits for a peer. It may be nil.
	Scheduler *tasks.Scheduler

	Rebuild    func(damage error) // reports damage that cannot be repaired in place
	Rebuilding func() bool        // such damage has been reported
}

func (c *Config) timedOut(waited time.Duration) bool {
	return c.Timeout > 0 && waited > max(c.Timeout, giveUpAfter)
}

// reportIfFinal reports damage whose repair in place has ended with err, unless that has succeeded,
// has proved unnecessary, or lacked only space.
func (c *Config) reportIfFinal(damage, err error) {
	switch errs.KindOf(err) {
	case errs.OK, errs.NotFound, errs.Stale, errs.NoSpace:
	default:
		c.Rebuild(damage)
	}
}
