package fusefs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime/debug"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/proc"
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/fs/restore"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/timefmt"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/rpc"
)

// Store is all that the parts of a mount need of the cluster, in production package fsstore.
type Store interface {
	vfs.Store
	history.Store
	command.Store
	restore.Store
	// Publish sends the corked operations, without blocking.
	Publish()
}

// Config configures a mount. MountPoint, an absolute path, and Store are required; the other fields
// have usable zero values.
type Config struct {
	MountPoint string
	Store      Store
	// Purger serves dfs purge. If it is nil, the mount refuses that.
	Purger command.Purger

	// Source is shown as the mount's device. It should name the node's data directory. No other mount
	// may have it, because the kernel reuses mount IDs. The default is derived from MountPoint.
	Source string
	// Root is the directory that the mount shows as its root. Neither paths nor history lead out of
	// it. 0 means the root of the filesystem.
	Root ids.Ino
	// Manager allows changes to the quotas below a Root that is not that of the filesystem.
	Manager bool
	// Tenant means that root administers neither the mount nor the machine, as in a pod. It then cannot change
	// retention, and its commands get no more memory than those of other users.
	Tenant bool
	// ReadOnly mounts the filesystem read-only. The mount then submits only the operations that
	// locks, leases and pins of history need, and those that free the space of removed data.
	ReadOnly bool
	// AllowOther gives other users access, subject to the kernel's permission checks. It requires
	// root, or user_allow_other in /etc/fuse.conf.
	AllowOther bool
	// Suid and Dev enable set-user-ID bits and device nodes. They require root.
	Suid, Dev bool
	// Flags has further options of mount(8), such as noexec, sync and strictatime.
	Flags mountpoint.Flags
	// Cache is how long the kernel may cache the names and attributes that it gets under a lease. Remote
	// changes may then become visible slightly late, or up to Cache late if the node hangs or is
	// partitioned. With 0, no timeout outlasts its lease, and the kernel sees every change immediately.
	Cache time.Duration
	// NoAtime disables access time updates.
	NoAtime bool
	// History selects which users may use the names that lead into history.
	History history.Access
	// Zone is the time zone of time travel names that specify none. If nil, the local zone is used.
	Zone *time.Location
	// Overview describes the cluster to any user of the mount. If nil, that call is not supported.
	Overview func(context.Context) (*control.Overview, error)
	// Watch reads the change feed, for any user. If nil, that call is not supported.
	Watch func(context.Context, mountcall.WatchRequest) (mountcall.WatchReply, error)
	// Logger receives warnings and errors. If nil, slog.Default is used.
	Logger *slog.Logger
	// MaxInodes is the number of cached inodes beyond which the kernel is asked to evict unused ones,
	// with their pages. That needs Linux 6.18. 0 means no limit.
	MaxInodes int
	// ReadAhead is how many bytes the kernel requests ahead of a sequential reader. 0 means 1 MiB, which
	// is one request. Without root, the kernel's default of 128 KiB remains.
	ReadAhead int
	// Standalone means that there is no other node, so locks need not publish mapped pages, and Cache needs no leases.
	// Reads of small files, work in new directories and the start of programs then take the mount less
	// than half the processor time.
	Standalone bool
	// StoreErr, if set, reports whether reads of the Store have failed. They cannot say so themselves,
	// and find no rows. Once it returns an error, every request fails with EIO. It must not block.
	StoreErr func() error
	// Watchdog starts a helper process that aborts the mount if this process dies; see package
	// watchdog.
	Watchdog bool
	// Keep, if set, gives Server.Spare to another process, which passes the connection on if this process dies.
	// The watchdog then fails the requests in flight, and aborts the mount only on kernels before 6.9.
	Keep func(Handover)
	// Identity tells the node or client from all others that have ever used Source, in any cluster. Unless it is
	// empty, the Watchdog of a mount without Keep stands by for the next Mount with the same Identity.
	Identity string
	// Device is the path of the FUSE device. The default is /dev/fuse.
	Device string

	rootTimeout, groupTimeout time.Duration // see vfs.Config
	recentMounts              *proc.RecentMounts
	loopControl               string // conn.MountOptions.LoopControl
	mountDevice               string // mountpoint.Mount.Device, once the filesystem is mounted

	moreCalls func(rpc.Mux, *command.Call) // adds the handlers of a test
}

