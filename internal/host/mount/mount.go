package mount

import (
	"context"
	"log/slog"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/fs/fsstore"
	"dfs/internal/host/config"
)

// A Mounter mounts the filesystem at the mount point of a configuration.
type Mounter interface {
	// Mount returns a mount that serves.
	Mount(c config.Config, s Services) (Mount, error)
	// Cover puts a dead mount on the mount point, so that applications get errors instead of writing to
	// the directory below it. Mount replaces it.
	Cover(c config.Config) error
	// Hold takes ownership of a mount that was handed over. The calls of applications wait, unless their
	// process is killed or c.Soft has passed.
	Hold(c config.Config, h Handover) (Held, error)
	// Format identifies the encoding of Handover.State.
	Format() int
}

// Services is what one incarnation of a node offers to its mount.
type Services struct {
	Store    *fsstore.Store
	Overview func(context.Context) (*control.Overview, error)
	Watch    func(context.Context, mountcall.WatchRequest) (mountcall.WatchReply, error)
	Logger   *slog.Logger
}

// A Mount is a mounted filesystem. Only Done and Stats may be called concurrently.
type Mount interface {
	// Done returns a channel that is closed when the filesystem is unmounted.
	Done() <-chan struct{}
	// Wait returns, after Done, why the mount has ended. That is nil after a plain unmount.
	Wait() error
	// Mounted reports whether the mount is in the mount table. One that is not may still be in use.
	Mounted() bool
	// Pause blocks the applications, and returns once all completed calls are durable. If it fails, the
	// mount goes on serving.
	Pause(ctx context.Context) error
	// HandOver ends a paused Mount, but leaves the filesystem mounted. Its Store must have stopped.
	HandOver() (Handover, error)
	// Unmount removes the mount, or detaches it if it is in use. If the node has failed, it aborts the
	// mount instead. It logs its error, which may be that queued changes are lost, and returns it.
	Unmount(failed bool) error
	// UnmountIfIdle removes the mount, or fails with errs.Busy if it is in use. Use from other mount
	// namespaces, such as containers, does not count; the mount queues none of their later changes.
	UnmountIfIdle() error
	// Stats does not block.
	Stats() Stats
}

// A Handover is a mount that nobody serves.
type Handover struct {
	Connection int    // a file descriptor; closing it aborts the mount
	State      []byte // the inodes and open files that the kernel knows
}

// A Held is a mount that waits for its next Store. Call one of its methods, once.
type Held interface {
	// Resume serves the mount again. If it fails, the mount is aborted.
	Resume(c config.Config, s Services) (Mount, error)
	// Abort makes all calls on the mount fail.
	Abort()
}

// Stats describes the work of a Mount.
type Stats struct {
	Entries  int // inodes and open files that the kernel makes the mount keep in memory
	Requests []Requests
	Failures map[string]uint64 // requests that have failed, by the name of the error, such as EIO

	SyncIgnored bool // see control.Status
}

// Requests is the latency histogram of one kind of request.
type Requests struct {
	Name    string
	Count   uint64
	Total   time.Duration
	Buckets map[float64]uint64 // the number of requests that took at most so many seconds
}
