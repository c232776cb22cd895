package mount

import (
	"context"
	"log/slog"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/fs/fsstore"
	"dfs/internal/host/config"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
)

// A Host keeps the mount of one mount point. Only Stats may be called concurrently.
type Host interface {
	// Mount makes a mount that is served. If a dead process has left its mount, Mount continues or replaces it.
	Mount(c Config, s Services) error
	// Cover puts a dead mount on the mount point, so that applications get errors instead of writing to
	// the directory below it. Mount replaces the dead mount.
	Cover(c Config) error

	// Hold takes the mount out of u, if u has one. The calls of applications wait, unless their process is killed
	// or c.Soft has passed. If Hold fails, it logs the error and aborts the mount.
	Hold(c Config, u *Upgrade)
	// Held reports whether the mount is held. owner is the incarnation that owns its open files and locks, or 0 if
	// those have ended.
	Held() (owner uint32, held bool)
	// Orphan ends the open files and locks of the held mount, if there is one, after its owner was fenced.
	Orphan()
	// Resume serves the held mount, and reports whether there was one and that has succeeded. It fails like Hold.
	Resume(c Config, s Services) bool
	// Release aborts the held mount, if there is one. No later process can continue the mount.
	Release()

	// Serving reports whether the mount is served, which the methods of Served require.
	Serving() bool
	Served

	// Done returns a channel that is closed when the served or held mount ends, or nil without a mount.
	Done() <-chan struct{}
	// Stats does not block. It returns the zero value unless the mount is served.
	Stats() Stats
	// Handovers returns the encodings of Handover.State that the Host reads and writes, ascending.
	Handovers() []int
}

// Served has the methods of a Host whose mount is served.
type Served interface {
	// Mounted reports whether the mount is in the mount table. A mount that is not may still be in use.
	Mounted() bool
	// Wait returns, after Done, why the mount has ended. That is nil after a plain unmount.
	Wait() error
	// Forget drops a mount that has ended or was unmounted, so that the Host can make another.
	Forget()

	// Pause blocks the applications, and returns once all completed calls are durable. If Pause fails, the
	// mount goes on serving.
	Pause(ctx context.Context) error
	// HandOver ends the service of a paused mount, and returns the argument for Hold. The Store must have stopped.
	// handover is one of Handovers, or OwnHandover.
	HandOver(handover int) (*Upgrade, error)
	// Abandon holds the mount of a fenced incarnation, without its open files and locks. The Store must be closed.
	// If Abandon returns false, it has logged the reason, and the caller must continue with Abort.
	Abandon() bool
	// Abort makes all calls on the mount fail, after its Store has failed. The dead mount stays in place, unless it
	// is standalone.
	Abort()

	// Unmount removes the mount, or detaches it if it is in use. It logs its error, which may be that queued changes
	// are lost, and returns that error.
	Unmount() error
	// UnmountIfIdle removes the mount, or fails with errs.Busy if it is in use. Use from other mount
	// namespaces, such as containers, does not count; the mount queues none of their later changes.
	UnmountIfIdle() error
}

// Config says where and how to mount.
type Config struct {
	// Config must have its defaults. Flags takes the place of its Atime.
	config.Config
	Flags      mountpoint.Flags
	Standalone bool         // there is no other mount of the filesystem
	ReadAhead  int          // in bytes; 0 means 1 MiB
	MaxInodes  int          // that the kernel should cache; 0 means no limit
	Logger     *slog.Logger // required
}

// Services is what one incarnation offers to its mount. fusefs.Config explains the fields.
type Services struct {
	Identity string
	Store    *fsstore.Store
	StoreErr func() error
	Overview func(context.Context) (*control.Overview, error)
	Watch    func(context.Context, mountcall.WatchRequest) (mountcall.WatchReply, error)

	// The token of a client may confine the mount.
	Root            ids.Ino
	Manager, Tenant bool
}

// A Handover is a mount that nobody serves.
type Handover struct {
	Connection int    // a file descriptor; closing it aborts the mount
	State      []byte // the inodes and open files that the kernel knows
}

// Stats describes the work of a mount.
type Stats struct {
	Inodes   int // that the kernel makes the mount keep in memory
	Handles  int // open files and directories
	Requests []Requests
	Failures map[string]uint64 // requests that have failed, by the name of the error, such as EIO

	Limits []control.Limit
}

// Requests is the latency histogram of one kind of request.
type Requests struct {
	Name    string
	Count   uint64
	Total   time.Duration
	Buckets map[float64]uint64 // the number of requests that took at most so many seconds
}