func (c Config) withDefaults() Config {
	if c.Source == "" {
		c.Source = "dfs:" + c.MountPoint // commands take an absolute path for a data directory
	}
	if c.Root == 0 {
		c.Root = ids.RootIno
	}
	if c.ReadAhead == 0 {
		c.ReadAhead = conn.MaxIO
	}
	if c.Zone == nil {
		c.Zone = timefmt.Local()
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	if c.Device == "" {
		c.Device = "/dev/fuse"
	}
	if c.loopControl == "" {
		c.loopControl = "/dev/loop-control"
	}
	return c
}

// Validate returns an errs.Invalid error for each invalid field, joined, or nil.
func (c Config) Validate() error {
	var all []error
	invalid := func(format string, args ...any) { all = append(all, errs.New(errs.Invalid, format, args...)) }
	if c.Store == nil {
		invalid("Store is not set")
	}
	if !filepath.IsAbs(c.MountPoint) {
		invalid("MountPoint %q is not an absolute path", c.MountPoint)
	}
	if c.Cache < 0 {
		invalid("Cache is %v", c.Cache)
	}
	return errors.Join(all...)
}

// kernelFlags returns the flags that the kernel gets for the mount.
func (c *Config) kernelFlags() mountpoint.Flags {
	flags := c.Flags
	for option, set := range map[string]bool{"ro": c.ReadOnly, "nosuid": !c.Suid, "nodev": !c.Dev, "noatime": c.NoAtime} {
		if set {
			flags.Set(option)
		}
	}
	return flags
}

func (c *Config) mountOptions() *conn.MountOptions {
	loopControl := c.loopControl
	if c.ReadOnly && c.Standalone { // nobody can write, so there is nothing to sync
		loopControl = ""
	}
	return &conn.MountOptions{
		MountPoint: c.MountPoint, Source: c.Source, Device: c.Device, AllowOther: c.AllowOther, Flags: c.kernelFlags(),
		LoopControl: loopControl, Logger: c.Logger,
	}
}

// options returns the settings that go-fuse negotiates in INIT.
func (c *Config) options() *fuse.MountOptions {
	return &fuse.MountOptions{
		MaxWrite: conn.MaxIO, MaxBackground: conn.MaxBackground, EnableAcl: true, EnableLocks: true,
		// With this, most requests lack the caller's user, and /proc is the only other source.
		IDMappedMount: proc.SeesAllThreads(),
		// go-fuse logs only malformed requests, which matter only for debugging.
		Logger: slog.NewLogLogger(c.Logger.Handler(), slog.LevelDebug),
		PanicHandler: func(v any) fuse.Status {
			c.Logger.Error("request handler panicked; returning EIO", "panic", fmt.Sprint(v),
				"stack", string(debug.Stack()))
			return fuse.EIO
		},
		DisabledCapabilities: fuse.CAP_PASSTHROUGH | fuse.CAP_NO_OPEN_SUPPORT,
		ExtraCapabilities: fuse.CAP_ATOMIC_O_TRUNC | fuse.CAP_HANDLE_KILLPRIV_V2 | fuse.CAP_DONT_MASK |
			fuse.CAP_SETXATTR_EXT | fuse.CAP_READDIRPLUS_AUTO | fuse.CAP_ASYNC_DIO |
			fuse.CAP_DIRECT_IO_ALLOW_MMAP | fuse.CAP_EXPORT_SUPPORT | conn.CapSyncfs,
	}
}
