package histories

import (
	"time"

	"dfs/internal/leaf/hlc"
)

// Forever is the retention that keeps everything.
const Forever = 1000 * time.Hour

// A Cluster is the system under test. Its directories Dirs exist and are empty. Paths are relative to the
// root, which is ".". Errors have a kind of package errs.
type Cluster interface {
	Mount
	Commands

	// Begin chooses the mount and the job for the calls that follow.
	Begin()
	// Sync makes the calls since Begin durable, and returns a time between them and all later calls.
	Sync() (hlc.Timestamp, error)
	// Note returns a time between the calls that have returned and the next Sync, as date(1) does. It waits for
	// no call. It returns 0 if the clocks cannot give such a time.
	Note() hlc.Timestamp
	// Pass lets some time pass. A real cluster may shorten a long time.
	Pass(d time.Duration)
	// Wait lets some time pass in which the cluster works.
	Wait(d time.Duration)
	// Monotonic measures the time in which the cluster works.
	Monotonic() time.Duration
	// Clocks returns the earliest time by which a node lets history age, and the latest that a clock has shown.
	Clocks() (earliest, latest hlc.Timestamp)

	// Upgraded reports whether the cluster has left the data format of release 0.2.0 behind.
	Upgraded() bool

	// Troubled reports whether a recent fault may explain an error.
	Troubled() bool
	// Recover returns once no call that has failed can still take effect.
	Recover()
	// Calm ends the faults, and waits for the cluster to recover. They go on after resume.
	Calm() (resume func())

	// Scan calls fn with all bytes on the disks, and also with the decompressed form of compressed bytes.
	Scan(fn func(where string, data []byte))
	// Rewritten returns the bytes that the defragmenter has copied, if the cluster knows them.
	Rewritten() (bytes int64, known bool)

	Logf(format string, args ...any)
	// Fatalf ends the run.
	Fatalf(format string, args ...any)
}

// A Mount has the system calls.
type Mount interface {
	// Open opens a file for reading and writing. With create, the file must not exist.
	Open(path string, create bool) (File, error)
	Link(from, to string) error
	Rename(from, to string) error
	Remove(path string) error
	Reader
}

// A Reader shows the present and the past.
type Reader interface {
	// List returns the inode numbers of the regular files in a directory, by name.
	List(v View, dir string) (map[string]uint64, error)
	Read(v View, path string) ([]byte, error)
}

// A View is a moment or a snapshot. The zero value is the present.
type View struct {
	At            hlc.Timestamp // of a moment
	Dir, Snapshot string
}

// A File is an open file. It stays with the mount that has opened it.
type File interface {
	Ino() uint64
	WriteAt(data []byte, off int64) error
	Truncate(size int64) error
	Punch(off, length int64) error
	// CopyFrom is copy_file_range(2), until all is copied.
	CopyFrom(src File, srcOff, off, length int64) error
	ReadAll() ([]byte, error)
	// Resume is Cluster.Begin for the file's mount. It fails if that mount has ended.
	Resume() error
	Close() error
}

// Commands are those of dfs.
type Commands interface {
	Snapshot(dir, name string) error
	RemoveSnapshot(dir, name string) error
	// SetKeep sets the rule of a directory. Forever is that of the cluster.
	SetKeep(dir string, keep time.Duration) error
	SetQuota(dir string, q Quota) error
	Restore(path string, at hlc.Timestamp) error
	// Complete returns the moment that the history commands name for a time and the root, or else that time.
	Complete(at hlc.Timestamp) (hlc.Timestamp, error)
	// Purge purges a path at which no file is left. It may return before the nodes have erased the data.
	Purge(path string) (PurgeResult, error)
	// Erased reports whether all nodes are done with all purges.
	Erased() (bool, error)
	// Usage is dfs du of the root, and dfs retention.
	Usage() (Usage, error)
	// Charged returns the bytes that count against the quota of a directory.
	Charged(dir string) (int64, error)
}

// A Quota has the limits of a directory, in bytes. A History of 0 is the default, which no run reaches.
type Quota struct{ Size, History int64 }

// Usage is the space of the whole filesystem, in bytes.
type Usage struct {
	Live, History, Snapshots    int64 // the columns of dfs du
	Budgeted, BudgetedSnapshots int64 // the history in dfs retention, which counts against the budgets
}

// A PurgeResult is what a purge says about itself.
type PurgeResult struct {
	LosesUntil hlc.Timestamp // the latest of the plan; valid also if the purge fails later
	Incomplete bool          // the purge has said that it may have left data of the path
}
