package fusefs

import (
	"errors"
	"log/slog"
	"path/filepath"
	"time"

	"dfs/internal/errs"
	"dfs/internal/timefmt"
)

// Config says what to mount where. MountPoint and Store must be set; the zero value of the rest works.
type Config struct {
	MountPoint string
	Store      Store

	// Source is shown as the device of the mount; it should name where the node keeps its data.
	Source string
	// Strict makes each write wait until every member has received it.
	Strict bool
	// AllowOther lets other users in; the kernel checks their permissions. Only root may say so unless
	// /etc/fuse.conf has user_allow_other.
	AllowOther bool
	// Suid and Dev honour set-user-id bits and device nodes. Only root may say so.
	Suid, Dev bool
	// Cache is for how long the kernel may keep names and attributes without asking. It is told of what other nodes change, but
	// nobody waits for that: their changes may be seen a moment late, and as late as this if the node hangs or is cut off.
	// With 0 it keeps only what can be taken back in time, and sees every change at once.
	Cache time.Duration
	// NoAtime leaves the times alone at which something is read.
	NoAtime bool
	// History says which users may use the names that lead into history.
	History HistoryAccess
	// Zone is that of times in names that have none; nil is the node's own.
	Zone *time.Location
	// Logger gets what went wrong; nil is slog.Default.
	Logger *slog.Logger
	// MaxPending bounds the writes of one file that were answered but not delivered yet.
	MaxPending int
	// Standalone says that there is no other node, so locks need not publish mapped pages.
	Standalone bool
	// Watchdog has a helper process end the mount if this one dies; see package watchdog.
	Watchdog bool
	// Device is /dev/fuse.
	Device string

	// rootPatience is for how long the present is waited for to show the root; see filesystem.through.
	rootTimeout time.Duration
	// serve replaces the loop; benchmarks compare it with another.
	serve func(*Server) error
}

const (
	defaultMaxPending = 256
	// rootPatience is longer than a change of views takes when a node has died.
	defaultRootTimeout = 5 * time.Second
	maxMaxPending      = 1 << 16
)

func (c Config) withDefaults() Config {
	if c.Source == "" {
		c.Source = "dfs"
	}
	if c.Zone == nil {
		c.Zone = timefmt.Local()
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	if c.MaxPending == 0 {
		c.MaxPending = defaultMaxPending
	}
	if c.rootTimeout == 0 {
		c.rootTimeout = defaultRootTimeout
	}
	if c.Device == "" {
		c.Device = "/dev/fuse"
	}
	return c
}

// Validate reports all mistakes at once.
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
	if c.MaxPending < 0 || c.MaxPending > maxMaxPending {
		invalid("MaxPending is %d, not 1 to %d", c.MaxPending, maxMaxPending)
	}
	return errors.Join(all...)
}
